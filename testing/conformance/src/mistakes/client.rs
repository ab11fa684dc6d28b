//! The client of one process: it writes, reads all keys, and records both in the ledger.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::join3;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use testkit::grpc::channel;
use testkit::http;
use testkit::ports::Ports;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::disks;
use super::ledger::{Branch, Ledger, Number, ProcessId, Read};

/// Pause between two calls of a kind. Many sequences run at a time, so each makes few calls.
const PAUSE: Duration = Duration::from_millis(150);
const RARE_READ_PAUSE: Duration = Duration::from_millis(600);
/// The further pause after a read, as a multiple of the time that it took.
const REST_PER_READ_TIME: u32 = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

const BOOTSTRAP_KEY: &str = "branch/bootstrap";
const MARK_PREFIX: &str = "branch/mark/";
const WRITE_PREFIX: &str = "write/";

#[derive(Clone)]
pub(crate) struct Client {
    pub ledger: Rc<RefCell<Ledger>>,
    pub process: ProcessId,
    pub ports: Ports,
    /// The beginning of the sequence, from which the ledger counts time.
    pub epoch: Instant,
    pub reads_rarely: bool,
}

impl Client {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let kv = KvClient::new(channel(self.ports.at(self.ports.client)));
        let write = async {
            // The first read tells the ledger which marks the writes need.
            while !matches!(timeout(CALL_TIMEOUT, self.read(kv.clone())).await, Ok(Some(()))) {
                sleep(PAUSE).await;
            }
            repeat(PAUSE, || self.write(kv.clone())).await;
        };

        // Reading all keys is most of a member's work. If reads did not slow down on a busy machine, they
        // would delay the writes until no member counted as serving.
        let read_and_rest = || async {
            let begin = Instant::now();
            if self.read(kv.clone()).await.is_some() {
                sleep(REST_PER_READ_TIME * begin.elapsed()).await;
            }
        };
        let pause = if self.reads_rarely { RARE_READ_PAUSE } else { PAUSE };
        join3(write, repeat(pause, read_and_rest), repeat(pause, || self.probe_peer_port())).await;
    }

    async fn write(&self, mut kv: KvClient<Channel>) -> Option<()> {
        let number = self.ledger.borrow_mut().next_number();
        let marks = self.ledger.borrow().marks(self.process);
        let marks = marks.iter().map(|mark| put(format!("{MARK_PREFIX}{mark}"), Vec::new()));
        let mut operations: Vec<_> = marks.collect();
        operations.push(put(format!("{WRITE_PREFIX}{number:06}"), disks::value(number)));
        operations.push(RequestOp { request: Some(Request::RequestRange(range("branch/", "branch0"))) });
        let bootstrap = put(BOOTSTRAP_KEY.into(), number.to_string().into());
        let request = TxnRequest {
            compare: vec![Compare {
                key: BOOTSTRAP_KEY.into(),
                target: CompareTarget::Version.into(),
                target_union: Some(TargetUnion::Version(0)),
                ..Compare::default()
            }],
            success: [vec![bootstrap], operations.clone()].concat(),
            failure: operations,
        };
        let mut response = kv.txn(request).await.ok()?.into_inner();
        let Response::ResponseRange(found) = response.responses.pop()?.response? else {
            return None;
        };
        let mut ledger = self.ledger.borrow_mut();
        ledger.record_id(self.process, response.header?.member_id);
        ledger.record_write(self.process, number, branch(&found.kvs), self.epoch.elapsed());
        Some(())
    }

    async fn read(&self, mut kv: KvClient<Channel>) -> Option<()> {
        let begin = self.epoch.elapsed();
        let found = kv.range(range("\0", "\0")).await.ok()?.into_inner().kvs;
        // A write counts only with its own value.
        let write = |kv: &KeyValue| {
            number_after(WRITE_PREFIX, &kv.key).filter(|number| kv.value == disks::value(*number))
        };
        self.ledger.borrow_mut().record_read(Read {
            process: self.process,
            begin,
            end: self.epoch.elapsed(),
            branch: branch(&found),
            writes: found.iter().filter_map(write).collect(),
        });
        Some(())
    }

    async fn probe_peer_port(&self) -> Option<()> {
        let response = http::request(self.ports.at(self.ports.peer), "GET", "/members", "").await;
        response.ok().filter(|response| response.status == "200 OK")?;
        self.ledger.borrow_mut().record_reachable(self.process, self.epoch.elapsed());
        Some(())
    }
}

/// A call that fails records nothing: most members don't serve for a part of the sequence.
async fn repeat<F: Future>(pause: Duration, call: impl Fn() -> F) {
    loop {
        let _ = timeout(CALL_TIMEOUT, call()).await;
        sleep(pause).await;
    }
}

fn put(key: String, value: Vec<u8>) -> RequestOp {
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

fn branch(found: &[KeyValue]) -> Branch {
    let bootstrap = found.iter().find(|kv| kv.key == BOOTSTRAP_KEY);
    Branch {
        bootstrap: bootstrap.and_then(|kv| number_after("", &kv.value)),
        marks: found.iter().filter_map(|kv| number_after(MARK_PREFIX, &kv.key)).collect(),
    }
}

fn number_after(prefix: &str, bytes: &[u8]) -> Option<Number> {
    str::from_utf8(bytes).ok()?.strip_prefix(prefix)?.parse().ok()
}
