//! The raft loop: owns the raft node.
//!
//! It works in rounds. A round passes all queued commands to the raft node and carries out the effects:
//! appends go to the log loop, committed entries to the apply loop, and read indexes to the handlers that
//! wait for them. A round never touches a disk.
//!
//! A round is short, and the thread that has something for raft is awake anyway. So instead of waking a raft
//! thread, **the thread that adds a command runs the round**. If another thread is already running a round,
//! that thread runs one more. For a single put, the connection's thread proposes it, and the log thread runs
//! the round that commits it after the sync.
//!
//! While an append is being synced, proposals stay in the queue. The round after the sync takes all of them
//! as one append, which is a group commit. Under load, they wait a little longer: see module `group_commit`.
//! The clock thread runs a round at each tick, and when another thread requests one
//! ([`RaftLoop::send_via_clock`]).

mod apply_queue;
mod clock;
mod command;
mod contradictions;
mod driver;
mod group_commit;
mod leader_log;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::clock::next_wake_up;
use self::group_commit::GroupCommit;
use crate::loops::apply::ApplyLoop;
use crate::loops::work::Committed;
use crate::queue::{Queue, Refused};

pub(crate) use raft_node::Input;

pub(crate) use self::command::Command;
pub(crate) use self::driver::{Driver, Outputs};

/// At most this many commands from handlers and other members are queued. Further ones are refused.
const COMMANDS_MAX: usize = 16_384;

/// The queue of commands, and the raft node behind a lock, so that any thread can run a round.
pub(crate) struct RaftLoop {
    queue: Queue<Command>,
    driver: Mutex<Driver>,
    /// Whether an append is being synced, in which case proposals stay in the queue. A round stores this flag
    /// before its last check of the queue, and [`submit`](Self::submit) reads the flag after adding a
    /// command. So if `submit` reads an outdated `true`, the round still finds the command.
    is_syncing: AtomicBool,
    group_commit: Mutex<GroupCommit>,
    committed: Arc<Queue<Committed>>,
    /// The loop that takes `committed`. The reference is weak, because that loop owns this one.
    apply: OnceLock<Weak<ApplyLoop>>,
    /// Requests for a round on the clock thread. Closing this queue ends the thread.
    clock: Queue<()>,
    tick: Duration,
}

impl RaftLoop {
    /// `committed` is the queue into which the driver puts the entries to apply.
    pub(crate) fn new(driver: Driver, committed: Arc<Queue<Committed>>, tick: Duration) -> Self {
        RaftLoop {
            queue: Queue::new(COMMANDS_MAX),
            driver: Mutex::new(driver),
            is_syncing: AtomicBool::new(false),
            group_commit: Mutex::default(),
            committed,
            apply: OnceLock::new(),
            clock: Queue::new(1),
            tick,
        }
    }

    /// Lets the threads that run rounds apply a lone put themselves.
    pub(crate) fn set_apply_loop(&self, apply: &Arc<ApplyLoop>) {
        self.apply.get_or_init(|| Arc::downgrade(apply));
    }

    /// Adds a command from a handler or another member, and runs a round. Refuses it if the queue is full.
    pub(crate) fn submit(&self, command: Command) -> Result<(), Refused> {
        let is_own_proposal = matches!(command, Command::Propose(_));
        let waits_for_others = match command.proposals() {
            0 => self.queue.try_push(command).map(|()| false)?,
            proposals => {
                // Queue and count the command under one lock, so that the round that takes a group's last
                // command also sees that the group is complete.
                let mut group_commit = self.group_commit.lock();
                self.queue.try_push(command)?;
                group_commit.add(proposals)
            }
        };

        // A command that stays in the queue is taken by the round that ends the gathering or the sync.
        let stays_queued = waits_for_others || (is_own_proposal && self.is_syncing.load(SeqCst));
        if !stays_queued {
            self.run_rounds_and_apply();
        }
        Ok(())
    }

    /// Adds a command from another loop, and runs a round.
    pub(crate) fn send(&self, command: Command) {
        self.queue.push_unbounded(command);
        self.run_rounds_and_apply();
    }

    /// Queues an item for the apply loop, behind the entries that are committed so far.
    pub(crate) fn pass_to_apply_loop(&self, item: Committed) {
        self.committed.push_unbounded(item);
    }

    /// Adds a command that can wait for the next round.
    pub(crate) fn send_later(&self, command: Command) {
        self.queue.push_unbounded_no_wake(command);
    }

    /// Adds a command, and has the clock thread run a round soon. The apply loop must use this instead of
    /// `send`: if it ran a round while the queue of committed entries is full, it would wait for itself
    /// forever.
    pub(crate) fn send_via_clock(&self, command: Command) {
        self.queue.push_unbounded_no_wake(command);
        // If `clock` is full, a round has already been requested.
        let _ = self.clock.try_push(());
    }

    /// Reports that all appends up to `number` are durable, and runs a round. The calling log loop must then
    /// call [`ApplyLoop::apply_if_short`] to apply the entries that the
    /// round committed.
    pub(crate) fn persisted(&self, number: u64, has_entries: bool) {
        if has_entries {
            self.group_commit.lock().synced(Instant::now());
        }
        self.queue.push_unbounded_no_wake(Input::Persisted(number).into());
        self.run_rounds();
    }

    /// Runs a round if the deadline of the group commit has passed. Otherwise returns that deadline, if there
    /// is one. The log loop calls this before each wait.
    pub(crate) fn release_gathered(&self) -> Option<Instant> {
        let deadline = self.group_commit.lock().deadline()?;
        if Instant::now() < deadline {
            return Some(deadline);
        }
        self.send(Command::GatheringEnded);
        None
    }

    /// Runs the clock thread, which does a round at each tick until the loop is closed.
    pub(crate) fn run_clock(&self) {
        let mut next = Instant::now() + self.tick;
        while self.clock.drain(&mut Vec::new(), Some(next)) {
            self.run_rounds_and_apply();
            next = next_wake_up(next, Instant::now(), self.tick);
        }
    }

    /// Refuses new commands, and stops the raft node. Requests that are pending or queued fail.
    pub(crate) fn close(&self) {
        self.queue.close();
        self.clock.close();
        self.send(Input::Stop.into());
    }

    fn run_rounds_and_apply(&self) {
        if self.run_rounds() {
            match self.apply.get().and_then(Weak::upgrade) {
                Some(apply) => apply.apply_if_lone_put(),
                None => self.committed.wake(),
            }
        }
    }

    /// Runs rounds until the queue is empty, unless another thread does so already. Returns whether there is
    /// something to apply.
    fn run_rounds(&self) -> bool {
        let mut has_entries_to_apply = false;
        loop {
            let Some(mut driver) = self.driver.try_lock() else {
                return has_entries_to_apply;
            };
            match tasks::guarded(|| driver.run_round(&self.queue, &self.group_commit)) {
                Some(has_committed) => has_entries_to_apply |= has_committed,
                // An embedded member has had a panic, and is stopping.
                None => return false,
            }
            self.is_syncing.store(driver.is_syncing(), SeqCst);
            drop(driver);

            // Check the queue after unlocking. A thread that added a command during the round did not get the
            // lock, and relies on this one.
            if self.queue.is_empty() {
                return has_entries_to_apply;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use initial_cluster::Bootstrap;
    use metrics::Metrics;
    use settings::Config;
    use tokio::runtime::Handle;
    use tokio::sync::oneshot;
    use types::{ErrorKind, MemberId};

    use super::*;
    use crate::{StartOptions, start};

    #[tokio::test]
    async fn raft_loop_stops_the_node_although_commands_are_queued() {
        let dir = std::env::temp_dir().join(format!("replica-close-{}", std::process::id()));
        let config = Config { data_dir: dir.clone(), fsync: false, ..Config::default() };
        let token = &config.initial_cluster_token;
        let options = StartOptions {
            metrics: Arc::new(Metrics::new(&config)),
            runtimes: 1,
            peer_runtime: Handle::current(),
            client: peer::Client::new(None, Duration::from_secs(1)),
            tls: None,
            tokens: None,
            bootstrap: Some(Bootstrap::of_new_cluster(&config.name, &config.initial_cluster, token)),
        };
        let running = start(Arc::new(config), options).unwrap();
        let raft = running.replica.raft.clone();
        raft.send_later(Input::Unreachable(MemberId(1)).into());
        raft.close();
        let (reply, mut index) = oneshot::channel();
        raft.send(Command::ReadIndex { waits_for_apply: true, reply });
        // Another thread may be running the round that takes the command.
        while !raft.queue.is_empty() {
            raft.run_rounds();
        }
        drop(raft.driver.lock());
        assert_eq!(index.try_recv(), Ok(Err(ErrorKind::Stopped)));
        running.stop();
        std::fs::remove_dir_all(dir).unwrap();
    }
}
