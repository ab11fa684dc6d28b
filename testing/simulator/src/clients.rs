//! Simulated clients. Each sends one request after the other to random members, and every response is
//! checked.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use consensus::ConfChange;
use lease::RenewError;
use mvcc::Wait;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest, compare, request_op,
};
use proto::raftpb;
use proto::raw;
use raft_node::{Input, Payload, Proposal, ReadId, TransferId};
use types::{KeyRange, LeaseId, MemberId};
use watch::{Create, Frames};

use crate::check::history::{Floor, check_range};
use crate::check::lease::Promises;
use crate::check::model::EntryResult;
use crate::check::watch::Watched;
use crate::cluster::{CLIENTS, Cluster, Event, Task};
use crate::plan::{Plan, RequestKind};
use crate::process::Process;
use crate::rng::Rng;

/// The longest time for which renewals wait for the previous batch, in microseconds.
const BATCH_WAIT_US_MAX: u64 = 10_000;

#[allow(clippy::large_enum_variant, reason = "few exist at a time")]
pub(crate) enum Request {
    /// A proposal for the log.
    Write(InternalRaftRequest),
    Read(RangeRequest),
    /// Renews a lease.
    Renew(i64),
    /// Transfers the leadership to this member.
    Transfer(u64),
    /// Changes the membership.
    Change(raftpb::ConfChange),
}

/// A request that waits for its response.
pub(crate) struct Op {
    /// The client that sent it; `None` if the simulation itself did.
    client: Option<u64>,
    request: Request,
    began: Floor,
    began_at: u64,
}

/// A response to a request.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// The write was applied as the entry at `index`.
    Wrote {
        index: u64,
        result: EntryResult,
        /// The revision after the entry.
        revision: i64,
    },
    Read(raw::RangeResponse),
    /// The requested revision is compacted.
    Compacted,
    /// The lease was renewed for this many seconds.
    Renewed(i64),
    /// The lease does not exist.
    Gone,
    /// The request failed.
    Failed,
}

struct Connection {
    host: u64,
    frames: Frames,
}

struct Watcher {
    watched: Watched,
    connection: Option<Connection>,
}

pub(crate) struct Clients {
    rng: Rng,
    ops: BTreeMap<u64, Op>,
    last: u64,
    watchers: Vec<Watcher>,
    /// The promises of responses about leases.
    pub promises: Promises,
}

impl Clients {
    pub(crate) fn new(plan: &Plan, rng: &mut Rng) -> Self {
        let mut rng = rng.fork();
        let watcher = |rng: &mut Rng| {
            let all = rng.one_in(2);
            let watched = Watched {
                key: if all { b"k".to_vec() } else { key(rng, plan) },
                range_end: if all { b"l".to_vec() } else { Vec::new() },
                prev_kv: rng.one_in(2),
                no_delete: rng.one_in(4),
                next: rng.one_in(3).then_some(1),
                events: 0,
            };
            Watcher { watched, connection: None }
        };
        Clients {
            watchers: (0..plan.watchers).map(|_| watcher(&mut rng)).collect(),
            rng,
            ops: BTreeMap::new(),
            last: 0,
            promises: Promises::default(),
        }
    }

    /// Returns the ID for a new request.
    pub(crate) fn new_request(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Whether this request still waits for its response.
    pub(crate) fn waits(&self, op: u64) -> bool {
        self.ops.contains_key(&op)
    }

    /// Number of events that all watchers have received.
    pub(crate) fn events(&self) -> u64 {
        self.watchers.iter().map(|watcher| watcher.watched.events).sum()
    }
}

fn key(rng: &mut Rng, plan: &Plan) -> Vec<u8> {
    format!("k{:02}", rng.below(plan.keys)).into_bytes()
}

impl Cluster {
    /// Schedules the first request of every client, and the start of every watcher.
    pub(crate) fn start_clients(&mut self) {
        for client in 0..self.plan.clients + self.plan.readers {
            let wait = self.rng.below(10_000);
            self.after(wait, Event::Client(client));
        }
        for watcher in 0..self.clients.watchers.len() {
            let wait = self.rng.below(50_000);
            self.after(wait, Event::Watcher(watcher));
        }
    }

    /// Sends the next request of a client, if this is a phase with load.
    pub(crate) fn client(&mut self, client: u64) {
        if !self.has_load {
            return self.after(20_000, Event::Client(client));
        }
        let id = self.clients.new_request();
        let kinds =
            if client < self.plan.clients { &self.plan.requests[..] } else { &[(1, RequestKind::Read)] };
        let kind = self.clients.rng.weighted(kinds);
        let request = self.make_request(id, kind);
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        let host = self.clients.rng.pick(&ids);
        self.submit(id, Some(client), host, request);
    }

    /// Sends a request to a host.
    pub(crate) fn submit(&mut self, id: u64, client: Option<u64>, host: u64, request: Request) {
        let op = Op { client, request, began: self.history.floor, began_at: self.now };
        self.clients.ops.insert(id, op);
        let way = self.clients.rng.within(50, 1000);
        let task = Task::Request(id);
        self.after(way, Event::Task { host, process_number: 0, source: CLIENTS + id, task });
        let timeout = self.clients.rng.within(self.plan.timeout_us / 8, self.plan.timeout_us);
        self.after(timeout, Event::Timeout(id));
    }

    /// Sends a request that changes the membership or the leader. No client waits for its response.
    pub(crate) fn order(&mut self, host: u64, request: Request) {
        let id = self.clients.new_request();
        self.submit(id, None, host, request);
    }

    /// Sends a put that only shows whether the host accepts writes. Returns the ID of the request.
    pub(crate) fn probe(&mut self, host: u64) -> u64 {
        let id = self.clients.new_request();
        let put = PutRequest {
            key: Bytes::from_static(b"k-probe"),
            value: id.to_string().into(),
            ..Default::default()
        };
        let request = write(id, InternalRaftRequest { put: Some(put), ..Default::default() });
        self.submit(id, None, host, request);
        id
    }

    fn make_request(&mut self, id: u64, kind: RequestKind) -> Request {
        let (plan, floor) = (self.plan.clone(), self.history.floor.revision);
        let rng = &mut self.clients.rng;
        let key = Bytes::from(key(rng, &plan));
        let mut value = id.to_string().into_bytes();
        value.resize(value.len() + rng.below(plan.value_bytes) as usize, b'.');
        let leases = self.clients.promises.known();
        let known = if leases.is_empty() { 0 } else { rng.pick(&leases) };
        let lease = if rng.one_in(4) { known } else { 0 };
        let put = PutRequest { key: key.clone(), value: value.into(), lease, ..Default::default() };
        let request = match kind {
            RequestKind::Put => InternalRaftRequest { put: Some(put), ..Default::default() },
            RequestKind::Delete => {
                let range_end = if rng.one_in(6) { Bytes::from_static(b"l") } else { Bytes::new() };
                let delete = DeleteRangeRequest { key, range_end, ..Default::default() };
                InternalRaftRequest { delete_range: Some(delete), ..Default::default() }
            }
            RequestKind::Swap => {
                let last = self.model.at(&key, i64::MAX).map_or(0, |version| version.revision);
                let last = if rng.one_in(3) { last - 1 } else { last };
                let compare = Compare {
                    result: compare::CompareResult::Equal as i32,
                    target: compare::CompareTarget::Mod as i32,
                    key,
                    target_union: Some(compare::TargetUnion::ModRevision(last)),
                    ..Default::default()
                };
                let put = PutRequest { lease: 0, ..put };
                let success = RequestOp { request: Some(request_op::Request::RequestPut(put)) };
                let txn = TxnRequest { compare: vec![compare], success: vec![success], failure: vec![] };
                InternalRaftRequest { txn: Some(txn), ..Default::default() }
            }
            RequestKind::Read | RequestKind::Local => {
                let range_end = if rng.one_in(3) { Bytes::from_static(b"l") } else { Bytes::new() };
                return Request::Read(RangeRequest {
                    key,
                    range_end,
                    serializable: matches!(kind, RequestKind::Local),
                    revision: if rng.one_in(8) { rng.within(1, floor.max(1) as u64) as i64 } else { 0 },
                    ..Default::default()
                });
            }
            RequestKind::Grant => {
                let grant = LeaseGrantRequest { id: id as i64, ttl: rng.within(1, 2) as i64 };
                InternalRaftRequest { lease_grant: Some(grant), ..Default::default() }
            }
            RequestKind::Renew => return Request::Renew(known),
            RequestKind::Revoke => InternalRaftRequest {
                lease_revoke: Some(LeaseRevokeRequest { id: known }),
                ..Default::default()
            },
            RequestKind::Compact => {
                let revision = (floor - rng.below(20) as i64).max(1);
                let compaction = CompactionRequest { revision, physical: false };
                InternalRaftRequest { compaction: Some(compaction), ..Default::default() }
            }
        };
        write(id, request)
    }

    /// Handles a request that has arrived at a host.
    pub(crate) fn request(&mut self, id: u64, process: &mut Process, op: u64) {
        let Some(waiting) = self.clients.ops.get(&op) else {
            return;
        };
        match &waiting.request {
            Request::Write(request) => {
                let (request, is_client) = (request.clone(), waiting.client.is_some());
                if is_client && self.is_full(id, process, &request) {
                    return self.reply(op, Response::Failed);
                }
                process.pending.insert(op, process.now_ms(self.now));
                self.propose(process, &request, false);
            }
            Request::Read(range) if range.serializable => self.serve(process, op),
            Request::Read(_)
                if process.status.lone_leader && process.status.committed <= process.data.applied =>
            {
                // Any member may show what it has applied, even if none has done so yet.
                let mut others = self.hosts.values().filter_map(|host| host.process.as_deref());
                assert!(
                    others.all(|other| other.data.applied <= process.data.applied),
                    "{id} skips the read index, but another member has applied more"
                );
                self.serve(process, op);
            }
            Request::Read(_) => self.ask_index(process, vec![op]),
            Request::Renew(_) => {
                if process.renewals.is_empty() {
                    let previous_batch_us = self.rng.below(BATCH_WAIT_US_MAX);
                    self.task(previous_batch_us, id, process.number, Task::SendRenewals);
                }
                process.renewals.push(op);
            }
            Request::Transfer(to) => {
                let to = MemberId(*to);
                self.note("leadership transfer requested", id, [to.0, 0, 0]);
                self.step(process, Input::TransferLeader { id: TransferId(op), to, by_operator: true });
            }
            Request::Change(change) => {
                let payload = Payload::ConfChange(ConfChange::V1(change.clone()));
                let proposal = Proposal {
                    id: op,
                    began_ms: process.now_ms(self.now),
                    payload,
                    urgent: false,
                    only_in: None,
                };
                self.note("membership change requested", id, [change.r#type as u64, change.node_id, 0]);
                self.step(process, Input::Propose(vec![proposal]));
            }
        }
    }

    /// Sends the renewals that wait at a host to its leader, as one batch.
    pub(crate) fn send_renewals(&mut self, id: u64, process: &mut Process) {
        let ops = std::mem::take(&mut process.renewals);
        match process.status.leader {
            Some(MemberId(leader)) if leader == id => self.ask_index(process, ops),
            Some(MemberId(leader)) if self.network.is_open(id, leader) => {
                let way = self.rng.within(100, 900);
                let batch = Event::Task {
                    host: leader,
                    process_number: 0,
                    source: CLIENTS + ops[0],
                    task: Task::Renewals(ops),
                };
                self.after(way, batch);
            }
            _ => ops.into_iter().for_each(|op| self.reply(op, Response::Failed)),
        }
    }

    /// Requests one read index for these requests of clients.
    pub(crate) fn ask_index(&self, process: &mut Process, ops: Vec<u64>) {
        let id = ReadId(ops[0]);
        process.pending_reads.insert(id, ops);
        self.step(process, Input::ReadIndex { id });
    }

    /// Serves a read or the renewal of a lease from the state of this host.
    pub(crate) fn serve(&mut self, process: &Process, op: u64) {
        match self.clients.ops.get(&op).map(|op| &op.request) {
            Some(Request::Read(range)) => {
                let range = range.clone();
                self.read(process, op, &range);
            }
            Some(Request::Renew(lease)) => {
                let lease = LeaseId(*lease);
                self.renew(process, op, lease);
            }
            _ => {}
        }
    }

    /// Renews a lease on a host that is the leader, or was.
    fn renew(&mut self, process: &Process, op: u64, lease: LeaseId) {
        let now_ms = process.now_ms(self.now);
        let response = match process.data.lessor.lock().renew(lease, now_ms) {
            Ok(renewed) => Response::Renewed(renewed.ttl_secs),
            Err(RenewError::NotFound) => Response::Gone,
            Err(RenewError::Expired | RenewError::NotPrimary) => Response::Failed,
        };
        self.reply(op, response);
    }

    fn read(&mut self, process: &Process, op: u64, range: &RangeRequest) {
        let response = match state_machine::read::range(&process.data.mvcc, range, Wait::Yes) {
            Ok(response) => Response::Read(response),
            Err(mvcc::RangeError::Compacted) => Response::Compacted,
            Err(mvcc::RangeError::FutureRev) => {
                assert!(
                    range.serializable,
                    "a linearizable read does not have a revision that was acknowledged"
                );
                Response::Failed
            }
            Err(error) => {
                let lost_power = format!("{error:?}").contains("has lost power");
                let is_damaged = !self.damaged.is_empty() && process.data.store.has_known_damage();
                assert!(lost_power || is_damaged, "a read failed: {error:?}");
                Response::Failed
            }
        };
        self.reply(op, response);
    }

    /// Sends a response to the client.
    pub(crate) fn reply(&mut self, op: u64, response: Response) {
        if self.clients.waits(op) {
            let way = self.clients.rng.within(50, 1000);
            self.after(way, Event::Response(op, response));
        }
    }

    /// Checks a response that has arrived at its client.
    pub(crate) fn receive_response(&mut self, id: u64, response: Response) {
        let Some(op) = self.clients.ops.remove(&id) else {
            return;
        };
        match (&op.request, response) {
            (Request::Write(request), Response::Wrote { index, result, revision }) => {
                self.history.wrote(&self.model, op.began, id, index, result, revision);
                if let Some(grant) = request.lease_grant.as_ref().filter(|_| result == EntryResult::Done) {
                    let until = op.began_at + grant.ttl as u64 * 1_000_000;
                    self.clients.promises.lives(grant.id, until);
                }
                self.counts.written += 1;
                self.note("wrote", 0, [id, index, revision as u64]);
            }
            (Request::Read(range), Response::Read(response)) => {
                let revision = response.header.as_ref().map_or(0, |header| header.revision);
                self.note("read", 0, [id, revision as u64, u64::from(range.serializable)]);
                if range.serializable {
                    self.counts.read_locally += 1
                } else {
                    self.history.read(op.began, revision);
                    self.counts.read += 1;
                }
                let at = if range.revision > 0 { range.revision } else { revision };
                check_range(&self.model, &range.key, &range.range_end, at, &response);
            }
            (Request::Read(range), Response::Compacted) => {
                assert!(
                    range.revision > 0 && range.revision < self.model.compacted,
                    "revision {} is not compacted",
                    range.revision
                );
            }
            (Request::Renew(lease), Response::Renewed(ttl)) => {
                let until = op.began_at + ttl as u64 * 1_000_000;
                self.counts.renewed += 1;
                self.note("renewed", 0, [*lease as u64, until, 0]);
                self.clients.promises.lives(*lease, until);
                let end = self.model.end_of(*lease);
                assert!(
                    end.is_none_or(|end| end > op.began.index),
                    "lease {lease} is renewed after entry {end:?}, which ended it, was acknowledged"
                );
            }
            (Request::Renew(lease), Response::Gone) => {
                let is_gone = *lease == 0 || self.model.end_of(*lease).is_some();
                assert!(is_gone, "lease {lease} exists, but its client is told that it does not");
            }
            (_, Response::Failed) => self.counts.failed += 1,
            (_, response) => panic!("{response:?} is the response to another kind of request"),
        }
        self.next_request(&op);
    }

    /// A client stops waiting for a response. The request may still take effect.
    pub(crate) fn timeout(&mut self, id: u64) {
        if let Some(op) = self.clients.ops.remove(&id) {
            self.counts.timeouts += 1;
            self.next_request(&op);
        }
    }

    fn next_request(&mut self, op: &Op) {
        if let Some(client) = op.client {
            let think = self.clients.rng.below(2 * self.plan.think_us);
            self.after(think, Event::Client(client));
        }
    }

    // Watchers.

    /// Number of watchers that are connected to a host.
    pub(crate) fn watchers_of(&self, id: u64) -> u64 {
        let connections = self.clients.watchers.iter().filter_map(|it| it.connection.as_ref());
        connections.filter(|connection| connection.host == id).count() as u64
    }

    /// Lets a watcher read its events, or connect to a host if it has no connection.
    pub(crate) fn watcher(&mut self, at: usize) {
        let wait = self.clients.rng.within(1_000, 20_000);
        self.after(wait, Event::Watcher(at));
        match self.clients.watchers[at].connection.take() {
            Some(connection) => self.read_events(at, connection),
            None => self.connect(at),
        }
    }

    fn connect(&mut self, at: usize) {
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        let id = self.clients.rng.pick(&ids);
        let (now, watched) = (self.now, self.clients.watchers[at].watched.clone());
        let host = self.host(id);
        let Some(process) = host.process.as_mut().filter(|_| host.paused.is_none()) else {
            return;
        };
        let (outbox, frames) = process.opener.open();
        let stream = outbox.id();
        let now_ms = process.now_ms(now);
        process.hub.open(outbox, now_ms);
        let range = KeyRange::from_wire(watched.key.into(), watched.range_end.into());
        let create = Create {
            start_revision: watched.next.unwrap_or(0),
            prev_kv: watched.prev_kv,
            no_delete: watched.no_delete,
            progress_notify: true,
            ..Create::new(range)
        };
        process.hub.create(stream, create, process.data.mvcc.current());
        let process_number = process.number;
        self.clients.watchers[at].connection = Some(Connection { host: id, frames });
        self.note("watch created", id, [at as u64, watched.next.unwrap_or(0) as u64, 0]);
        self.after(0, Event::Task { host: id, process_number, source: 0, task: Task::Hub });
    }

    fn read_events(&mut self, at: usize, mut connection: Connection) {
        let host = self.host(connection.host);
        if host.paused.is_some() {
            self.clients.watchers[at].connection = Some(connection);
            return;
        }
        let process_number = host.process.as_ref().map_or(0, |process| process.number);
        let mut cx = Context::from_waker(Waker::noop());
        // Now and then it changes to another host, as a client does when its member is slow.
        let mut goes_on = !self.clients.rng.one_in(50);
        for _ in 0..self.clients.rng.within(1, 8) {
            match connection.frames.poll_next(&mut cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    let response = frame.into_response().expect("frames are responses");
                    let watched = &mut self.clients.watchers[at].watched;
                    if response.canceled {
                        goes_on = false;
                        watched.lost(&self.model, response.compact_revision);
                        break;
                    } else {
                        watched.take(&self.model, &response)
                    }
                }
                Poll::Ready(Some(Err(_)) | None) => goes_on = false,
                Poll::Pending => break,
            }
        }
        if goes_on {
            let host = connection.host;
            self.clients.watchers[at].connection = Some(connection);
            self.after(0, Event::Task { host, process_number, source: 0, task: Task::Hub });
        }
    }

    /// The first event that a watcher has not received yet.
    pub(crate) fn missing_event(&self) -> Option<i64> {
        let watchers = self.clients.watchers.iter();
        watchers.filter_map(|watcher| watcher.watched.behind(&self.model)).min()
    }

    /// Whether none of these requests waits for a response any more.
    pub(crate) fn all_answered(&self, ids: &[u64]) -> bool {
        !ids.iter().any(|id| self.clients.waits(*id))
    }
}

/// A write whose proposal has the ID of the request.
pub(crate) fn write(id: u64, request: InternalRaftRequest) -> Request {
    let header = Some(RequestHeader { id, ..Default::default() });
    Request::Write(InternalRaftRequest { header, ..request })
}
