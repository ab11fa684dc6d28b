//! Fuzzing of one member with messages from all others that are nearly valid, with a wrong field now and
//! then. Such messages may stop the cluster or make the member apply nonsense, but must never end its
//! process.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use consensus::{Append, Config, Consensus, Restored, Role, apply_conf_change, change_of};
use proto::raftpb::{ConfState, Entry, Message, Snapshot, SnapshotMetadata};
use types::MemberId;

use crate::harness::{Rng, bootstrap_entry, conf_change};

struct Target {
    raft: Consensus,
    appends: VecDeque<Append>,
    work: VecDeque<(u64, Option<Entry>)>,
    conf: ConfState,
    /// IDs of read-index requests that it has sent, for use in responses.
    request_ids: Vec<Bytes>,
}

impl Target {
    fn new(voters: u64, seed: u64) -> Self {
        let restored = Restored {
            hard_state: proto::raftpb::HardState { term: 1, vote: 0, commit: voters },
            entries: (1..=voters).map(bootstrap_entry).collect(),
            ..Restored::default()
        };
        let raft = Consensus::new(Config::new(MemberId(1), 10, seed), restored).expect("a new cluster");
        Target {
            raft,
            appends: VecDeque::new(),
            work: VecDeque::new(),
            conf: ConfState::default(),
            request_ids: Vec::new(),
        }
    }

    fn take(&mut self) {
        while self.raft.has_effects() {
            let effects = self.raft.take_effects();
            self.raft.check();
            if let Some(snapshot) = effects.restore {
                let metadata = snapshot.metadata.expect("a snapshot has metadata");
                self.conf = metadata.conf_state.expect("and a configuration");
                self.work.push_back((metadata.index, None));
            }
            self.work.extend(effects.committed.into_iter().map(|entry| (entry.index, Some(entry))));
            self.appends.extend(effects.append);
            for message in effects.send {
                self.request_ids.extend(message.context);
                self.request_ids.extend(message.entries.into_iter().filter_map(|entry| entry.data));
            }
        }
    }

    fn run_random_event(&mut self, rng: &mut Rng) {
        match rng.below(8) {
            0 => self.raft.tick(),
            1 | 2 => self.take(),
            3 => {
                if let Some(append) = self.appends.pop_front() {
                    self.raft.persisted(append.number);
                }
            }
            4 => self.apply(),
            5 => {
                let _ = self.raft.propose(vec![Bytes::from_static(b"honest")]);
            }
            6 => {
                let kind = (rng.below(4) as i32).try_into().expect("a kind");
                let _ = self.raft.propose_conf_change(&conf_change(kind, 1 + rng.below(5) as u64, b""));
            }
            _ => match rng.below(6) {
                0 => self.raft.transfer_leader(MemberId(rng.below(6) as u64)),
                1 => self.raft.report_unreachable(MemberId(rng.below(6) as u64)),
                2 => self.raft.report_snapshot(MemberId(rng.below(6) as u64), rng.one_in(2)),
                3 => self.raft.campaign(),
                4 => {
                    self.raft.read_index(7);
                }
                _ => {
                    let status = self.raft.status();
                    let metadata = SnapshotMetadata {
                        index: status.applied,
                        term: status.leadership.term,
                        conf_state: Some(self.conf.clone()),
                    };
                    self.raft.compact(metadata, rng.below(5) as u64);
                }
            },
        }
        self.raft.check();
    }

    fn apply(&mut self) {
        let Some((index, entry)) = self.work.pop_front() else {
            return;
        };
        if let Some(Ok(change)) = entry.as_ref().and_then(change_of) {
            if let Ok(conf) = apply_conf_change(&self.conf, &change) {
                self.conf = conf;
            }
            let _ = self.raft.apply_conf_change(index, &change);
        }
        self.raft.applied(index);
    }
}

/// Returns `around` or a number near it, rarely an extreme one.
fn number_near(around: u64, rng: &mut Rng) -> u64 {
    match rng.below(60) {
        0 => rng.next(),
        1 => u64::MAX,
        2 | 3 => 0,
        4..=9 => around.wrapping_add(rng.below(8) as u64).saturating_sub(4),
        10..=19 => around.wrapping_add(rng.below(3) as u64).saturating_sub(1),
        _ => around,
    }
}

fn random_message(target: &Target, rng: &mut Rng) -> Message {
    let status = target.raft.status();
    let (term, last) = (status.leadership.term, status.last);
    let index = if rng.one_in(2) { last } else { status.committed };
    // Mostly the current term, because a higher one ends every leadership.
    let term = if rng.one_in(12) { number_near(term + 1, rng) } else { term };
    let index = number_near(index, rng);
    let kinds = [2, 3, 3, 3, 4, 4, 5, 6, 7, 8, 8, 9, 13, 14, 15, 16, 17, 18];
    let kind = if rng.one_in(30) { number_near(19, rng) as i32 } else { kinds[rng.below(kinds.len())] };
    let entry_term = number_near(term, rng).min(term);
    let entries = (0..rng.below(4) as u64).map(|at| Entry {
        term: entry_term,
        index: number_near(index.wrapping_add(1 + at), rng),
        r#type: if rng.one_in(4) { rng.below(4) as i32 } else { 0 },
        data: [None, Some(Bytes::from_static(b"\x08\x01")), bootstrap_entry(1 + at).data][rng.below(3)]
            .clone(),
    });
    let entries: Vec<_> = entries.collect();
    let ids = |rng: &mut Rng| (0..rng.below(4)).map(|_| number_near(2, rng)).collect();
    let metadata = SnapshotMetadata {
        index: number_near(index.wrapping_add(3), rng),
        term: number_near(term, rng),
        conf_state: Some(ConfState {
            voters: if rng.one_in(3) { ids(rng) } else { vec![1, 2, 3] },
            learners: if rng.one_in(3) { ids(rng) } else { Vec::new() },
            voters_outgoing: if rng.one_in(8) { ids(rng) } else { Vec::new() },
            learners_next: if rng.one_in(8) { ids(rng) } else { Vec::new() },
            auto_leave: rng.one_in(10),
        }),
    };
    let context = match target.request_ids.len() {
        0 => None,
        n => Some(target.request_ids[rng.below(n)].clone()),
    };
    Message {
        r#type: kind,
        to: if rng.one_in(30) { 9 } else { 1 },
        from: number_near(2 + rng.below(2) as u64, rng),
        term,
        log_term: number_near(entry_term, rng).min(number_near(entry_term, rng)),
        index,
        entries,
        commit: number_near(index, rng),
        vote: 0,
        snapshot: (kind == 7 && !rng.one_in(10)).then_some(Snapshot { data: None, metadata: Some(metadata) }),
        reject: rng.one_in(3),
        reject_hint: number_near(last, rng),
        context,
        responses: Vec::new(),
    }
}

#[test]
fn fuzzed_messages_never_end_the_process() {
    // Accepted messages by type, and those that were accepted by a leader.
    let mut taken = BTreeMap::<i32, u32>::new();
    let mut as_leader = 0;

    for seed in 0..60 {
        let mut rng = Rng(seed);
        let mut target = Target::new([1, 3][seed as usize % 2], seed);
        for _ in 0..3000 {
            let message = random_message(&target, &mut rng);
            let kind = message.r#type;
            let leads = target.raft.status().leadership.role == Role::Leader;
            if target.raft.step(message).is_ok() {
                *taken.entry(kind).or_default() += 1;
                as_leader += u32::from(leads);
            }
            target.raft.check();
            target.run_random_event(&mut rng);
        }
    }
    let between_members = (2..=18).filter(|kind| !(10..=12).contains(kind));
    for kind in between_members {
        assert!(taken.get(&kind).is_some_and(|times| *times > 50), "type {kind} was hardly tried");
    }
    assert!(as_leader > 300, "the target hardly ever led");
}
