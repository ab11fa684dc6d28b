//! Recognizes heartbeat writes, which put a leased key again with an unchanged value.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use client::Client;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

/// The maximum number of keys whose last write is remembered. Beyond it, all are forgotten.
const KEYS_MAX: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Rewrite,
    Change,
    /// The key's previous write has not been seen.
    Unknown,
}

/// The last write of each key. Only hashes are kept, so that the sizes of keys and values do not matter.
#[derive(Default)]
pub struct Rewrites {
    hasher: RandomState,
    /// Maps the hash of a key and its creation revision to its version and the hash of its value.
    last: HashMap<u64, (i64, u64)>,
}

impl Rewrites {
    /// Judges a change, and remembers it for the next change of its key.
    pub fn judge(&mut self, kv: &KeyValue) -> Verdict {
        if kv.lease == 0 {
            return Verdict::Change;
        }
        if self.last.len() == KEYS_MAX {
            self.last.clear();
        }

        let key = self.hasher.hash_one((&kv.key, kv.create_revision));
        let value = self.hasher.hash_one(&kv.value);
        let previous = self.last.insert(key, (kv.version, value));
        match previous.filter(|(version, _)| version + 1 == kv.version) {
            _ if kv.version == 1 => Verdict::Change,
            Some((_, previous)) if previous == value => Verdict::Rewrite,
            Some(_) => Verdict::Change,
            None => Verdict::Unknown,
        }
    }
}

/// Asks the cluster whether the write of `key` at `revision` has repeated the value of a leased key. Returns
/// false if that can't be found out, as after a compaction, so that the write is shown.
pub async fn is_rewrite(client: &Client, key: &[u8], revision: i64) -> bool {
    let read = async |revision| {
        let request = RangeRequest { key: key.to_vec().into(), revision, ..RangeRequest::default() };
        client.range(request).await.ok()?.kvs.pop()
    };
    match tokio::join!(read(revision - 1), read(revision)) {
        (Some(before), Some(after)) => before.lease != 0 && before.value == after.value,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Change, Rewrite, Unknown};
    use super::*;

    #[test]
    fn only_an_equal_value_of_a_leased_key_is_a_rewrite() {
        let (running, failed) = (r#"{"state":"running"}"#, r#"{"state":"start failed"}"#);
        let mut rewrites = Rewrites::default();
        for (key, version, lease, value, expected) in [
            ("pg1", 1, 7, running, Change),
            ("pg2", 5, 8, running, Unknown),
            ("pg1", 2, 7, running, Rewrite),
            ("pg1", 3, 7, failed, Change),
            ("pg2", 6, 8, running, Rewrite),
            ("pg1", 4, 9, failed, Rewrite),
            ("pg1", 5, 0, failed, Change),
            ("pg1", 6, 7, failed, Unknown),
        ] {
            let kv = KeyValue { key: key.into(), value: value.into(), version, lease, ..KeyValue::default() };
            assert_eq!(rewrites.judge(&kv), expected, "{key}, version {version}");
        }
    }
}
