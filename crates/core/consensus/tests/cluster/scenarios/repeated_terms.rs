//! Logs that a quorum of old copies has continued in a term that another leader had before.

use super::*;

const FOLLOWER: u64 = 1;
const LEADER: u64 = 2;

/// An encoded `ConfChange` that adds member 3.
const MEMBER_CHANGE: &str = "\x18\x03";

/// The terms and data of the entries from index 1.
type Entries = [(u64, &'static str)];

fn entry(index: u64, term: u64, data: &'static str) -> Entry {
    let kind = match data {
        MEMBER_CHANGE => EntryType::EntryConfChange,
        _ => EntryType::EntryNormal,
    };
    Entry { r#type: kind as i32, index, term, data: Some(data.into()) }
}

/// A member that has applied its whole log. The follower is a learner, so the leader needs no votes.
fn member(id: u64, log: &Entries) -> Consensus {
    let conf_state = ConfState { voters: vec![LEADER], learners: vec![FOLLOWER], ..ConfState::default() };
    member_of(conf_state, id, log)
}

fn member_of(conf_state: ConfState, id: u64, log: &Entries) -> Consensus {
    let restored = Restored {
        hard_state: HardState { term: 9, ..HardState::default() },
        entries: (1..).zip(log).map(|(index, (term, data))| entry(index, *term, data)).collect(),
        applied: log.len() as u64,
        conf_state,
        ..Restored::default()
    };
    Consensus::new(Config::new(MemberId(id), 10, 1), restored).expect("a log")
}

/// Persists what there is to persist, and returns the messages to send.
fn messages(raft: &mut Consensus) -> Vec<Message> {
    let mut messages = Vec::new();
    while raft.has_effects() {
        let effects = raft.take_effects();
        messages.extend(effects.send);
        if let Some(append) = effects.append {
            messages.extend(append.send_after);
            raft.persisted(append.number);
        }
    }
    messages
}

/// Lets a new leader replicate its log. `alter` changes its messages. Returns the follower's first refusal
/// and last index.
fn replicate(
    leaders: &Entries,
    followers: &Entries,
    alter: fn(&mut Message),
) -> (Result<(), StepError>, usize) {
    let (mut leader, mut follower) = (member(LEADER, leaders), member(FOLLOWER, followers));
    leader.campaign();
    let mut result = Ok(());
    for _ in 0..5 {
        for mut message in messages(&mut leader) {
            alter(&mut message);
            result = result.and(follower.step(message));
        }
        for response in messages(&mut follower) {
            leader.step(response).expect("a valid response");
        }
        leader.tick();
    }
    (result, follower.status().last as usize)
}

#[test]
fn log_with_the_same_terms_and_other_requests_is_not_continued() {
    let logs: [&Entries; 5] = [
        &[(2, "a"), (3, ""), (3, "b"), (4, "")],
        &[(2, "a"), (3, ""), (3, "x"), (4, "")],
        &[(2, "a"), (2, "x"), (3, ""), (4, "")],
        &[(2, "a"), (3, ""), (3, ""), (4, "")],
        &[(2, "a"), (3, ""), (3, MEMBER_CHANGE), (4, "")],
    ];
    for leaders in logs {
        for followers in logs.into_iter().filter(|other| *other != leaders) {
            for index in [3, 4] {
                let refused = (Err(StepError::RepeatedTerm { index }), index as usize);
                let result = replicate(leaders, &followers[..index as usize], |_| {});
                assert_eq!(result, refused, "{leaders:?} {followers:?}");
            }
        }
    }
}

#[test]
fn candidate_is_not_elected_by_a_member_whose_committed_entries_it_lacks() {
    let logs: [(&Entries, bool); 4] = [
        (&[(2, "a"), (3, "b"), (3, "c")], true),
        (&[(2, "a"), (3, "x"), (3, "c")], false),
        (&[(2, "a"), (4, "b")], false),
        (&[(4, "x")], false),
    ];
    for (log, is_elected) in logs {
        let conf_state = ConfState { voters: vec![FOLLOWER, LEADER], ..ConfState::default() };
        let mut candidate = member_of(conf_state.clone(), LEADER, log);
        let mut voter = member_of(conf_state, FOLLOWER, &[(2, "a"), (3, "b")]);
        candidate.campaign();
        for _ in 0..3 {
            for request in messages(&mut candidate) {
                voter.step(request).expect("a valid request");
            }
            for response in messages(&mut voter) {
                assert_eq!(candidate.step(response).is_ok(), is_elected, "{log:?}");
            }
        }
        assert_eq!(candidate.status().leadership.role == Role::Leader, is_elected, "{log:?}");
    }
}

#[test]
fn bootstrap_entries_of_bootstrap_members_may_differ() {
    let result = replicate(&[(1, "a"), (2, "")], &[(1, "x")], |_| {});
    assert_eq!(result, (Ok(()), 3));
}

#[test]
fn log_that_is_a_prefix_of_the_leaders_is_continued() {
    let log = [(2, "a"), (3, ""), (3, "b"), (4, ""), (4, "c")];
    for length in 0..=log.len() {
        assert_eq!(replicate(&log, &log[..length], |_| {}), (Ok(()), 6), "{length}");
    }
}

#[test]
fn leader_without_fingerprints_is_followed() {
    let log = [(2, "a"), (2, "b")];
    let alterations: [fn(&mut Message); 2] =
        [|message| message.context = None, |message| message.context = Some("of a later release".into())];
    for alter in alterations {
        assert_eq!(replicate(&log, &log[..1], alter), (Ok(()), 3));
    }
}

#[test]
fn sent_entry_with_the_same_term_and_other_data_is_refused_and_so_are_later_ones() {
    let mut follower = member(FOLLOWER, &[(2, "a"), (3, "x")]);
    let append = |index, log_term, term| Message {
        r#type: MessageType::MsgApp as i32,
        to: FOLLOWER,
        from: LEADER,
        term: 9,
        index,
        log_term,
        entries: vec![entry(index + 1, term, "b")],
        ..Message::default()
    };
    for message in [append(1, 2, 3), append(2, 3, 9)] {
        assert_eq!(follower.step(message), Err(StepError::RepeatedTerm { index: 2 }));
    }
}

#[test]
fn append_has_no_fingerprint_of_entries_that_have_replaced_its_own() {
    let mut leader = member(LEADER, &[(2, "a")]);
    leader.campaign();
    messages(&mut leader);
    let to_leader = |kind: MessageType, term| Message {
        r#type: kind as i32,
        to: LEADER,
        from: FOLLOWER,
        term,
        index: 2,
        ..Message::default()
    };
    leader.step(to_leader(MessageType::MsgAppResp, 10)).expect("valid");
    for request in ["b", "c"] {
        leader.propose(vec![request.into()]).expect("it leads");
    }
    let replacing =
        Message { log_term: 10, entries: vec![entry(3, 11, "x")], ..to_leader(MessageType::MsgApp, 11) };
    leader.step(replacing).expect("a new leader");
    let sent = messages(&mut leader);
    let follows_replaced = |it: &&Message| it.r#type() == MessageType::MsgApp && it.index == 3;
    assert_eq!(sent.iter().find(follows_replaced).expect("the append of c").context, None);
}
