//! The simulated cluster: hosts, network, clients, and one queue of all future events. Time jumps from one
//! event to the next.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use cluster_policy::replacement::Replacement;
use disk::Disk;
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, RequestHeader};
use raft_node::{Handover, Input, Payload, Proposal};
use sim_bucket::MemoryBucket;
use sim_disk::SimDisk;
use store::SyncError;
use write_order::LogWrite;

use crate::Mutant;
use crate::check::history::History;
use crate::check::log::{LogCheck, Mirror, Written};
use crate::check::model::Model;
use crate::check::storage::check_index;
use crate::clients::{Clients, Response};
use crate::counts::Counts;
use crate::faults::End;
use crate::network::Network;
use crate::plan::{Fault, Plan};
use crate::process::{Process, ProcessError, Start, Work, description, failed, unless_retried};
use crate::rng::Rng;
use crate::trace::{Note, Trace};
use crate::transfer::{self, Arrival};

mod drivers;
mod events;
mod loops;
mod maintenance;
mod messages;

use events::Due;
pub(crate) use events::{Event, Task};

/// Leases revoked in one tick, at most.
const EXPIRED_MAX: usize = 16;

/// Tasks arrive at a process on numbered channels, and each channel keeps its order. The messages of a member
/// come on the channel with its ID, its heartbeats on `HEARTBEATS` plus its ID, and a client's request on
/// `CLIENTS` plus the ID of the request.
const HEARTBEATS: u64 = 100;
pub(crate) const CLIENTS: u64 = 1000;

/// A machine with its disk, and the member's process while that runs.
pub(crate) struct Host {
    pub disk: SimDisk,
    pub process: Option<Box<Process>>,
    /// Number of processes started so far.
    pub process_count: u64,
    /// The durable part of the log.
    pub synced: Mirror,
    /// Appends that were written to the disk but are not durable yet.
    pub unsynced: Vec<Written>,
    /// While the process is paused: the tasks that have arrived, with their channels.
    pub paused: Option<Vec<(u64, Task)>>,
    /// The disk is slow until this time.
    pub slow_until: u64,
    /// The time that each write of the log takes longer, because of an impairment.
    pub disk_delay_us: u64,
    /// This percentage of the writes of the log takes this many microseconds longer still.
    pub disk_noise: Option<(u64, u64)>,
    /// While the process is starved: the percentage of the time in which it runs.
    pub runs_percent: Option<u64>,
    /// Whether it is one of the first members of the cluster.
    pub is_first: bool,
    /// Whether the disk is lost. Its member never starts again.
    pub is_lost: bool,
    /// The real context of the last heartbeats, for the mutant that always sends the same one.
    context: Option<bytes::Bytes>,
}

pub(crate) struct Cluster {
    /// The parameters that the seed has determined.
    pub plan: Plan,
    /// The source of all random decisions during the run.
    pub rng: Rng,
    /// The current time in microseconds.
    pub now: u64,
    pub hosts: BTreeMap<u64, Host>,
    pub network: Network,
    pub bucket: Arc<MemoryBucket>,
    pub clients: Clients,
    /// Whether this is a phase with faults.
    pub has_faults: bool,
    /// Whether clients send requests.
    pub has_load: bool,
    pub log: LogCheck,
    pub model: Model,
    pub history: History,
    pub trace: Trace,
    pub counts: Counts,
    /// The decisions of leaders to hand over, in order.
    pub handovers: Vec<Handover>,
    /// Writes that were reported as lost with their leader, and were not committed by then.
    pub lost_writes: BTreeSet<u64>,
    /// Members whose removal was requested.
    pub leaving: BTreeSet<u64>,
    /// Members that were or will be promoted, because that was requested.
    pub promoted: BTreeSet<u64>,
    /// The hosts on whose disks bits have flipped. They are a minority.
    pub damaged: BTreeSet<u64>,
    /// The replacement of a member whose disk is lost.
    pub replacement: Option<Replacement>,
    /// The bug that was added on purpose.
    pub mutant: Option<Mutant>,
    due: BinaryHeap<Reverse<Due>>,
    order: u64,
    first: Vec<state_machine::Member>,
}

impl Cluster {
    /// The cluster of a seed, not yet started.
    pub(crate) fn new(seed: u64, mutant: Option<Mutant>, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::new(&mut rng.fork());
        Self::with_plan(plan, rng, mutant, trace)
    }

    pub(crate) fn with_plan(plan: Plan, mut rng: Rng, mutant: Option<Mutant>, trace: Trace) -> Self {
        let clients = Clients::new(&plan, &mut rng);
        let bootstrap_member =
            |id| state_machine::Member { name: "m".repeat(plan.name_bytes), ..description(id) };
        Cluster {
            first: (1..=plan.members).map(bootstrap_member).collect(),
            log: LogCheck::new(plan.members),
            plan,
            rng,
            now: 0,
            hosts: BTreeMap::new(),
            network: Network::default(),
            bucket: Arc::default(),
            clients,
            has_faults: false,
            has_load: false,
            model: Model::default(),
            history: History::default(),
            trace,
            counts: Counts::default(),
            handovers: Vec::new(),
            lost_writes: BTreeSet::new(),
            leaving: BTreeSet::new(),
            promoted: BTreeSet::new(),
            damaged: BTreeSet::new(),
            replacement: None,
            mutant,
            due: BinaryHeap::new(),
            order: 0,
        }
    }

    pub(crate) fn note(&mut self, what: &'static str, at_member: u64, details: [u64; 3]) {
        self.trace.note(Note { at: self.now, what, at_member, details });
    }

    /// Schedules an event.
    pub(crate) fn after(&mut self, us: u64, event: Event) {
        self.order += 1;
        self.due.push(Reverse(Due { at: self.now + us, order: self.order, event }));
    }

    /// Schedules a task for one process of a host.
    pub(crate) fn task(&mut self, us: u64, host: u64, process_number: u64, task: Task) {
        let source = 0;
        self.after(us, Event::Task { host, process_number, source, task });
    }

    /// Handles all events up to a time.
    pub(crate) fn run_until(&mut self, end: u64) {
        while self.due.peek().is_some_and(|due| due.0.at <= end) {
            let Some(Reverse(due)) = self.due.pop() else { break };
            self.now = due.at;
            self.counts.events += 1;
            match due.event {
                Event::Task { host, process_number, source, task } => {
                    self.dispatch(host, process_number, source, task)
                }
                Event::Client(client) => self.client(client),
                Event::Timeout(op) => self.timeout(op),
                Event::Response(op, response) => self.receive_response(op, response),
                Event::Watcher(watcher) => self.watcher(watcher),
                Event::Fault => self.fault(),
                Event::End(end) => self.end(end),
            }
        }
        self.now = end;
    }

    // Hosts.

    /// Adds a machine with an empty disk, and starts its process.
    pub(crate) fn add_host(&mut self, id: u64, is_first: bool) {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).expect("a new disk works");
        disk.sync_all();
        let host = Host {
            disk,
            process: None,
            process_count: 0,
            synced: Mirror::default(),
            unsynced: Vec::new(),
            paused: None,
            slow_until: 0,
            disk_delay_us: 0,
            disk_noise: None,
            runs_percent: None,
            is_first,
            is_lost: false,
            context: None,
        };
        self.hosts.insert(id, host);
        self.start(id);
    }

    /// Panics if the host does not exist.
    pub(crate) fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.get_mut(&id).expect("a host")
    }

    /// Starts a host's process, unless it runs.
    pub(crate) fn start(&mut self, id: u64) {
        let (seed, archive) = (self.rng.number(), self.archive());
        // For this process, any disk is too full for optional work.
        let lacks_room = self.plan.faults.contains(&Fault::FullDisk) && self.rng.one_in(2);
        let host = self.hosts.get_mut(&id).expect("a host");
        if host.process.is_some() || host.is_lost {
            return;
        }
        host.process_count += 1;
        let process_number = host.process_count;
        let start = Start {
            plan: &self.plan,
            archive,
            id,
            first: if host.is_first { &self.first } else { &[] },
            number: process_number,
            seed,
            disk_reserve: if lacks_room { u64::MAX } else { self.plan.store.disk_reserve },
            now_us: self.now,
        };
        let opened = match Process::open(&host.disk, &start) {
            Ok(opened) => opened,
            Err(error) => return self.process_failed(id, error),
        };
        opened.found.check_recovered(&host.synced, &host.unsynced, self.plan.members);
        check_index(&self.model, id, &opened.process.data);
        self.log.started(id, opened.found.hard_state.term);
        host.synced = opened.found;
        host.unsynced.clear();
        host.context = None;
        host.process = Some(Box::new(opened.process));
        self.note("starts", id, [process_number, 0, 0]);
        let tick = self.rng.below(self.plan.tick_ms * 1000);
        self.task(tick, id, process_number, Task::Tick);
        self.task(10_000, id, process_number, Task::Chore);
        self.with(id, |_, _| Ok(()));
    }

    /// Ends a host's process at once.
    pub(crate) fn kill(&mut self, id: u64) {
        let host = self.host(id);
        let backlog = host.paused.take();
        host.process = None;
        for (_, task) in backlog.into_iter().flatten() {
            self.undeliverable(id, task);
        }
    }

    /// Handles a process that has ended by itself: its machine lost power during a disk operation, or the
    /// disk is full, damaged, or has failed a sync.
    fn process_failed(&mut self, id: u64, error: ProcessError) {
        self.kill(id);
        if self.host(id).disk.crashed() {
            self.note("power fails during an operation", id, [0; 3]);
            self.lose_power(id);
        } else if error.is_full() {
            self.note("stops because the disk is full", id, [0; 3]);
            self.counts.full_disks += 1;
        } else if error.is_failed_sync() {
            self.note("stops because a sync has failed", id, [0; 3]);
            self.counts.failed_syncs += 1;
            if self.rng.one_in(3) {
                let cached = self.survivors();
                self.host(id).disk.evict_cache(cached);
            }
        } else if matches!(error, ProcessError::DamagedTransfer(_)) && self.damaged.contains(&id) {
            self.note("stops because a received state is damaged", id, [0; 3]);
        } else if matches!(error, ProcessError::UnusableStore(_)) && self.damaged.contains(&id) {
            if let Err(error) = self.refetch_store(id) {
                return self.process_failed(id, error);
            }
        } else {
            panic!("{id} cannot continue: {error:?}");
        }
        let down = self.rng.within(1_000, 300_000);
        self.after(down, Event::End(End::Restart(id)));
    }

    /// Lets the process of a host do something, and carries out the effects.
    fn with(&mut self, id: u64, act: impl FnOnce(&mut Self, &mut Process) -> Result<(), ProcessError>) {
        let Some(mut process) = self.host(id).process.take() else {
            return;
        };
        match act(self, &mut process).and_then(|()| self.round(id, &mut process)) {
            Ok(()) => self.host(id).process = Some(process),
            Err(error) => {
                drop(process);
                self.process_failed(id, error);
            }
        }
    }

    fn dispatch(&mut self, id: u64, process_number: u64, source: u64, task: Task) {
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        let alive = host.process.as_ref().map(|process| process.number);
        if alive.is_none() || process_number != 0 && alive != Some(process_number) {
            return self.undeliverable(id, task);
        }
        if host.disk.crashed() {
            self.undeliverable(id, task);
            return self.process_failed(id, ProcessError::Other("its power is gone".to_owned()));
        }
        if let Some(backlog) = &mut host.paused {
            if !matches!(task, Task::Tick) || !backlog.iter().any(|(_, it)| matches!(it, Task::Tick)) {
                backlog.push((source, task));
            }
            return;
        }
        self.perform(id, task);
    }

    /// Continues a paused process. The tasks that have arrived meanwhile are all available at once. Each
    /// channel stays in order, but the order between channels is random, however many tasks a channel has.
    pub(crate) fn resume(&mut self, id: u64) {
        let Some(backlog) = self.host(id).paused.take() else {
            return;
        };
        self.note("resumes", id, [backlog.len() as u64, 0, 0]);
        let mut ways: BTreeMap<u64, VecDeque<Task>> = BTreeMap::new();
        for (source, task) in backlog {
            ways.entry(source).or_default().push_back(task);
        }
        while !ways.is_empty() {
            let sources: Vec<u64> = ways.keys().copied().collect();
            let source = self.rng.pick(&sources);
            match ways.get_mut(&source).and_then(VecDeque::pop_front) {
                Some(task) => self.task(0, id, 0, task),
                None => drop(ways.remove(&source)),
            }
        }
    }

    // The loops of a process.

    fn perform(&mut self, id: u64, task: Task) {
        match task {
            Task::Tick => self.with(id, |world, process| world.tick(id, process)),
            Task::Written => self.with(id, |world, process| world.written(id, process)),
            Task::Apply => self.apply(id),
            Task::Sync => self.with(id, |world, process| match process.data.store.sync_step() {
                Err(SyncError::NoSpace(_)) => {
                    world.task(20_000, id, process.number, Task::Sync);
                    Ok(())
                }
                synced => {
                    process.is_dirty = false;
                    synced.map_err(failed("syncing the store"))
                }
            }),
            Task::Chore => self.with(id, |world, process| world.chore(id, process)),
            Task::Hub => self.with(id, |world, process| world.turn_hub(id, process)),
            Task::Message(message) => self.deliver(id, message),
            Task::Image(message, image) => self.with(id, |world, process| {
                match transfer::receive(&process.installer, &image, &message, &process.data.store) {
                    Ok(Arrival::Database) => {}
                    Ok(Arrival::Changes) => world.counts.sent_changes += 1,
                    broken => {
                        world.counts.interrupted += 1;
                        world.snapshot_sent(message.from, id, false);
                        return unless_retried(broken.map(drop));
                    }
                }
                let index = transfer::metadata(&image.snapshot).index;
                world.note("receives a state", id, [message.from, index, 0]);
                world.snapshot_sent(message.from, id, true);
                world.step(process, Input::Message(message));
                Ok(())
            }),
            Task::Input(input) => self.with(id, |world, process| {
                world.step(process, input);
                Ok(())
            }),
            Task::Request(op) => self.with(id, |world, process| {
                world.request(id, process, op);
                Ok(())
            }),
            Task::SendRenewals => self.with(id, |world, process| {
                world.send_renewals(id, process);
                Ok(())
            }),
            Task::Renewals(ops) => self.with(id, |world, process| {
                world.ask_index(process, ops);
                Ok(())
            }),
        }
    }

    /// Passes an input to the raft node.
    pub(crate) fn step(&self, process: &mut Process, input: Input) {
        process.node.step(process.now_ms(self.now), input);
    }

    fn tick(&mut self, id: u64, process: &mut Process) -> Result<(), ProcessError> {
        self.task(self.plan.tick_ms * 1000, id, process.number, Task::Tick);
        self.step(process, Input::Tick);
        let now_ms = process.now_ms(self.now);
        process.hub.tick(now_ms);
        let expired = process.data.lessor.lock().expired(now_ms, EXPIRED_MAX);
        for lease in expired {
            self.note("lease expired", id, [lease.0 as u64, 0, 0]);
            let request_id = self.clients.new_request();
            self.clients.promises.expires(request_id, lease.0);
            let request = InternalRaftRequest {
                header: Some(RequestHeader { id: request_id, ..Default::default() }),
                lease_revoke: Some(LeaseRevokeRequest { id: lease.0 }),
                ..Default::default()
            };
            self.propose(process, &request, true);
        }
        if process.status.role == consensus::Role::Leader && self.rng.one_in(4) {
            self.look_after_cluster(id, process);
        }
        Ok(())
    }

    /// Proposes a request whose header has its ID.
    pub(crate) fn propose(&self, process: &mut Process, request: &InternalRaftRequest, urgent: bool) {
        let proposal = Proposal {
            began_ms: process.now_ms(self.now),
            id: request.header.as_ref().map_or(0, |header| header.id),
            payload: Payload::Request(request.encode_to_vec().into()),
            urgent,
            only_in: urgent.then(|| process.node.status().term),
        };
        self.step(process, Input::Propose(vec![proposal]));
    }

    /// Carries out the effects of the raft node until there are none.
    fn round(&mut self, id: u64, process: &mut Process) -> Result<(), ProcessError> {
        while process.node.has_effects() {
            let effects = process.node.take_effects();
            process.rounds += 1;
            if process.rounds.is_multiple_of(self.plan.rounds_per_check) {
                process.node.check();
            }
            let mut early = Vec::new();
            if let Some(append) = &effects.append {
                let written = Written::from(append);
                process.log.write(&written);
                let leads = effects.status.role == consensus::Role::Leader;
                self.log.append(id, leads, &process.log, &written);
                let changes = append.entries.iter().filter(|_| self.mutant == Some(Mutant::EarlyConfChange));
                early.extend(
                    changes.filter_map(|entry| Some((entry.index, consensus::change_of(entry)?.ok()?))),
                );
            }
            let (before, now) = (process.status, effects.status);
            self.log.status(id, &before, &now, &process.log);
            if (before.term, before.role, before.leader) != (now.term, now.role, now.leader) {
                let leader = now.leader.map_or(0, |leader| leader.0);
                self.note("term, role, leader", id, [now.term, now.role as u64, leader]);
                process.hub.set_term(now.term);
            }
            process.status = now;
            for entry in &effects.committed {
                let holds = |voter: u64| {
                    self.hosts.get(&voter).is_some_and(|host| host.synced.holds(entry.index, entry.term))
                };
                if self.log.commit(id, now.term, entry, holds)
                    && let Some(request) = self.model.apply(entry)
                {
                    self.clients.promises.ends(request, self.now);
                }
            }
            if let Some(append) = effects.append {
                process.writes.push_back(LogWrite::Append(append));
            }
            for (from, error) in effects.ignored {
                assert!(!error.is_divergence(), "{id} refuses a message of {from}: {error}");
            }
            effects.send.into_iter().for_each(|message| self.send(message));
            for message in effects.send_snapshots {
                self.send_snapshot(id, process, message)?;
            }
            process.work.extend(effects.restore.map(Work::Install));
            process.work.extend(effects.committed.into_iter().map(Work::Apply));
            for (id, outcome) in effects.reads {
                let ops = process.pending_reads.remove(&id).unwrap_or_default();
                if ops.len() > 1 {
                    self.counts.shared_confirmations += u64::from(outcome.is_ok());
                    self.counts.failed_batches += u64::from(outcome.is_err());
                }
                for op in ops {
                    match outcome {
                        Ok(_) => self.serve(process, op),
                        Err(_) => self.reply(op, Response::Failed),
                    }
                }
            }
            for (request, _) in effects.refused {
                self.history.refused(request);
                if process.pending.remove(&request).is_some() {
                    self.reply(request, Response::Failed);
                }
            }
            if let Some(lost) = effects.lost {
                let pending = process.pending.iter();
                let lost = pending.filter(|(request, began_ms)| lost.contains(**request, **began_ms));
                for request in lost.map(|(request, _)| *request).collect::<Vec<_>>() {
                    process.pending.remove(&request);
                    self.counts.lost_writes += 1;
                    if !self.model.requests.contains_key(&request) {
                        self.lost_writes.insert(request);
                    }
                    self.reply(request, Response::Failed);
                }
            }
            if let Some(handover) = effects.handover {
                let (local_ms, successor_ms) = match handover.symptom {
                    raft_node::Symptom::Outage => (0, 0),
                    raft_node::Symptom::Slow { local_ms, successor_ms } => (local_ms, successor_ms),
                };
                self.note("hands over", id, [handover.to.0, local_ms, successor_ms]);
                self.handovers.push(handover);
                self.counts.handovers += 1;
                self.counts.stepped_down += u64::from(handover.steps_down);
            }
            let now_ms = process.now_ms(self.now);
            match effects.lessor {
                Some(raft_node::Lessor::Promote) => {
                    process.data.lessor.lock().promote(now_ms, 10 * self.plan.tick_ms);
                }
                Some(raft_node::Lessor::Demote) => process.data.lessor.lock().demote(),
                None => {}
            }
            if !early.is_empty() {
                let input = Input::Applied { index: process.data.applied, conf_changes: early };
                self.step(process, input);
            }
            self.start_loops(id, process);
        }
        self.start_loops(id, process);
        self.check_conf(id, process);
        Ok(())
    }

    /// Checks that the node has the configuration of its last applied entry, because a change takes effect
    /// exactly when its entry is applied.
    fn check_conf(&self, id: u64, process: &Process) {
        let applied = process.node.status().applied;
        if applied >= process.log.snapshot.0 && applied > 0 {
            assert_eq!(
                process.node.conf_state(),
                self.log.conf_at(applied),
                "the configuration of {id}, which has applied {applied}"
            );
        }
    }
}
