//! A member on a large host, and on one that is short of threads or open files.

use std::net::SocketAddr;
use std::path::Path;

use conformance::trial::{Trial, TrialResult};
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::PutRequest;
use testkit::binaries::write_script;
use testkit::grpc::channel;
use testkit::tools::Tools;
use testkit::{Server, eventually, http, text};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};

/// The limit of open files under which clients leak connections.
const FILES: usize = 400;

/// The log has this when connections on borrowed files were closed.
const RECALL: &str = r#""limit":"open files""#;

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("leaked_connections_leave_files_for_a_member_with_many_runtimes", leak_connections),
        Trial::new("clients_get_all_but_150_open_files_as_with_etcd", use_all_connections),
        Trial::new("server_without_threads_names_the_cause", start_without_threads),
    ]
}

fn spawn_with_variable(binary: &Path, name: &str, value: &str) -> TrialResult<Server> {
    let mut server = Server::alone(binary, &[])?;
    server.set_variable(name, value);
    server.spawn()?;
    Ok(server)
}

async fn start_with_few_files(tools: &Tools, cores: &str) -> TrialResult<Server> {
    let directory = tempfile::tempdir()?;
    let script = directory.path().join("etcd");
    write_script(&script, &format!("ulimit -n {FILES} && exec '{}' \"$@\"", tools.ours.display()))?;
    let mut server = spawn_with_variable(&script, "GOMAXPROCS", cores)?;
    server.ready().await?;
    Ok(server)
}

async fn use_all_connections(tools: &Tools) -> TrialResult {
    let server = start_with_few_files(tools, "8").await?;
    let mut streams = Vec::new();
    for source in [2, 3].into_iter().cycle().take(FILES - 150) {
        streams.push(connect_from([127, 0, 0, source], server.address()).await?);
    }

    wait_for_responses(&streams).await?;
    let open_files = server.count("fd")?;
    assert!(open_files > streams.len(), "only {open_files} open files for {} connections", streams.len());
    assert!(!server.has_logged(RECALL), "{}", server.log_end());
    Ok(())
}

async fn wait_for_responses(streams: &[TcpStream]) -> TrialResult {
    for stream in streams {
        let read = eventually("a response arrives", async || stream.try_read(&mut [0]).map_err(text)).await?;
        assert_eq!(read, 1, "the connection was closed");
    }
    Ok(())
}

async fn leak_connections(tools: &Tools) -> TrialResult {
    let server = start_with_few_files(tools, "256").await?;
    let threads = server.count("task")?;
    assert!((48..96).contains(&threads), "{threads} threads do not fit 32 + 16 runtimes");

    let mut kv = KvClient::new(channel(server.address()));
    let put = PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
    kv.put(put.clone()).await?;

    let mut leaked = Vec::new();
    for source in [2, 3].into_iter().cycle().take(FILES / 2) {
        leaked.push(connect_from([127, 0, 0, source], server.address()).await?);
    }
    server.wait_for_log(&[r#""limit":"connections""#]).await?;

    let files = server.count("fd")?;
    assert!(files < FILES - 16, "{files} files are open");
    kv.put(put.clone()).await?;

    // These need more files than are free, so the clients have to give back what they have borrowed.
    let peer_address = server.peer_url().trim_start_matches("http://").parse()?;
    let mut peers = Vec::new();
    for _ in 0..50 {
        peers.push(connect_from([127, 0, 0, 1], peer_address).await?);
    }
    wait_for_responses(&peers).await?;
    server.wait_for_log(&[RECALL]).await?;
    assert!(!server.has_logged("Too many open files"), "{}", server.log_end());
    kv.put(put).await?;

    drop(leaked);
    let response = http::request(server.address(), "GET", "/version", "").await?;
    assert_eq!(response.status, "200 OK");
    Ok(())
}

/// Opens a connection and sends a request, so that the server does not close it as unused.
async fn connect_from(source: [u8; 4], server: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((source, 0).into())?;
    let mut stream = socket.connect(server).await?;
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    Ok(stream)
}

async fn start_without_threads(tools: &Tools) -> TrialResult {
    let impossible_stack_bytes = (1u64 << 60).to_string();
    let mut server = spawn_with_variable(&tools.ours, "RUST_MIN_STACK", &impossible_stack_bytes)?;

    assert_eq!(server.wait_for_exit().await?.code(), Some(1), "{}", server.log_end());
    assert!(server.has_logged("raise the limit of tasks"), "{}", server.log_end());
    Ok(())
}
