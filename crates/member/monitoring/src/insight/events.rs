//! Cluster events as this member has seen them: elections, lost connections, membership changes, alarms and
//! compactions. Events are derived by comparing successive observations, and are kept in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use cluster_policy::replacement::Stamp;
use serde::Serialize;
use types::{MemberId, Term};

use super::Insight;

/// Maximum number of events that are kept, not counting compactions. The oldest are dropped first.
const EVENTS_MAX: usize = 200;
/// Compactions are routine, so they have their own limit and displace no other event.
const COMPACTIONS_MAX: usize = 24;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Event {
    /// Seconds since 1970.
    time: u64,
    #[serde(flatten)]
    kind: Kind,
    /// The name of the member that the event concerns, or its ID if it has no name yet.
    member: String,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Kind {
    /// This member has become ready. No earlier events are known.
    Started,
    Elected {
        term: Term,
    },
    LeaderLost,
    Down,
    Back {
        down_secs: u64,
    },
    /// The reporting member has connected to the event's member for the first time.
    Connected,
    Added,
    Replaced,
    Promoted,
    Removed,
    AlarmRaised {
        alarm: &'static str,
    },
    AlarmCleared {
        alarm: &'static str,
    },
    Compacted {
        revision: i64,
    },
}

#[derive(Clone, Debug, Default)]
struct Observation {
    own_id: MemberId,
    leader: Option<(MemberId, Term)>,
    members: BTreeMap<MemberId, ObservedMember>,
    alarms: BTreeSet<(MemberId, &'static str)>,
    compact_revision: i64,
}

#[derive(Clone, Debug, Default)]
struct ObservedMember {
    name: String,
    is_learner: bool,
    is_replacement: bool,
    /// `None` if there is no connection to the member, or if it is the observing member itself.
    connected_since: Option<Instant>,
}

#[derive(Clone, Default)]
pub(crate) struct Events {
    last: Option<Observation>,
    down_since: BTreeMap<MemberId, u64>,
    /// Ordered from oldest to newest.
    events: VecDeque<Event>,
}

/// Observes the cluster once more, and returns all recorded events.
pub(crate) fn current_events(insight: &Insight) -> Events {
    observe(insight);
    insight.events.lock().clone()
}

pub(crate) fn observe(insight: &Insight) {
    // Take the lock before observing, so that observations are added in the order in which they were made.
    let mut events = insight.events.lock();
    // Don't observe until startup is complete. Log entries that are replayed at startup are not new events.
    if events.last.is_none() && insight.waiting.reason().is_some() {
        return;
    }
    let (raft, replicated) = (insight.replica.status.raft(), insight.replica.status.replicated());
    let members = replicated.members.iter().map(|member| {
        let id = MemberId(member.id);
        let observed = ObservedMember {
            name: member.name.clone(),
            is_learner: member.is_learner,
            is_replacement: replicated.membership.get(id).and_then(Stamp::of).is_some(),
            connected_since: insight.replica.peers.active_since(id),
        };
        (id, observed)
    });
    let alarms =
        replicated.alarms.iter().map(|alarm| (MemberId(alarm.member_id), alarm.alarm().as_str_name()));
    let observation = Observation {
        own_id: insight.replica.id,
        leader: raft.leader.map(|leader| (leader, raft.term)),
        members: members.collect(),
        alarms: alarms.collect(),
        compact_revision: insight.replica.mvcc.compacted(),
    };
    events.add(tasks::unix_time().as_secs(), observation);
}

impl Events {
    pub(crate) fn list(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }

    pub(crate) fn down_since(&self, id: MemberId) -> Option<u64> {
        self.down_since.get(&id).copied()
    }

    fn add(&mut self, time: u64, now: Observation) {
        let before = self.last.take();
        let found = match &before {
            None => vec![(now.own_id, Kind::Started)],
            Some(before) => [self.of_members(time, before, &now), of_cluster(before, &now)].concat(),
        };
        for (id, kind) in found {
            let mut known = [Some(&now), before.as_ref()].into_iter().flatten();
            let member = known.find_map(|known| known.name(id)).map_or_else(|| id.to_string(), str::to_owned);
            self.push(Event { time, kind, member });
        }
        // A new member has no name until its first start. Once the name is known, replace the ID with it in
        // earlier events.
        for (id, member) in &now.members {
            let had_name = before.as_ref().is_some_and(|before| before.name(*id).is_some());
            if !had_name && !member.name.is_empty() {
                let id = id.to_string();
                let unnamed = self.events.iter_mut().filter(|event| event.member == id);
                unnamed.for_each(|event| event.member.clone_from(&member.name));
            }
        }
        self.last = Some(now);
    }

    fn of_members(&mut self, time: u64, before: &Observation, now: &Observation) -> Vec<(MemberId, Kind)> {
        let mut found: Vec<_> = before
            .members
            .keys()
            .filter(|id| !now.members.contains_key(id))
            .map(|id| (*id, Kind::Removed))
            .collect();
        self.down_since.retain(|id, _| now.members.contains_key(id));
        for (&id, member) in &now.members {
            let earlier = before.members.get(&id);
            match earlier {
                None if member.is_replacement => found.push((id, Kind::Replaced)),
                None => found.push((id, Kind::Added)),
                Some(earlier) if earlier.is_learner && !member.is_learner => found.push((id, Kind::Promoted)),
                Some(_) => {}
            }
            let earlier_connection = earlier.and_then(|earlier| earlier.connected_since);
            if earlier_connection == member.connected_since {
                continue;
            }
            // After a quick restart, one connection has replaced another, so both `Down` and `Back` are
            // recorded.
            if earlier_connection.is_some() {
                self.down_since.insert(id, time);
                found.push((id, Kind::Down));
            }
            if member.connected_since.is_some() {
                let down_secs = self.down_since.remove(&id).map(|since| time.saturating_sub(since));
                found.push((id, down_secs.map_or(Kind::Connected, |down_secs| Kind::Back { down_secs })));
            }
        }
        found
    }

    fn push(&mut self, event: Event) {
        let is_compaction = |event: &Event| matches!(event.kind, Kind::Compacted { .. });
        let is_alike = |other: &Event| is_compaction(other) == is_compaction(&event);
        let limit = if is_compaction(&event) { COMPACTIONS_MAX } else { EVENTS_MAX };
        if self.events.iter().filter(|other| is_alike(other)).count() == limit
            && let Some(oldest) = self.events.iter().position(is_alike)
        {
            self.events.remove(oldest);
        }
        self.events.push_back(event);
    }
}

fn of_cluster(before: &Observation, now: &Observation) -> Vec<(MemberId, Kind)> {
    let mut found = Vec::new();
    if before.leader != now.leader {
        found.push(match now.leader {
            Some((leader, term)) => (leader, Kind::Elected { term }),
            None => (now.own_id, Kind::LeaderLost),
        });
    }
    let raised = now.alarms.difference(&before.alarms);
    found.extend(raised.map(|&(id, alarm)| (id, Kind::AlarmRaised { alarm })));
    let cleared = before.alarms.difference(&now.alarms);
    found.extend(cleared.map(|&(id, alarm)| (id, Kind::AlarmCleared { alarm })));
    let revision = now.compact_revision;
    if revision > before.compact_revision {
        found.push((now.own_id, Kind::Compacted { revision }));
    }
    found
}

impl Observation {
    fn name(&self, id: MemberId) -> Option<&str> {
        let name = &self.members.get(&id)?.name;
        (!name.is_empty()).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const A: MemberId = MemberId(0xa);
    const B: MemberId = MemberId(0xb);
    const C: MemberId = MemberId(0xc);

    /// The events of member `a`, and its latest observation.
    struct Observer(Events, Observation);

    impl Observer {
        fn new() -> Self {
            let member = |name: &str, connected_since| ObservedMember {
                name: name.into(),
                connected_since,
                ..ObservedMember::default()
            };
            let first = Observation {
                own_id: A,
                leader: Some((B, 2)),
                members: [(A, member("a", None)), (B, member("b", Some(Instant::now())))].into(),
                ..Observation::default()
            };
            let mut observer = Observer(Events::default(), first);
            observer.at(0, |_| {});
            observer
        }

        fn at(&mut self, time: u64, change: impl FnOnce(&mut Observation)) {
            change(&mut self.1);
            self.0.add(time, self.1.clone());
        }

        fn member_at(&mut self, time: u64, id: MemberId, change: impl FnOnce(&mut ObservedMember)) {
            self.at(time, |now| change(now.members.entry(id).or_default()));
        }

        fn lines(&self) -> Vec<String> {
            let line = |event: &Event| format!("{} {} {:?}", event.time, event.member, event.kind);
            self.0.events.iter().map(line).collect()
        }
    }

    #[test]
    fn events_say_when_a_member_was_down_and_who_was_elected() {
        let mut observer = Observer::new();
        observer.member_at(10, B, |b| b.connected_since = None);
        observer.at(12, |now| now.leader = None);
        observer.at(14, |_| {});
        assert_eq!(observer.0.down_since(B), Some(10));
        let since = Instant::now();
        observer.member_at(40, B, |b| b.connected_since = Some(since));
        observer.at(42, |now| now.leader = Some((A, 3)));
        observer.member_at(50, B, |b| b.connected_since = Some(since + Duration::from_secs(9)));
        assert_eq!(observer.0.down_since(B), None);
        let expected = [
            "0 a Started",
            "10 b Down",
            "12 a LeaderLost",
            "40 b Back { down_secs: 30 }",
            "42 a Elected { term: 3 }",
            "50 b Down",
            "50 b Back { down_secs: 0 }",
        ];
        assert_eq!(observer.lines(), expected);
    }

    #[test]
    fn events_name_a_replacement_once_it_has_started() {
        let mut observer = Observer::new();
        observer.at(10, |now| now.members.retain(|id, _| *id != B));
        observer.member_at(12, C, |c| (c.is_learner, c.is_replacement) = (true, true));
        assert_eq!(observer.lines()[2], "12 c Replaced");
        observer.member_at(14, C, |c| c.name = "b".into());
        observer.member_at(16, C, |c| c.is_learner = false);
        assert_eq!(observer.lines()[1..], ["10 b Removed", "12 b Replaced", "16 b Promoted"]);
    }

    #[test]
    fn events_are_bounded_and_compactions_displace_no_alarm() {
        let mut observer = Observer::new();
        observer.at(1, |now| now.alarms = [(B, "NOSPACE")].into());
        observer.at(2, |now| now.alarms.clear());
        (3..1000).for_each(|time| observer.at(time, |now| now.compact_revision += 1));
        let lines = observer.lines();
        let alarms = [r#"1 b AlarmRaised { alarm: "NOSPACE" }"#, r#"2 b AlarmCleared { alarm: "NOSPACE" }"#];
        assert_eq!(lines[1..3], alarms);
        assert_eq!(lines.last().unwrap(), "999 a Compacted { revision: 997 }");
        assert_eq!(lines.len(), 3 + COMPACTIONS_MAX);
        (1000..2000).for_each(|time| observer.at(time, |now| now.leader = Some((A, time))));
        assert_eq!(observer.lines().len(), EVENTS_MAX + COMPACTIONS_MAX);
    }
}
