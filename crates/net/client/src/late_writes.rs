//! Recognizes a client's own writes to a queue key among those that a watch reports.
//!
//! A write without a response may be committed at any later time, and its key must then be deleted. But
//! another client with the same lease writes the same key, and may hold the lock through it.

use std::collections::HashSet;

use bytes::Bytes;
use proto::mvccpb::KeyValue;

/// A write to a queue key, identified by the key's resulting state.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum Write {
    /// Creates the key with this value, unless the key exists.
    Create(Bytes),
    /// Writes the key again, if it still has this create revision.
    Update(i64),
}

/// The writes to one key that have had no response.
#[derive(Debug, Default)]
pub(crate) struct LateWrites {
    unanswered: HashSet<Write>,
    /// The last write that was seen. It is kept because a watch may report a write before its call fails.
    seen: Option<KeyValue>,
}

impl LateWrites {
    pub(crate) fn add(&mut self, write: Write) {
        self.unanswered.insert(write);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    pub(crate) fn observe(&mut self, kv: KeyValue) {
        self.seen = Some(kv);
    }

    /// Takes the last write that was seen, if it may be one of those without a response.
    pub(crate) fn take_own(&mut self) -> Option<KeyValue> {
        self.seen.take_if(|kv| {
            let write = match kv.version {
                1 => Write::Create(kv.value.clone()),
                _ => Write::Update(kv.create_revision),
            };
            self.unanswered.contains(&write)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(create_revision: i64, version: i64, value: &'static str) -> KeyValue {
        KeyValue { create_revision, version, value: value.into(), ..KeyValue::default() }
    }

    #[test]
    fn late_write_is_told_from_those_of_other_clients() {
        let mut writes = LateWrites::default();
        writes.add(Write::Create("mine".into()));
        writes.add(Write::Update(5));

        for (seen, is_own) in [
            (kv(5, 1, "other"), false),
            (kv(5, 2, "other"), true),
            (kv(9, 1, "mine"), true),
            (kv(9, 2, "mine"), false),
        ] {
            writes.observe(seen.clone());
            assert_eq!(writes.take_own(), is_own.then_some(seen));
        }
    }

    #[test]
    fn late_write_is_recognized_once_if_it_was_seen_before_its_call_failed() {
        let mut writes = LateWrites::default();
        writes.observe(kv(5, 2, ""));
        assert_eq!(writes.take_own(), None);

        writes.add(Write::Update(5));
        assert_eq!(writes.take_own(), Some(kv(5, 2, "")));
        assert_eq!(writes.take_own(), None);
    }
}
