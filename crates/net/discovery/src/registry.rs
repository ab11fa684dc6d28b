//! The registry of a discovery service: its keys and rules, without I/O.
//!
//! ```text
//! /_etcd/registry/<token>/_config/size       the size of the new cluster
//! /_etcd/registry/<token>/members/<id>       a member: "name=url", or "name=url,name=url"
//! ```
//!
//! Members are admitted in the order in which their keys were created. When the cluster has its full size,
//! further members are rejected. A member that registers again after a crash keeps its position.

use types::MemberId;

const PREFIX: &str = "/_etcd/registry";

/// A key of the registry with its value and its create revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub key: String,
    pub value: String,
    pub created: i64,
}

/// Why an entry of the registry is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejected {
    #[error("invalid peer info returned from discovery service")]
    Invalid,
    #[error("found duplicate peer from discovery service")]
    Duplicate,
}

pub(crate) fn size_key(token: &str) -> String {
    path(token, "_config/size")
}

pub(crate) fn members_prefix(token: &str) -> String {
    path(token, "members")
}

pub(crate) fn member_key(token: &str, id: MemberId) -> String {
    path(token, &format!("members/{id}"))
}

/// Builds a registry key as Go's `path.Join` does, so that etcd members use the same keys whatever `token`
/// contains: empty parts and `.` are removed, and `..` removes the part before it.
fn path(token: &str, rest: &str) -> String {
    let whole = format!("{PREFIX}/{token}/{rest}");
    let mut parts: Vec<&str> = Vec::new();
    for part in whole.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Parses the size of a cluster, which is a positive number.
pub(crate) fn parse_size(text: &[u8]) -> Option<usize> {
    let size: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    usize::try_from(size).ok().filter(|size| *size > 0)
}

/// The registered members of a new cluster, sorted by the create revision of their keys.
#[derive(Clone, Debug)]
pub(crate) struct Registry {
    size: usize,
    entries: Vec<Entry>,
}

impl Registry {
    pub(crate) fn new(size: usize) -> Self {
        Self { size, entries: Vec::new() }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// The number of registered members, which may exceed the size of the cluster.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Inserts a member in the order of create revisions. Rejects a malformed value or a duplicate key.
    pub(crate) fn add(&mut self, entry: Entry) -> Result<(), Rejected> {
        if !entry.value.contains('=') {
            return Err(Rejected::Invalid);
        }
        if self.entries.iter().any(|known| known.key == entry.key) {
            return Err(Rejected::Duplicate);
        }
        let place = self.entries.partition_point(|known| known.created <= entry.created);
        self.entries.insert(place, entry);
        Ok(())
    }

    /// The first `size` registered members, which form the cluster. Later ones are left out.
    fn cluster_members(&self) -> &[Entry] {
        &self.entries[..self.size.min(self.entries.len())]
    }

    /// Whether at least `size` members have registered.
    pub(crate) fn is_complete(&self) -> bool {
        self.cluster_members().len() == self.size
    }

    /// Whether other members have already filled the cluster, so that the member with the registry key `key`
    /// can't join.
    pub(crate) fn is_full_without(&self, key: &str) -> bool {
        self.is_complete() && self.cluster_members().iter().all(|entry| entry.key != key)
    }

    /// Returns the registered value (`name=url,...`) of each member of the cluster.
    pub(crate) fn members(&self) -> Vec<String> {
        self.cluster_members().iter().map(|entry| entry.value.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64, value: &str, created: i64) -> Entry {
        Entry { key: member_key("t", MemberId(id)), value: value.to_owned(), created }
    }

    fn registry(size: usize, entries: &[Entry]) -> Registry {
        let mut registry = Registry::new(size);
        for entry in entries {
            registry.add(entry.clone()).expect("it is a member");
        }
        registry
    }

    #[test]
    fn registry_keys_are_those_of_etcd() {
        let token = "8A591FAB-1D72-41FA-BDF2-A27162FDA1E0";
        assert_eq!(size_key(token), "/_etcd/registry/8A591FAB-1D72-41FA-BDF2-A27162FDA1E0/_config/size");
        assert_eq!(members_prefix("fakeToken"), "/_etcd/registry/fakeToken/members");
        assert_eq!(member_key("fakeToken", MemberId(0xabc)), "/_etcd/registry/fakeToken/members/abc");
    }

    #[test]
    fn registry_cleans_tokens_as_go_cleans_paths() {
        for (token, key) in [
            ("https://discovery.etcd.io/3e86", "/_etcd/registry/https:/discovery.etcd.io/3e86/members"),
            ("/a//b/", "/_etcd/registry/a/b/members"),
            ("a/./b/../c", "/_etcd/registry/a/c/members"),
            ("../../../x", "/x/members"),
            ("", "/_etcd/registry/members"),
        ] {
            assert_eq!(members_prefix(token), key, "{token:?}");
        }
    }

    #[test]
    fn registry_size_is_a_positive_number() {
        assert_eq!(parse_size(b"3"), Some(3));
        assert_eq!(parse_size(b"+3"), Some(3));
        let bad = ["", "0", "-1", "3\n", " 3", "three", "9223372036854775808", "\u{663}"];
        for bad in bad {
            assert_eq!(parse_size(bad.as_bytes()), None, "{bad:?}");
        }
    }

    #[test]
    fn registry_orders_members_by_their_creation() {
        let all = [
            entry(3, "c=http://c:1", 9),
            entry(1, "a=http://a:1", 7),
            entry(2, "b=http://b:1,b=http://b:2", 8),
        ];
        let two = registry(2, &all);
        assert_eq!(two.members(), ["a=http://a:1", "b=http://b:1,b=http://b:2"]);
        assert!(two.is_complete());
        assert!(two.is_full_without(&all[0].key));
        assert!(!two.is_full_without(&all[1].key), "the first one is in");
        let four = registry(4, &all);
        assert!(!four.is_complete());
        assert!(!four.is_full_without("a stranger"), "there is room");
    }

    /// The oracle: go through the members in order, as etcd does, and stop at the member itself or at the
    /// size.
    #[test]
    fn registry_rejects_members_beyond_cluster_size() {
        for size in 1..5 {
            for registered in 0..6_u64 {
                let entries: Vec<_> = (0..registered).map(|n| entry(n, "m=http://m:1", n as i64)).collect();
                let registry = registry(size, &entries);
                for seeker in 0..7_u64 {
                    let seeker = member_key("t", MemberId(seeker));
                    let mut full = false;
                    for (place, known) in entries.iter().enumerate() {
                        if known.key == seeker {
                            break;
                        }
                        if place + 1 >= size {
                            full = true;
                            break;
                        }
                    }
                    assert_eq!(
                        registry.is_full_without(&seeker),
                        full,
                        "{seeker} of {registered}, size {size}"
                    );
                }
            }
        }
    }

    #[test]
    fn registry_rejects_invalid_and_duplicate_members() {
        let mut registry = registry(2, &[entry(1, "a=http://a:1", 7)]);
        // The event of a deleted key has no value.
        assert_eq!(registry.add(entry(2, "", 0)), Err(Rejected::Invalid));
        assert_eq!(registry.add(entry(1, "a=http://other:1", 7)), Err(Rejected::Duplicate));
        assert_eq!((registry.len(), registry.size()), (1, 2));
        assert_eq!(registry.members(), ["a=http://a:1"]);
    }
}
