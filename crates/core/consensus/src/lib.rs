//! Raft without I/O, over etcd's raftpb messages.
//!
//! Raft (Ongaro, "Consensus: bridging theory and practice") keeps a log the same on several machines: a
//! leader, elected for a term by a majority, orders the entries. An entry is *committed* when a majority has
//! it on disk, and every member applies committed entries to its state machine.
//!
//! This crate implements one member, without disk, network, clock or randomness. The caller, called the
//! driver, passes inputs as method calls on [`Consensus`]. [`Consensus::take_effects`] returns the resulting
//! actions as [`Effects`], which also specify their order.
//!
//! ```text
//!            tick  step  propose  read_index               persisted   applied
//!              │     │      │         │                        ▲          ▲
//!              ▼     ▼      ▼         ▼                        │          │
//!            ┌──────────────────────────┐  append ──► disk ────┤          │
//!            │        Consensus         │             └─► send_after      │
//!            │      (crate `raft`)      │  send ───► network              │
//!            └──────────────────────────┘  restore, committed ──► machine ┘
//! ```
//!
//! # Order of effects
//!
//! Disk, network and state machine work in parallel, with many rounds of effects in progress. Three rules
//! hold:
//!
//! * Messages that promise something (acknowledged entries, votes) are sent when the promise is on disk:
//!   [`Append::send_after`]. All others are sent at once: a leader sends entries while its own disk still
//!   writes them (thesis §10.2.1), and a follower forwards proposals and responds to heartbeats while its
//!   disk writes.
//! * Entries come out as [`Effects::committed`] only when they are committed *and* durable on this member,
//!   snapshots as [`Effects::restore`] only when they are durable. So a lone voter, whose own disk is the
//!   majority, acknowledges nothing that a crash could lose (etcd issue 14370).
//! * Appends become durable in the order of their numbers.
//!
//! # A driver
//!
//! ```
//! # use std::collections::VecDeque;
//! # use consensus::{Append, Config, ConfChange, Consensus, Restored, change_of};
//! # use proto::raftpb::{self, Entry, HardState};
//! # use prost::Message;
//! # let first = raftpb::ConfChange { node_id: 1, ..Default::default() }; // ConfChangeAddNode
//! # let entry = Entry { term: 1, index: 1, r#type: 1, data: Some(first.encode_to_vec().into()) };
//! # let hard_state = HardState { term: 1, vote: 0, commit: 1 };
//! # let restored = Restored { hard_state, entries: vec![entry], ..Restored::default() };
//! # let config = Config::new(types::MemberId(1), 10, 42);
//! # let (mut network, mut applied) = (Vec::new(), Vec::new());
//! # fn write(_: &Append) {}
//! fn drive(raft: &mut Consensus, network: &mut Vec<raftpb::Message>, applied: &mut Vec<Entry>) {
//!     let mut disk = VecDeque::new();
//!     while raft.has_effects() || !disk.is_empty() {
//!         let effects = raft.take_effects();
//!         network.extend(effects.send);
//!         disk.extend(effects.append);
//!         for entry in effects.committed {
//!             if let Some(Ok(change)) = change_of(&entry) {
//!                 raft.apply_conf_change(entry.index, &change).expect("it was checked when proposed");
//!             }
//!             raft.applied(entry.index);
//!             applied.push(entry);
//!         }
//!         if let Some(append) = disk.pop_front() {
//!             write(&append); // and sync it, if append.must_sync
//!             network.extend(append.send_after);
//!             raft.persisted(append.number);
//!         }
//!     }
//! }
//! let mut raft = Consensus::new(config, restored).expect("a new cluster of one");
//! drive(&mut raft, &mut network, &mut applied); // applies the entry that makes it a voter
//! raft.campaign();
//! drive(&mut raft, &mut network, &mut applied); // leads, and has committed its first entry
//! raft.propose(vec!["one".into(), "two".into()]).expect("it leads");
//! drive(&mut raft, &mut network, &mut applied);
//! assert_eq!(applied.last().and_then(|entry| entry.data.clone()), Some("two".into()));
//! ```
//!
//! A real driver has three loops. The raft loop owns the `Consensus`. The log loop writes and syncs all
//! queued appends at once, sends `send_after`, and reports `persisted` to the raft loop. The apply loop
//! applies entries, and reports `applied`.
//!
//! # The raft library
//!
//! Raft itself is implemented by crate `raft`, TiKV's raft-rs. It speaks the same protocol as etcd's Go
//! implementation, but with its own message types and some differences. None of its types appear in this
//! crate's interface. The modules hide the differences:
//!
//! * `convert`: converts messages from and to raftpb. The bytes of entries are shared, never copied.
//! * [`conf`](apply_conf_change): translates the types of configuration changes, which have different
//!   numbers.
//! * `reads`: gives every read-index request a unique ID. The ID includes the term, so a follower's request
//!   also confirms its leader.
//! * `validate`: rejects messages that no correct member sends, because raft-rs panics on some of them.
//! * `fingerprint`: detects a term that has had two leaders, which raft assumes to be impossible.
//! * `log`: keeps the log in memory, and limits the bytes that are read for sending.
//! * `served`: keeps the entries that a follower needs after its snapshot.
//! * `consensus`: draws election timeouts from the configured seed; decides which messages wait for which
//!   write; lets read-index requests wait for a new leader's first commit, where raft-rs drops them; starts
//!   no election while the disk is busy or a snapshot is not installed; lets a lone voter send messages only
//!   when its term is on disk; makes a removed leader step down.
//!
//! # Missing on purpose
//!
//! Priorities and group commit (etcd has neither), lease-based reads (they rely on clocks), witnesses. The
//! membership rules in crate `state_machine` decide *which* configuration changes are allowed.

mod conf;
mod config;
mod consensus;
mod convert;
mod effects;
mod fingerprint;
mod log;
mod reads;
mod restore;
mod rng;
mod served;
mod validate;

pub use conf::{ConfChange, ConfChangeError, apply as apply_conf_change, change_of};
pub use config::Config;
pub use consensus::{Batching, Consensus, FollowerProgress, ProposeError, Status};
pub use effects::{Append, Effects, Leadership, ReadState, Role};
pub use restore::{RESTORED_VOTE, RestoreError, Restored};
pub use validate::StepError;
