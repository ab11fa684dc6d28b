//! Acknowledged writes survive `kill -9` under load.
//!
//! In each round, clients write until a random number of writes is acknowledged. Then the process is killed
//! during further writes, and started again. A watch returns the history since the beginning of the round,
//! and a range all keys. [`history::check`] compares both with what the clients know. No revision may be
//! missing, so the revision never decreases.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use proto::mvccpb::event::EventType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::Server;
use tokio::sync::Notify;
use tonic::transport::{Channel, Endpoint};

use crate::history::{self, Call, Change, Counts, Keys, NEVER, Operation, Outcome};

/// The writes of one round, and the state before them.
#[derive(Clone, Debug, Default)]
struct Round {
    revision: i64,
    keys: Keys,
    writes: Vec<Operation>,
}

/// The only two times in a round: the clients write, and everything is read back.
const WRITING: u64 = 0;
const READING: u64 = 1;

impl Round {
    /// Compares the writes with the history after the restart up to `revision`, and with the keys at that
    /// revision. Returns the beginning of the next round.
    fn check(
        mut self,
        revision: i64,
        history: &BTreeMap<i64, Change>,
        keys: Keys,
    ) -> Result<(Self, Counts), String> {
        if !history.keys().copied().eq(self.revision + 1..=revision) {
            return Err(format!(
                "revisions {} to {revision} are not all in the history, or others are: {history:?}",
                self.revision + 1
            ));
        }
        self.writes.push(Operation {
            begin: READING,
            end: NEVER,
            call: Call::Read,
            outcome: Outcome::Seen(revision, keys.clone()),
        });
        let counts = history::check(&self.keys, &self.writes, history)?;
        let next = Self { revision, keys, writes: Vec::new() };
        Ok((next, counts))
    }
}

/// The number of clients that write concurrently.
const WRITERS: usize = 8;

/// Keys per client. They are few, so that they are often overwritten and deleted.
const KEYS: usize = 6;

/// The highest number of acknowledged writes in a round.
const WRITES_MAX: usize = 400;

/// The longest time between the last expected write and the kill. It is random, so that the server is killed
/// at any point of a write.
const DELAY_MAX: Duration = Duration::from_millis(3);

/// The timeout for each part of the history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs rounds on one server, which keeps its data. Returns the number of acknowledged writes.
pub async fn rounds(binary: &Path, rounds: usize, seed: u64) -> Result<usize, String> {
    let mut random = StdRng::seed_from_u64(seed);
    // A short election timeout makes restarts quick.
    let mut server = Server::start(binary, &["--heartbeat-interval=20", "--election-timeout=200"]).await?;
    let mut round = Round { revision: 1, ..Round::default() };
    let mut writes = 0;
    for number in 0..rounds {
        let failed = |error| format!("round {number} of seed {seed}: {error}");
        let begin = round.revision;
        write_and_kill(&mut server, &mut round, &mut random, number).await.map_err(failed)?;
        if random.random_ratio(1, 4) {
            // The server is killed again while it recovers.
            server.spawn().map_err(failed)?;
            tokio::time::sleep(random.random_range(Duration::ZERO..Duration::from_millis(100))).await;
            server.kill();
        }
        server.launch().await.map_err(failed)?;
        let (revision, history, keys) = read_back(&server, begin).await.map_err(failed)?;
        let (next, counts) = round.check(revision, &history, keys).map_err(failed)?;
        writes += counts.written;
        round = next;
    }
    Ok(writes)
}

async fn connect(server: &Server) -> Result<Channel, String> {
    let endpoint =
        Endpoint::from_shared(format!("http://{}", server.endpoint())).map_err(|e| e.to_string())?;
    endpoint.connect().await.map_err(|e| e.to_string())
}

/// Compacts the history of earlier rounds, runs the clients, and kills the server.
async fn write_and_kill(
    server: &mut Server,
    round: &mut Round,
    random: &mut StdRng,
    number: usize,
) -> Result<(), String> {
    let channel = connect(server).await?;
    if number > 0 {
        // The history before this round has been checked. The server still removes it while the clients
        // write.
        let request = CompactionRequest { revision: round.revision, physical: random.random() };
        KvClient::new(channel.clone()).compact(request).await.map_err(|status| status.to_string())?;
    }
    let progress = Arc::new(Progress {
        missing: AtomicUsize::new(random.random_range(1..=WRITES_MAX)),
        enough: Notify::new(),
    });
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let prefix = format!("{writer}/");
            let existing = round.keys.keys().filter(|key| key.starts_with(&prefix)).cloned().collect();
            let random = StdRng::seed_from_u64(random.random());
            let kv = KvClient::new(channel.clone());
            tokio::spawn(Writer { prefix, existing, round: number, kv, random }.work(progress.clone()))
        })
        .collect();
    progress.enough.notified().await;
    tokio::time::sleep(random.random_range(Duration::ZERO..DELAY_MAX)).await;
    server.kill();
    for writes in join_all(writers).await {
        round.writes.extend(writes.map_err(|e| e.to_string())?);
    }
    Ok(())
}

/// Counts the writes until the server is killed.
struct Progress {
    missing: AtomicUsize,
    enough: Notify,
}

impl Progress {
    fn one_more(&self) {
        let before =
            self.missing.try_update(Ordering::Relaxed, Ordering::Relaxed, |missing| missing.checked_sub(1));
        if before == Ok(1) {
            self.enough.notify_one();
        }
    }
}

/// A client that writes to its own keys, one write after the other.
struct Writer {
    prefix: String,
    existing: BTreeSet<String>,
    round: usize,
    kv: KvClient<Channel>,
    random: StdRng,
}

impl Writer {
    /// Writes until the connection is lost.
    async fn work(mut self, progress: Arc<Progress>) -> Vec<Operation> {
        let mut writes = Vec::new();
        for count in 0.. {
            let change = self.change(count);
            let request = TxnRequest { success: operations(&change), ..TxnRequest::default() };
            let result = self.kv.txn(request).await;
            let outcome = result.map_or(Outcome::Unknown, |response| {
                Outcome::Written(response.into_inner().header.map_or(0, |header| header.revision))
            });
            let is_lost = outcome == Outcome::Unknown;
            writes.push(Operation {
                begin: WRITING,
                end: if is_lost { NEVER } else { WRITING },
                call: Call::Write { change, guard: None },
                outcome,
            });
            if is_lost {
                break;
            }
            progress.one_more();
        }
        writes
    }

    /// Puts or deletes one to three keys. Only existing keys are deleted, and at least one key is put,
    /// because its value identifies the write in the history.
    fn change(&mut self, count: usize) -> Change {
        let value = format!("{}{}.{count}", self.prefix, self.round);
        let mut change = Change::new();
        for _ in 0..self.random.random_range(1..=3) {
            let key = format!("{}{}", self.prefix, self.random.random_range(0..KEYS));
            let delete = self.existing.contains(&key) && self.random.random_ratio(1, 3);
            change.insert(key, (!delete).then(|| value.clone()));
        }
        if let (Some(first), true) = (change.keys().next().cloned(), change.values().all(Option::is_none)) {
            change.insert(first, Some(value));
        }
        for (key, value) in &change {
            match value {
                Some(_) => self.existing.insert(key.clone()),
                None => self.existing.remove(key),
            };
        }
        change
    }
}

/// The operations of a transaction that makes this change.
pub(crate) fn operations(change: &Change) -> Vec<RequestOp> {
    let operation = |(key, value): (&String, &Option<String>)| {
        let key = key.clone().into();
        match value.clone() {
            Some(value) => {
                Request::RequestPut(PutRequest { key, value: value.into(), ..PutRequest::default() })
            }
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
        }
    };
    change.iter().map(|change| RequestOp { request: Some(operation(change)) }).collect()
}

/// The current revision, every change after `begin`, and all keys.
async fn read_back(server: &Server, begin: i64) -> Result<(i64, BTreeMap<i64, Change>, Keys), String> {
    let channel = connect(server).await?;
    let all = || Bytes::from_static(b"\0");
    let request = RangeRequest { key: all(), range_end: all(), ..RangeRequest::default() };
    let response =
        KvClient::new(channel.clone()).range(request).await.map_err(|status| status.to_string())?;
    let response = response.into_inner();
    let revision = response.header.map_or(0, |header| header.revision);
    let keys = response.kvs.iter().map(|kv| (text(&kv.key), (text(&kv.value), kv.mod_revision))).collect();

    let mut history = BTreeMap::<i64, Change>::new();
    if revision <= begin {
        return Ok((revision, history, keys));
    }
    let create = WatchCreateRequest {
        key: all(),
        range_end: all(),
        start_revision: begin + 1,
        ..WatchCreateRequest::default()
    };
    let requests = [WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }];
    // The stream of requests does not end, because a server may cancel the watch at its end.
    let requests = stream::iter(requests).chain(stream::pending());
    let responses = WatchClient::new(channel).watch(requests).await.map_err(|status| status.to_string())?;
    let mut responses = responses.into_inner();
    while history.last_key_value().is_none_or(|(last, _)| *last < revision) {
        let response = tokio::time::timeout(HISTORY_TIMEOUT, responses.message()).await;
        let response = response.map_err(|_| format!("no history after {:?}", history.last_key_value()))?;
        let response = response.map_err(|status| status.to_string())?.ok_or("the watch ends")?;
        if response.canceled {
            return Err(format!("the watch from {} is cancelled: {response:?}", begin + 1));
        }
        for event in response.events {
            let kv = event.kv.ok_or("an event without a key")?;
            let value = (event.r#type == EventType::Put as i32).then(|| text(&kv.value));
            history.entry(kv.mod_revision).or_default().insert(text(&kv.key), value);
        }
    }
    Ok((revision, history, keys))
}

/// Converts bytes that a test has written.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::short::{change, keys};

    fn write(pairs: &[(&str, Option<&str>)], outcome: Outcome) -> Operation {
        Operation {
            begin: WRITING,
            end: WRITING,
            call: Call::Write { change: change(pairs), guard: None },
            outcome,
        }
    }

    /// One existing key, two acknowledged writes, and two without a response.
    fn round() -> Round {
        Round {
            revision: 10,
            keys: keys(&[("a", "old", 4)]),
            writes: vec![
                write(&[("a", None), ("b", Some("1"))], Outcome::Written(11)),
                write(&[("c", Some("2"))], Outcome::Written(13)),
                write(&[("d", Some("3"))], Outcome::Unknown),
                write(&[("e", Some("4"))], Outcome::Unknown),
            ],
        }
    }

    /// The history in which one of the writes without a response was done.
    fn history() -> BTreeMap<i64, Change> {
        [
            (11, change(&[("a", None), ("b", Some("1"))])),
            (12, change(&[("d", Some("3"))])),
            (13, change(&[("c", Some("2"))])),
        ]
        .into()
    }

    fn all_keys() -> Keys {
        keys(&[("b", "1", 11), ("c", "2", 13), ("d", "3", 12)])
    }

    #[test]
    fn check_accepts_all_acknowledged_and_some_pending_writes() {
        let (next, counts) = round().check(13, &history(), all_keys()).unwrap();
        assert_eq!((next.revision, next.keys, counts.written), (13, all_keys(), 2));
        assert!(next.writes.is_empty());
    }

    #[test]
    fn check_finds_a_revision_that_decreases() {
        let (mut lost, mut rest) = (history(), all_keys());
        lost.remove(&13);
        rest.remove("c");
        let error = round().check(12, &lost, rest).unwrap_err();
        assert!(error.contains("acknowledged and lost"), "{error}");
    }

    #[test]
    fn check_finds_missing_revisions() {
        let mut hole = history();
        hole.remove(&12);
        let error = round().check(13, &hole, all_keys()).unwrap_err();
        assert!(error.contains("not all in the history"), "{error}");
    }

    #[test]
    fn check_finds_keys_that_differ_from_the_history() {
        let mut stale = all_keys();
        stale.insert("a".into(), ("old".into(), 4));
        let error = round().check(13, &history(), stale).unwrap_err();
        assert!(error.contains("seen was"), "{error}");
    }

    #[test]
    fn check_finds_reused_revisions() {
        let mut again = round();
        again.writes.push(write(&[("f", Some("5"))], Outcome::Written(9)));
        let error = again.check(13, &history(), all_keys()).unwrap_err();
        assert!(error.contains("acknowledged and lost"), "{error}");
    }
}
