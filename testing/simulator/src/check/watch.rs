//! Checks what a watcher may rely on: it gets every change of its keys from its start on, in order and once,
//! even if it changes to other members.

use mvcc::KvFields;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::event::EventType;

use super::history::check_kv;
use super::model::Model;

/// The number of revisions after which a replay continues in another response.
pub const REPLAY_REVISIONS: usize = 8;

/// One watcher, with the events of all its connections.
#[derive(Clone, Debug)]
pub struct Watched {
    pub key: Vec<u8>,
    /// Empty to watch a single key.
    pub range_end: Vec<u8>,
    /// Whether events contain the previous values.
    pub prev_kv: bool,
    /// Whether deletions are left out.
    pub no_delete: bool,
    /// The next revision that it has to get; `None` until the first response says where it starts.
    pub next: Option<i64>,
    /// Number of events received.
    pub events: u64,
}

impl Watched {
    fn contains(&self, key: &[u8]) -> bool {
        if self.range_end.is_empty() {
            key == self.key
        } else {
            key >= &self.key[..] && key < &self.range_end[..]
        }
    }

    fn wants(&self, model: &Model, revision: i64, key: &[u8]) -> bool {
        self.contains(key) && !(self.no_delete && model.version(key, revision).is_end())
    }

    /// Checks a response.
    pub fn take(&mut self, model: &Model, response: &WatchResponse) {
        let header = response.header.as_ref().expect("a response has a header");
        if response.created {
            self.next.get_or_insert(header.revision + 1);
            return;
        }
        let next = self.next.expect("a watcher is created before it is told anything");
        if response.events.is_empty() && !response.canceled {
            let missing = self.missing(model, next, header.revision);
            assert_eq!(missing, None, "a progress report of {} skips it", header.revision);
            self.next = Some(next.max(header.revision + 1));
            return;
        }
        let mut expected = model.place_of(next);
        for event in &response.events {
            let kv = event.kv.as_ref().expect("an event has a key");
            loop {
                let (revision, key) = model
                    .changes(expected)
                    .first()
                    .unwrap_or_else(|| panic!("an event that never happened: {kv:?}"));
                expected += 1;
                if !self.wants(model, *revision, key) {
                    continue;
                }
                let is_end = model.version(key, *revision).is_end();
                if (kv.mod_revision, &kv.key[..]) == (*revision, &key[..]) {
                    assert_eq!(event.r#type() == EventType::Delete, is_end, "put or delete");
                    break;
                }
                // A compaction at exactly the revision of a deletion may remove the deletion before the
                // watcher reads it.
                assert!(
                    is_end && model.compactions.contains(revision),
                    "expected the event at {revision}, got that at {} (watched from {next})",
                    kv.mod_revision
                );
            }
            self.check_event(model, event);
            self.events += 1;
            self.next = Some(kv.mod_revision + 1);
        }
        if let Some((revision, _)) = model.changes(expected).first()
            && let Some(last) = response.events.last().and_then(|event| event.kv.as_ref())
            && *revision == last.mod_revision
            && !response.fragment
        {
            let rest = model.changes(expected).iter();
            let torn = rest.take_while(|(at, _)| at == revision).any(|(at, key)| self.wants(model, *at, key));
            assert!(!torn, "only a part of the events at revision {revision} was sent");
        }
        // Like many clients, it resumes after the revision in the header. As in etcd, that is not possible
        // after a replay that has reached its limit.
        let first = next;
        let next = self.next.unwrap_or(next);
        match self.missing(model, next, header.revision) {
            // A deletion that a compaction may have removed is not missing, but it can still follow.
            None if self.revisions(model, first, header.revision) >= REPLAY_REVISIONS => {}
            None => self.next = Some(next.max(header.revision + 1)),
            Some(missing) => assert!(
                self.revisions(model, first, missing) >= REPLAY_REVISIONS,
                "a header with revision {} skips {missing}",
                header.revision
            ),
        }
    }

    /// The number of revisions from `from` to before `end` that have changed the watcher's keys.
    fn revisions(&self, model: &Model, from: i64, end: i64) -> usize {
        let changes = model.changes(model.place_of(from)).iter().take_while(|(revision, _)| *revision < end);
        let mut own: Vec<_> =
            changes.filter(|(_, key)| self.contains(key)).map(|(revision, _)| revision).collect();
        own.dedup();
        own.len()
    }

    fn check_event(&self, model: &Model, event: &proto::mvccpb::Event) {
        let kv = event.kv.as_ref().expect("an event has a key");
        let version = model.version(&kv.key, kv.mod_revision);
        if !version.is_end() {
            check_kv(
                &kv.key,
                version,
                &KvFields::parse(&kv.encode_to_vec()).expect("it was encoded just now"),
            );
        }
        if let Some(prev) = &event.prev_kv {
            assert!(self.prev_kv, "a previous value that was not requested");
            let before = model.at(&kv.key, kv.mod_revision - 1);
            let before = before.expect("there was a value before, if it is sent");
            check_kv(&kv.key, before, &KvFields::parse(&prev.encode_to_vec()).expect("as above"));
        } else if self.prev_kv && kv.mod_revision - 1 > model.compacted {
            let before = model.at(&kv.key, kv.mod_revision - 1);
            assert!(before.is_none(), "the previous value is missing at {}", kv.mod_revision);
        }
    }

    /// Handles the end of a watcher whose next revision was compacted. It starts again after the compaction.
    pub fn lost(&mut self, model: &Model, compacted: i64) {
        let next = self.next.expect("only what exists is cancelled");
        assert!(
            next < compacted && model.compactions.contains(&compacted),
            "a watcher at {next} is cancelled for the compaction at {compacted}"
        );
        self.next = Some(compacted + 1);
    }

    /// The first event from `next` to `upto` that the watcher should have got.
    fn missing(&self, model: &Model, next: i64, upto: i64) -> Option<i64> {
        let due = model.changes(model.place_of(next)).iter();
        due.take_while(|(revision, _)| *revision <= upto)
            .find(|(revision, key)| {
                let may_be_gone =
                    model.version(key, *revision).is_end() && model.compactions.contains(revision);
                self.wants(model, *revision, key) && !may_be_gone
            })
            .map(|(revision, _)| *revision)
    }

    /// The first event that the watcher has not received yet.
    pub fn behind(&self, model: &Model) -> Option<i64> {
        self.missing(model, self.next?, model.revision)
    }
}
