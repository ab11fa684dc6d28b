//! Arranges keys in a tree by splitting them at a separator.
//!
//! The keys must be added in order. The keys below a node are then adjacent, so the tree is a flat list of
//! the places where a key leaves the path of the previous one. Nothing here is recursive, because a key may
//! have a million levels.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};
use std::sync::LazyLock;

use cli::output::hex;
use cli::sink::Sink;

use crate::plural::count;

/// A tree of limited depth that holds the keys under one prefix.
#[derive(Debug)]
pub struct KeyTree {
    paths: Paths,
    /// The maximum number of levels, or 0 for no limit.
    depth: usize,
    keys: u64,
    branches: Vec<Branch>,
    /// The names of all nodes, one after the other.
    names: Vec<u8>,
}

/// The nodes that one key has added, each a child of the one before.
#[derive(Debug)]
struct Branch {
    /// The level of the first node.
    level: usize,
    /// The start of the nodes' names in [`KeyTree::names`].
    names_start: usize,
    /// The number of keys that were added before this one.
    keys_before: u64,
}

/// A node of the tree. It represents all keys that begin with the path from the root to the node.
pub struct Node<'a> {
    /// The children of the root have level 0.
    pub level: usize,
    pub name: &'a [u8],
    /// The number of keys at this node and below it.
    pub keys: u64,
    is_last_child: bool,
}

/// Sums up the keys under one prefix for each leaf of a tree of limited depth.
pub struct Usages {
    paths: Paths,
    depth: usize,
    leaves: Vec<Usage>,
    total: Usage,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Usage {
    pub prefix: Vec<u8>,
    pub keys: u64,
    pub bytes: u64,
    /// Set if this very prefix has a `--prefix-quota`.
    pub quota: Option<QuotaUse>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct QuotaUse {
    /// The bytes that count toward the quota: with metadata, and without keys that have another quota.
    pub bytes: u64,
    pub quota_bytes: u64,
}

impl QuotaUse {
    pub fn percent(self) -> u64 {
        self.bytes.saturating_mul(100) / self.quota_bytes
    }

    pub fn text(self) -> String {
        let state = if self.bytes > self.quota_bytes { ", full" } else { "" };
        format!("{}% of {}{state}", self.percent(), types::print::size(self.quota_bytes))
    }
}

impl Usage {
    pub fn name(&self, in_hex: bool) -> String {
        if self.prefix.is_empty() { "(all)".to_owned() } else { listed_name(&self.prefix, in_hex) }
    }
}

impl KeyTree {
    pub fn new(prefix: &[u8], separator: &[u8], depth: usize) -> Self {
        Self { paths: Paths::new(prefix, separator), depth, keys: 0, branches: Vec::new(), names: Vec::new() }
    }

    pub fn prefix(&self) -> &[u8] {
        &self.paths.prefix
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Adds a key, which must begin with the tree's prefix.
    pub fn add(&mut self, key: &[u8]) {
        if let Some(Fork { level, names, .. }) = self.paths.advance(key, self.depth) {
            self.branches.push(Branch { level, names_start: self.names.len(), keys_before: self.keys });
            self.names.extend_from_slice(names);
        }
        self.keys += 1;
    }

    /// All nodes except the root, each before its children.
    pub fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        // For each branch, the index of the next one that begins closer to the root.
        let mut next_higher = vec![0; self.branches.len()];
        for (index, branch) in self.branches.iter().enumerate().rev() {
            next_higher[index] = self.first_above(branch.level, index + 1, &next_higher);
        }
        (0..self.branches.len()).flat_map(move |index| self.nodes_of(index, &next_higher))
    }

    fn nodes_of(&self, index: usize, next_higher: &[usize]) -> Vec<Node<'_>> {
        let branch = &self.branches[index];
        let names_end = self.branches.get(index + 1).map_or(self.names.len(), |next| next.names_start);
        let names = parts(&self.names[branch.names_start..names_end], &self.paths.separator);
        let node = |(name, level)| Node { level, name, keys: 0, is_last_child: true };
        let mut nodes = Vec::from_iter(names.zip(branch.level..).map(node));

        // A node ends at the next branch that begins at its level or above, and never before its children.
        let mut end = index + 1;
        for node in nodes.iter_mut().rev() {
            end = self.first_above(node.level + 1, end, next_higher);
            let next = self.branches.get(end);
            node.keys = next.map_or(self.keys, |next| next.keys_before) - branch.keys_before;
            node.is_last_child = next.is_none_or(|next| next.level < node.level);
        }
        nodes
    }

    /// The index of the first branch from `index` on that begins closer to the root than `level`.
    fn first_above(&self, level: usize, mut index: usize, next_higher: &[usize]) -> usize {
        while self.branches.get(index).is_some_and(|branch| branch.level >= level) {
            index = next_higher[index];
        }
        index
    }

    /// Draws the tree with lines, followed by the number of keys. At the depth limit, a node that represents
    /// several keys is shown with their number.
    pub fn draw(&self, out: &mut Sink, in_hex: bool) {
        if !self.prefix().is_empty() {
            out.line(listed_name(self.prefix(), in_hex).as_bytes());
        }
        // The indentation below the previous node, and its length at each level.
        let (mut indent, mut lengths) = (String::new(), vec![0]);
        for node in self.nodes() {
            lengths.truncate(node.level + 1);
            indent.truncate(lengths[node.level]);
            let (branch, below) =
                if node.is_last_child { ("└── ", "    ") } else { ("├── ", "│   ") };
            for text in [indent.as_str(), branch, &listed_name(node.name, in_hex)] {
                out.push(text.as_bytes());
            }
            if node.level + 1 == self.depth && node.keys > 1 {
                write!(out, " ({})", count(node.keys, "key"));
            }
            out.line(b"");
            if out.has_failed() {
                return;
            }
            indent += below;
            lengths.push(indent.len());
        }
        writeln!(out, "\n{}", count(self.keys, "key"));
    }
}

impl Usages {
    /// `depth` must be at least 1.
    pub fn new(prefix: &[u8], separator: &[u8], depth: usize) -> Self {
        let total = Usage { prefix: prefix.to_vec(), keys: 0, bytes: 0, quota: None };
        Self { paths: Paths::new(prefix, separator), depth, leaves: Vec::new(), total }
    }

    /// Adds a key whose size is `bytes`. The key must begin with the prefix.
    pub fn add(&mut self, key: &[u8], bytes: u64) {
        // A separator right after the prefix does not count towards the depth. Otherwise a depth of 1 would
        // put all keys such as `/a/b` under the single node `/`.
        let begins_with_separator = key[self.paths.prefix.len()..].starts_with(&self.paths.separator);
        if let Some(fork) = self.paths.advance(key, self.depth + usize::from(begins_with_separator)) {
            if fork.is_below_previous {
                self.leaves.pop();
            }
            let prefix = [&self.paths.prefix[..], &self.paths.previous].concat();
            self.leaves.push(Usage { prefix, keys: 0, bytes: 0, quota: None });
        }
        for usage in self.leaves.last_mut().into_iter().chain([&mut self.total]) {
            usage.keys += 1;
            usage.bytes += bytes;
        }
    }

    /// Returns the key count and size of each leaf, largest first, followed by the total.
    pub fn finish(mut self) -> Vec<Usage> {
        self.leaves
            .sort_unstable_by(|a, b| (Reverse(a.bytes), &a.prefix).cmp(&(Reverse(b.bytes), &b.prefix)));
        self.leaves.push(self.total);
        self.leaves
    }
}

/// Compares the path of each key with that of the previous one.
#[derive(Debug)]
struct Paths {
    prefix: Vec<u8>,
    separator: Vec<u8>,
    /// The last key without the prefix, cut at the depth limit.
    previous: Vec<u8>,
}

/// The place where a key leaves the path of the previous one.
struct Fork<'a> {
    /// The number of nodes that both paths share.
    level: usize,
    /// The names of the new nodes.
    names: &'a [u8],
    /// Whether the new path continues the previous one.
    is_below_previous: bool,
}

impl Paths {
    fn new(prefix: &[u8], separator: &[u8]) -> Self {
        Paths { prefix: prefix.to_vec(), separator: separator.to_vec(), previous: Vec::new() }
    }

    /// Returns `None` if the first `depth` levels of `key` add no node. A `depth` of 0 means no limit.
    fn advance<'a>(&mut self, key: &'a [u8], depth: usize) -> Option<Fork<'a>> {
        let below = &key[self.prefix.len()..];
        let (mut level, mut shared, mut length) = (0, 0, 0);
        for part in parts(below, &self.separator).take(if depth == 0 { usize::MAX } else { depth }) {
            if shared == length && self.previous[shared..].starts_with(part) {
                level += 1;
                shared += part.len();
            }
            length += part.len();
        }
        if shared == length {
            return None;
        }

        let is_below_previous = shared == self.previous.len();
        self.previous.truncate(shared);
        self.previous.extend_from_slice(&below[shared..length]);
        Some(Fork { level, names: &below[shared..length], is_below_previous })
    }
}

/// Splits a key after each separator.
fn parts<'a>(mut rest: &'a [u8], separator: &[u8]) -> impl Iterator<Item = &'a [u8]> {
    std::iter::from_fn(move || {
        let is_separator =
            |at: &usize| separator.first() == Some(&rest[*at]) && rest[*at..].starts_with(separator);
        let length = (0..rest.len()).find(is_separator).map_or(rest.len(), |at| at + separator.len());
        rest.split_off(..length).filter(|part| !part.is_empty())
    })
}

/// Formats a key for `ls`, `tree` and `du`. A script may pass the result to another command, so outside a
/// terminal, a key is quoted only if it has a control character or is not UTF-8.
pub fn listed_name(key: &[u8], in_hex: bool) -> String {
    static IS_PIPED: LazyLock<bool> = LazyLock::new(|| !io::stdout().is_terminal());
    match str::from_utf8(key) {
        Ok(text) if *IS_PIPED && !in_hex && !text.contains(char::is_control) => text.to_owned(),
        _ => printable(key, in_hex),
    }
}

/// Formats a key for display, as `--hex` asks.
pub fn printable(key: &[u8], in_hex: bool) -> String {
    if in_hex { hex(key) } else { types::print::name(key) }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn drawn(prefix: &str, separator: &str, depth: usize, keys: &[&str]) -> String {
        let mut tree = KeyTree::new(prefix.as_bytes(), separator.as_bytes(), depth);
        keys.iter().for_each(|key| tree.add(key.as_bytes()));
        let mut out = Sink::in_memory();
        tree.draw(&mut out, false);
        String::from_utf8(out.into_bytes()).unwrap()
    }

    #[test]
    fn key_tree_nests_keys_by_separator() {
        assert_eq!(
            drawn("", "/", 0, &["a", "a/", "a/b", "a/c/d", "e"]),
            "├── a\n├── a/\n│   ├── b\n│   └── c/\n│       └── d\n└── e\n\n5 keys\n"
        );
        assert_eq!(drawn("", "::", 0, &["a:::b"]), "└── a::\n    └── :b\n\n1 key\n");
        assert_eq!(drawn("", "", 0, &["a/b"]), "└── a/b\n\n1 key\n");
        let limited = drawn("x/", "/", 1, &["x/", "x/a/1", "x/b/1", "x/b/2"]);
        assert_eq!(limited, "x/\n├── a/\n└── b/ (2 keys)\n\n4 keys\n");
    }

    #[test]
    fn key_tree_has_the_nodes_of_a_map_of_paths() {
        let mut random = fastrand::Rng::with_seed(7);
        for round in 0..500 {
            let (separator, depth) = ([&b"/"[..], b"//", b"a/"][round % 3], round % 4);
            let mut key = || Vec::from_iter((0..random.usize(1..8)).map(|_| b"-/a"[random.usize(..3)]));
            let keys = BTreeSet::from_iter((0..30).map(|_| key()));

            let mut tree = KeyTree::new(b"", separator, depth);
            let mut counts = BTreeMap::new();
            for key in &keys {
                tree.add(key);
                let path = Vec::from_iter(parts(key, separator));
                for length in (1..=path.len()).filter(|length| depth == 0 || *length <= depth) {
                    *counts.entry(path[..length].to_vec()).or_insert(0) += 1;
                }
            }
            let expected = counts.iter().map(|(path, keys)| {
                let level = path.len() - 1;
                let is_last =
                    !counts.keys().any(|it| it.starts_with(&path[..level]) && it.get(level) > path.last());
                (level, path[level], *keys, is_last)
            });
            let found = tree.nodes().map(|node| (node.level, node.name, node.keys, node.is_last_child));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "round {round}");
        }
    }

    #[test]
    fn key_tree_usage_is_sorted_by_size_before_total() {
        let mut usages = Usages::new(b"x", b"/", 2);
        for (key, bytes) in [("x", 9), ("x/a/", 9), ("x/a/1", 3), ("x/b/1/1", 2), ("x/b/1/2", 2), ("xy", 3)] {
            usages.add(key.as_bytes(), bytes);
        }
        let found = Vec::from_iter(usages.finish().into_iter().map(|it| (it.prefix, it.keys, it.bytes)));
        let expected = [(&b"x/b/1/"[..], 2, 4), (b"x/a/1", 1, 3), (b"xy", 1, 3), (b"x", 6, 28)];
        assert_eq!(found, expected.map(|(prefix, keys, bytes)| (prefix.to_vec(), keys, bytes)));
    }

    #[test]
    fn keys_with_control_characters_are_quoted() {
        assert_eq!(printable("ü/a b".as_bytes(), false), "ü/a b");
        assert_eq!(printable(b"a\x1b[2J", false), r#""a\x1b[2J""#);
        assert_eq!(printable(b"\xff", false), r#""\xff""#);
        assert_eq!(printable(b"a", true), "\\x61");
    }
}
