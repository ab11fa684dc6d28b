//! Clients and watchers that work on a cluster while faults are injected.
//!
//! Each client changes a few keys that all clients share, reads them, calls one member after the other, and
//! records its calls for [`history::check`]. A call that fails is repeated at another member, as a new write
//! with a new value, until it succeeds. The client fails only if this takes longer than
//! [`OPERATION_TIMEOUT`].
//!
//! One more client writes as Go's `clientv3` does. Its deadline is later than the server's request timeout,
//! and it sends the same write again after the errors that `clientv3` repeats. No write may take effect
//! twice, nor after an error that rules that out.
//!
//! If the cluster has authentication enabled, clients and watchers log in as [`USER`], each with its own
//! token.
//!
//! Watchers follow these keys from the first revision. When a stream ends, its watcher continues at another
//! member, after the last revision that it has seen. In the end, all watchers must have seen every revision
//! once and in order. The calls of the clients are checked against this history.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::eventually;
use testkit::grpc::channel;
use testkit::login::User;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::crash::{operations, text};
use crate::history::{self, Call, Change, Counts, Keys, NEVER, Operation, Outcome};

/// The number of clients that make calls concurrently.
const CLIENTS: usize = 4;

/// The number of revisions after which a replay continues in another response.
const REPLAY_REVISIONS: usize = 1000;
/// The number of watchers. Every second one requests to be cancelled when its member loses the leader.
const WATCHERS: usize = 3;

/// The prefix of the clients' keys.
const PREFIX: &str = "load/";

/// The key that is written last. It is also the first key in key order: watchers follow all keys from here
/// on, so the user of the load needs permission to read and write them.
pub const FIRST_KEY: &str = "end";

/// The name and the password of the user that clients and watchers log in as.
pub const USER: (&str, &str) = ("load", "heavy");

/// The number of shared keys. They are few, so that clients write to the same ones and keys are often deleted
/// and created again.
const KEYS: usize = 6;

/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The deadline of the client that repeats writes. Two request timeouts of a server fit into it.
const REPEATING_TIMEOUT: Duration = Duration::from_secs(20);

/// Errors after which a write has no effect, as `docs/reference/write-errors.md` promises.
const NO_EFFECT: [&str; 4] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: rpc not supported for learner",
    "etcdserver: the log of this member contradicts that of its leader",
];

/// The timeout of an operation with all its attempts. An election takes a second or two, but much more on a
/// busy machine.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(180);

/// A client's pause between two operations. It leaves time for everything else on the machine.
const PAUSE: Duration = Duration::from_millis(5);

/// A client's pause after a failed attempt.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// Running clients and watchers.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Vec<Operation>>>,
    watchers: Vec<JoinHandle<Result<BTreeMap<i64, Change>, String>>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Report {
    pub counts: Counts,
    /// The longest time that an operation of a client took.
    pub longest: Duration,
    /// The last revision.
    pub revision: i64,
}

#[derive(Debug)]
struct Shared {
    begin: Instant,
    /// The addresses for clients of all members.
    members: Mutex<Vec<SocketAddr>>,
    acknowledged: watch::Sender<usize>,
    /// The number of writes that a server has ended after its request timeout.
    timed_out: watch::Sender<usize>,
    stopping: watch::Sender<bool>,
    /// Watchers end when they have seen this revision.
    last: watch::Sender<i64>,
    /// The last revision that each watcher has seen.
    seen: Vec<AtomicI64>,
    longest: Mutex<Duration>,
    /// Errors that no fault explains.
    errors: Mutex<Vec<String>>,
}

impl Load {
    /// Starts clients and watchers on a cluster that has its whole history, and none of the clients' keys.
    pub fn start(members: &[SocketAddr], seed: u64) -> Self {
        let shared = Arc::new(Shared {
            begin: Instant::now(),
            members: Mutex::new(members.to_vec()),
            acknowledged: watch::Sender::default(),
            timed_out: watch::Sender::default(),
            stopping: watch::Sender::default(),
            last: watch::Sender::new(i64::MAX),
            seen: (0..WATCHERS).map(|_| AtomicI64::new(0)).collect(),
            longest: Mutex::default(),
            errors: Mutex::default(),
        });
        let clients = (0..=CLIENTS).map(|number| {
            let client = Client {
                shared: shared.clone(),
                number,
                repeats: number == CLIENTS,
                at: number,
                count: 0,
                user: user(),
                channels: HashMap::new(),
                seen: Keys::new(),
                random: StdRng::seed_from_u64(seed.wrapping_mul(1000) + number as u64),
            };
            tokio::spawn(client.work())
        });
        let watchers = (0..WATCHERS).map(|number| tokio::spawn(watch_all(shared.clone(), number)));
        Self { clients: clients.collect(), watchers: watchers.collect(), shared }
    }

    /// Waits for this number of further writes.
    pub async fn wait_for_writes(&self, writes: usize) -> Result<(), String> {
        wait_for_more(&self.shared.acknowledged, writes, "writes").await
    }

    /// Waits until a server has ended a further write after its request timeout.
    pub async fn wait_for_timeout(&self) -> Result<(), String> {
        wait_for_more(&self.shared.timed_out, 1, "timeouts").await
    }

    /// Adds a member for clients to call.
    pub fn add_member(&self, member: SocketAddr) {
        lock(&self.shared.members).push(member);
    }

    /// Removes a member. Clients no longer call it.
    pub fn remove_member(&self, member: SocketAddr) {
        lock(&self.shared.members).retain(|other| *other != member);
    }

    /// The revision that all watchers have seen. The history before it may be compacted.
    pub fn watched_revision(&self) -> i64 {
        let seen = self.shared.seen.iter();
        seen.map(|seen| seen.load(Ordering::Relaxed)).min().unwrap_or(0)
    }

    /// Stops clients and watchers, and checks what they have seen. No fault may be active any more.
    pub async fn finish(self) -> Result<Report, String> {
        self.shared.stopping.send_replace(true);
        let mut operations = Vec::new();
        for client in join_all(self.clients).await {
            operations.extend(client.map_err(|e| e.to_string())?);
        }
        let revision = write_last(&self.shared).await?;
        self.shared.last.send_replace(revision);
        let mut histories = Vec::new();
        for watcher in self.watchers {
            let history = timeout(OPERATION_TIMEOUT, watcher).await;
            let history = history.map_err(|_| format!("a watcher has not seen revision {revision}"))?;
            histories.push(history.map_err(|e| e.to_string())??);
        }
        for (number, history) in histories.iter().enumerate().skip(1) {
            check_equal(number, history, &histories[0])?;
        }
        if let Some(error) = lock(&self.shared.errors).first() {
            return Err(error.clone());
        }
        let mut history = histories.swap_remove(0);
        for change in history.values_mut() {
            change.retain(|key, _| key.starts_with(PREFIX));
        }
        history.retain(|_, change| !change.is_empty());
        Ok(Report {
            counts: history::check(&Keys::new(), &operations, &history)?,
            longest: *lock(&self.shared.longest),
            revision,
        })
    }
}

/// Fails only if the counter stands still, so that a slow machine can take as long as it needs.
async fn wait_for_more(counter: &watch::Sender<usize>, more: usize, what: &str) -> Result<(), String> {
    let mut counter = counter.subscribe();
    let wanted = *counter.borrow() + more;
    while *counter.borrow_and_update() < wanted {
        if !matches!(timeout(OPERATION_TIMEOUT, counter.changed()).await, Ok(Ok(()))) {
            return Err(format!("no {what} in {} s", OPERATION_TIMEOUT.as_secs()));
        }
    }
    Ok(())
}

/// Checks that two watchers have seen the same history.
fn check_equal(
    number: usize,
    history: &BTreeMap<i64, Change>,
    first: &BTreeMap<i64, Change>,
) -> Result<(), String> {
    let mut revisions = history.keys().chain(first.keys());
    match revisions.find(|revision| history.get(revision) != first.get(revision)) {
        None => Ok(()),
        Some(revision) => Err(format!(
            "revision {revision} was {:?} for watcher {number} and {:?} for watcher 0",
            history.get(revision),
            first.get(revision)
        )),
    }
}

/// Makes a last write, so that watchers receive an event after all others. Returns its revision.
async fn write_last(shared: &Shared) -> Result<i64, String> {
    let member = lock(&shared.members)[0];
    let request = PutRequest { key: FIRST_KEY.into(), ..PutRequest::default() };
    let user = user();
    let response = eventually("the last write succeeds", async || {
        let put = async |at, request| KvClient::new(at).put(request).await;
        user.call(channel(member), request.clone(), put).await.map_err(|status| status.to_string())
    })
    .await?;
    Ok(response.into_inner().header.map_or(0, |header| header.revision))
}

/// The load's user, without a token.
pub fn user() -> User {
    let (name, password) = USER;
    User::new(name, password)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(NEVER)
    }

    /// The member for a client's current turn.
    fn member(&self, turn: usize) -> SocketAddr {
        let members = lock(&self.members);
        members[turn % members.len()]
    }

    fn record_duration(&self, time: Duration) {
        let mut longest = lock(&self.longest);
        *longest = longest.max(time);
    }

    fn report_error(&self, error: String) {
        lock(&self.errors).push(error);
    }
}

struct Client {
    shared: Arc<Shared>,
    number: usize,
    /// Whether it repeats writes as `clientv3` does.
    repeats: bool,
    /// The member that it calls, as a turn for [`Shared::member`].
    at: usize,
    count: usize,
    user: User,
    channels: HashMap<SocketAddr, Channel>,
    /// The keys as the client has last seen them.
    seen: Keys,
    random: StdRng,
}

impl Client {
    async fn work(mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        while !*self.shared.stopping.borrow() {
            // A repetition shows best in a write without a guard.
            let kinds = if self.repeats { 2..4 } else { 0..4 };
            let (begin, kind) = (Instant::now(), self.random.random_range(kinds));
            loop {
                let call = self.call(kind);
                let operation = self.make(call).await;
                let answered = !matches!(operation.outcome, Outcome::Unknown | Outcome::Failed);
                operations.push(operation);
                if answered {
                    break;
                }
                if begin.elapsed() > OPERATION_TIMEOUT {
                    self.shared.report_error(format!("a client tried in vain: {:?}", operations.last()));
                    break;
                }
                self.at += 1;
                sleep(FAILURE_PAUSE).await;
            }
            self.shared.record_duration(begin.elapsed());
            self.at += usize::from(self.random.random_ratio(1, 8));
            sleep(PAUSE).await;
        }
        operations
    }

    /// A random operation. It puts or deletes one or two keys, with or without a guard, or reads all keys.
    fn call(&mut self, kind: u32) -> Call {
        if kind == 0 {
            return Call::Read;
        }
        self.count += 1;
        let key = |random: &mut StdRng| format!("{PREFIX}{}", random.random_range(0..KEYS));
        let mut change = Change::new();
        if self.random.random_ratio(1, 3) {
            change.insert(key(&mut self.random), None);
        }
        let put = key(&mut self.random);
        let guard = (kind == 1).then(|| {
            let revision = self.seen.get(&put).map_or(0, |(_, revision)| *revision);
            (put.clone(), revision)
        });
        change.insert(put, Some(format!("{}.{}", self.number, self.count)));
        Call::Write { change, guard }
    }

    async fn make(&mut self, call: Call) -> Operation {
        let begin = self.shared.now();
        let result = if self.repeats {
            timeout(REPEATING_TIMEOUT, self.repeat(&call)).await
        } else {
            timeout(ATTEMPT_TIMEOUT, self.attempt(&call, ATTEMPT_TIMEOUT)).await
        };
        let end = self.shared.now();
        let outcome = match result {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(status)) if NO_EFFECT.contains(&status.message()) => Outcome::Failed,
            Ok(Err(status)) => {
                if is_unexpected(&status) {
                    self.shared.report_error(format!("{call:?} was answered {status}"));
                }
                Outcome::Unknown
            }
            Err(_) => Outcome::Unknown,
        };
        if let Outcome::Written(_) = outcome {
            self.shared.acknowledged.send_modify(|count| *count += 1);
        }
        if let Outcome::Seen(_, keys) = &outcome {
            self.seen = keys.clone();
        }
        let end = if outcome == Outcome::Unknown { NEVER } else { end };
        Operation { begin, end, call, outcome }
    }

    async fn attempt(&mut self, call: &Call, timeout: Duration) -> Result<Outcome, Status> {
        let member = self.shared.member(self.at);
        let channel = self.channels.entry(member).or_insert_with(|| channel(member));
        attempt(&self.user, channel.clone(), call, timeout).await
    }

    /// Sends a call again as long as a server ends it with a code that `clientv3` repeats.
    async fn repeat(&mut self, call: &Call) -> Result<Outcome, Status> {
        loop {
            // The server's deadline for the call is never before that of the client.
            let status = match self.attempt(call, 2 * REPEATING_TIMEOUT).await {
                Err(status) if status.source().is_none() => status,
                other => return other,
            };
            let is_repeated = matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
            if is_repeated || status.message().starts_with("etcdserver: request timed out") {
                self.shared.timed_out.send_modify(|count| *count += 1);
            }
            if !is_repeated {
                return Err(status);
            }
        }
    }
}

/// Whether no fault explains the error.
fn is_unexpected(status: &Status) -> bool {
    let refused = [
        Code::InvalidArgument,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::DataLoss,
        Code::Unimplemented,
        Code::PermissionDenied,
        Code::Unauthenticated,
    ];
    status.source().is_none() && refused.contains(&status.code())
}

async fn attempt(user: &User, member: Channel, call: &Call, timeout: Duration) -> Result<Outcome, Status> {
    let read = || RangeRequest { key: PREFIX.into(), range_end: "load0".into(), ..RangeRequest::default() };
    let Call::Write { change, guard } = call else {
        let range = user.call(member, read(), async move |at, mut request| {
            request.set_timeout(timeout);
            KvClient::new(at).range(request).await
        });
        let response = range.await?.into_inner();
        return Ok(seen(response.header, &response.kvs));
    };
    let compare = guard.iter().map(|(key, revision)| Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key.clone().into(),
        target_union: Some(compare::TargetUnion::ModRevision(*revision)),
        ..Compare::default()
    });
    let request = TxnRequest {
        compare: compare.collect(),
        success: operations(change),
        failure: vec![RequestOp { request: Some(Op::RequestRange(read())) }],
    };
    let txn = user.call(member, request, async move |at, mut request| {
        request.set_timeout(timeout);
        KvClient::new(at).txn(request).await
    });
    let response = txn.await?.into_inner();
    let revision = response.header.map_or(0, |header| header.revision);
    if response.succeeded {
        return Ok(Outcome::Written(revision));
    }
    match response.responses.into_iter().next().and_then(|op| op.response) {
        Some(OpResponse::ResponseRange(range)) => Ok(seen(response.header, &range.kvs)),
        other => Err(Status::data_loss(format!("the answer of a refused write is {other:?}"))),
    }
}

fn seen(header: Option<ResponseHeader>, kvs: &[KeyValue]) -> Outcome {
    let keys = kvs.iter().map(|kv| (text(&kv.key), (text(&kv.value), kv.mod_revision)));
    Outcome::Seen(header.map_or(0, |header| header.revision), keys.collect())
}

/// Watches the keys up to the last revision, at one member after the other. Returns an error if a stream has
/// sent something wrong.
async fn watch_all(shared: Arc<Shared>, number: usize) -> Result<BTreeMap<i64, Change>, String> {
    let (mut history, mut last) = (BTreeMap::new(), shared.last.subscribe());
    let user = user();
    for turn in number.. {
        let ended = tokio::select! {
            ended = watch_member(&shared, number, &user, shared.member(turn), &mut history) => ended?,
            _ = last.wait_for(|last| has_seen(&shared.seen[number], *last)) => true,
        };
        if ended {
            return Ok(history);
        }
        sleep(FAILURE_PAUSE).await;
    }
    Ok(history)
}

fn has_seen(seen: &AtomicI64, last: i64) -> bool {
    seen.load(Ordering::Relaxed) >= last
}

/// Watches at one member until the stream ends. Returns whether the last revision was seen.
async fn watch_member(
    shared: &Shared,
    number: usize,
    user: &User,
    member: SocketAddr,
    history: &mut BTreeMap<i64, Change>,
) -> Result<bool, String> {
    let seen = &shared.seen[number];
    let create = WatchCreateRequest {
        key: FIRST_KEY.into(),
        range_end: b"\0".as_slice().into(),
        start_revision: seen.load(Ordering::Relaxed) + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The stream of requests does not end, because a server may cancel the watch at its end.
    let mut requests = user.request(stream::iter([request]).chain(stream::pending()));
    if number.is_multiple_of(2) {
        requests.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
    }
    let member = channel(member);
    let mut client = WatchClient::new(member.clone());
    let Ok(Ok(responses)) = timeout(ATTEMPT_TIMEOUT, client.watch(requests)).await else {
        return Ok(false);
    };
    let mut responses = responses.into_inner();
    while let Ok(Some(response)) = responses.message().await {
        if response.compact_revision > 0 {
            return Err(format!("a watcher was sent behind a compaction: {response:?}"));
        }
        if response.canceled {
            let reason = &response.cancel_reason;
            if user.needs_new_token(reason) {
                // If the login fails, the next stream is refused for the same reason.
                let _ = timeout(ATTEMPT_TIMEOUT, user.log_in(member)).await;
            } else if reason.contains("PermissionDenied") {
                return Err(format!("a watcher is refused: {reason}"));
            }
            return Ok(false);
        }
        add_events(response, seen, history)?;
        if has_seen(seen, *shared.last.borrow()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds the events of a response to the history. They must be complete revisions, after all earlier ones.
fn add_events(
    response: WatchResponse,
    seen: &AtomicI64,
    history: &mut BTreeMap<i64, Change>,
) -> Result<(), String> {
    let before = seen.load(Ordering::Relaxed);
    let mut latest = before;
    for event in response.events {
        let kv = event.kv.ok_or("an event without a key")?;
        if kv.mod_revision <= before || kv.mod_revision < latest {
            return Err(format!("a watcher has seen {latest} and is told of {}: {kv:?}", kv.mod_revision));
        }
        latest = kv.mod_revision;
        let value = (event.r#type == EventType::Put as i32).then(|| text(&kv.value));
        let change = history.entry(latest).or_default();
        if change.insert(text(&kv.key), value).is_some() {
            return Err(format!("a watcher is told of revision {latest} twice"));
        }
    }
    // The header of a full replay, and that of the response to a create, has the store's revision.
    let is_full_replay = history.range(before + 1..).count() >= REPLAY_REVISIONS;
    let header = response.header.filter(|_| !response.created && !is_full_replay);
    seen.store(latest.max(header.map_or(0, |header| header.revision)), Ordering::Relaxed);
    Ok(())
}
