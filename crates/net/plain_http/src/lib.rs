//! Single HTTP requests without TLS to a server on this machine: health checks, and the demo's metrics.
//!
//! The functions block, and must not be called on a thread that runs async tasks.

// This crate uses the network and clocks.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// Timeout for connecting, and again for the response. Docker and Kubernetes allow a health check a few seconds.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest body that is accepted. Metrics are a hundred times shorter.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub struct Response {
    /// Status line, such as `HTTP/1.0 200 OK`.
    pub status: String,
    pub body: String,
}

impl Response {
    /// Whether the status is 200.
    pub fn is_ok(&self) -> bool {
        self.status.split(' ').nth(1) == Some("200")
    }
}

/// Host and port to connect to for an `http://` URL. A wildcard address is replaced by the loopback address.
pub fn address(url: &str) -> Option<String> {
    let authority = url.strip_prefix("http://")?.split('/').next()?;
    let (host, port) = authority.rsplit_once(':')?;
    let host = match host {
        "0.0.0.0" => "127.0.0.1",
        "[::]" => "[::1]",
        host => host,
    };
    Some(format!("{host}:{port}"))
}

pub fn get(address: &str, path: &str) -> io::Result<Response> {
    block_on(request(address, path))
}

/// Checks that a server accepts connections.
pub fn probe(address: &str) -> io::Result<()> {
    block_on(connect(address)).map(drop)
}

async fn request(address: &str, path: &str) -> io::Result<Response> {
    // With HTTP/1.0, the server closes the connection after the response.
    let request = Request::builder()
        .version(Version::HTTP_10)
        .uri(path)
        .header(HOST, address);
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let socket = TokioIo::new(connect(address).await?);
    let (mut sender, connection) = http1::handshake(socket).await.map_err(io::Error::other)?;
    // Its errors also reach the sender. It ends with the runtime.
    tokio::spawn(connection);
    in_time(async {
        let (head, body) = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?
            .into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(io::Error::other)?;
        Ok(Response {
            status: format!("{:?} {}", head.version, head.status),
            body: String::from_utf8_lossy(&body.to_bytes()).trim().to_owned(),
        })
    })
    .await
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let (host, port) = dialer::split_host_port(address).ok_or(io::ErrorKind::InvalidInput)?;
    in_time(dialer::connect(host, port)).await
}

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, step).await?
}

fn block_on<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn plain_http_reaches_wildcard_listeners_by_loopback() {
        assert_eq!(address("http://0.0.0.0:2381").as_deref(), Some("127.0.0.1:2381"));
        assert_eq!(address("http://[::]:2381/").as_deref(), Some("[::1]:2381"));
        assert_eq!(address("http://etcd1:2381").as_deref(), Some("etcd1:2381"));
        for wrong in ["etcd1:2381", "https://etcd1:2381", "http://etcd1"] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }

    /// The result of a request to a server that sends these bytes.
    fn get_from(response: &'static str) -> io::Result<Response> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            assert_eq!(head[0], "GET /health HTTP/1.0");
            socket.write_all(response.as_bytes()).unwrap();
        });
        get(&address, "/health")
    }

    #[test]
    fn plain_http_response_has_a_status_and_a_body() {
        let good = get_from("HTTP/1.0 200 OK\r\nA: b\r\n\r\n{}\n").unwrap();
        assert!(good.is_ok());
        assert_eq!(good.body, "{}");
        let bad = get_from("HTTP/1.0 503 Service Unavailable\r\n\r\n").unwrap();
        assert!(!bad.is_ok());
        assert_eq!(bad.status, "HTTP/1.0 503 Service Unavailable");
        for incomplete in [
            "",
            "SSH-2.0\r\n",
            "HTTP/1.0 200 OK\r\nContent-Length: 9\r\n\r\n{}",
        ] {
            assert!(get_from(incomplete).is_err(), "{incomplete:?}");
        }
    }
}
