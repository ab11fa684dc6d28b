//! A member in a real cgroup with a memory limit.

use std::fs;
use std::path::{Path, PathBuf};

use conformance::grpc_client::{channel, with_timeout};
use conformance::trial::{self, Trial, TrialError};
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use testkit::binaries::write_script;
use testkit::metrics::Scrape;
use testkit::server::Server;
use testkit::tools::Tools;

const LIMIT_BYTES: u64 = 128 << 20;
const VALUE_BYTES: usize = 1_000_000;

pub fn trials() -> Vec<Trial> {
    vec![Trial::new("member_survives_large_values_and_lists", |tools| {
        let group = Cgroup::new()?;
        let survived = trial::runtime()?.block_on(write_and_list(tools, &group));
        survived.map_err(TrialError::Failed)
    })]
}

/// A group below that of this process, so that the limits of this process apply too.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new() -> Result<Self, TrialError> {
        let unsupported =
            |why: String| TrialError::Unsupported(format!("cannot make a memory cgroup: {why}"));
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = |marker: &str| groups.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let (root, own, file) = match (own(":memory:/"), own("0::/")) {
            (Some(own), _) => ("/sys/fs/cgroup/memory", own, "memory.limit_in_bytes"),
            (None, Some(own)) => ("/sys/fs/cgroup", own, "memory.max"),
            (None, None) => return Err(unsupported("this process is in none".into())),
        };
        let path = Path::new(root)
            .join(own)
            .join(format!("keelson-test-{}", std::process::id()));
        fs::create_dir(&path).map_err(|error| unsupported(error.to_string()))?;
        let group = Cgroup(path);
        fs::write(group.0.join(file), LIMIT_BYTES.to_string())
            .map_err(|error| unsupported(error.to_string()))?;
        Ok(group)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

async fn write_and_list(tools: &Tools, group: &Cgroup) -> Result<(), String> {
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let script = directory.path().join("etcd");
    let (group, binary) = (group.0.display(), tools.ours.display());
    write_script(
        &script,
        &format!("echo $$ >'{group}/cgroup.procs' && exec '{binary}' \"$@\""),
    )?;
    let mut server = Server::start(&script, &[]).await?;
    let scrape = Scrape::of(&server).await?;
    let limit = scrape
        .samples
        .iter()
        .find(|sample| sample.name == "keelson_memory_limit_bytes");
    assert_eq!(limit.map(|sample| sample.value), Some(LIMIT_BYTES as f64));

    // The first key is overwritten with more than the limit. The others together are larger than it too.
    let mut kv = KvClient::new(channel(server.address()));
    for number in std::iter::repeat_n(0, 150).chain(1..150) {
        let request = PutRequest {
            key: format!("k{number:03}").into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        with_timeout(kv.put(request))
            .await
            .map_err(|status| format!("put {number}: {status}"))?;
    }
    let list = async |server: &Server, limit: i64| {
        let mut kv = KvClient::new(channel(server.address())).max_decoding_message_size(usize::MAX);
        let request = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            limit,
            ..RangeRequest::default()
        };
        let listed = with_timeout(kv.range(request)).await;
        listed
            .map(|response| response.kvs.len())
            .map_err(|status| status.to_string())
    };
    let refusal = list(&server, 0)
        .await
        .expect_err("the list is larger than the limit");
    assert!(refusal.contains("memory limit"), "{refusal}");
    let lists = futures_util::future::join_all([25; 6].map(|limit| list(&server, limit))).await;
    assert_eq!(lists, vec![Ok(25); 6]);

    // A start reads the log since the last raft snapshot.
    server.kill();
    server.launch().await?;
    assert_eq!(list(&server, 25).await, Ok(25));
    Ok(())
}
