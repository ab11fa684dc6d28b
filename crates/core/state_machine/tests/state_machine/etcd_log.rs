//! Applying the log of a real etcd yields the tables that etcd wrote.
//!
//! The fixture is a single-member cluster of etcd 3.5.30 after puts, deletions, transactions (nested and
//! refused ones included), leases that were revoked, expired and moved, a compaction, alarms, and a learner
//! that was added, updated and removed. Its entries come from the WAL. Its rows come from `snap/db`, without
//! the buckets `meta`, which describes the member's own files, and `auth`.

use bytes::Bytes;
use mvcc::{Cursor, Table};
use prost::Message;
use proto::raftpb::Entry;
use state_machine::membership::{bootstrap_entries, cluster_id, member_id};
use state_machine::{Effect, Member, Version};
use types::{ClusterId, MemberId, Revision};

use crate::common::Replica;

const FIXTURE: &str = include_str!("../fixtures/etcd-3.5.30.txt");

fn entries() -> Vec<Entry> {
    let lines = FIXTURE.lines().filter_map(|line| line.strip_prefix("entry "));
    lines.map(|hex| Entry::decode(&from_hex(hex)[..]).unwrap()).collect()
}

/// The rows of a bucket, as key and value.
fn rows(bucket: &str) -> Vec<(Bytes, Bytes)> {
    let lines =
        FIXTURE.lines().filter_map(|line| line.strip_prefix("row ")?.strip_prefix(bucket)?.strip_prefix(' '));
    lines
        .map(|line| {
            let (key, value) = line.split_once(' ').unwrap();
            (from_hex(key).into(), from_hex(value).into())
        })
        .collect()
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn replayed(publish_every: usize) -> Replica {
    let mut replica = Replica::new();
    for (n, entry) in entries().iter().enumerate() {
        let applied = replica.apply_entry(entry).unwrap();
        if n % publish_every == 0 {
            replica.publish();
        }
        if let Effect::Compaction(_) = applied.effect {
            replica.publish();
            replica.finish_compaction();
        }
    }
    replica.publish();
    replica
}

#[test]
fn etcd_log_yields_the_tables_that_etcd_wrote() {
    for publish_every in [1, 5, 1000] {
        let replica = replayed(publish_every);
        for table in [Table::Lease, Table::Alarm, Table::Members, Table::MembersRemoved, Table::Cluster] {
            assert_eq!(replica.table(table), rows(table.name()), "bucket {}", table.name());
        }
    }
}

#[test]
fn etcd_log_yields_the_history_that_etcd_wrote() {
    let replica = replayed(7);
    let ours = replica.history().into_iter().map(|change| {
        let mut key = change.rev.to_bolt_key().to_vec();
        key.extend(change.tombstone.then_some(b't'));
        (Bytes::from(key), change.kv)
    });
    let etcd: Vec<_> = rows("key");
    assert_eq!(ours.collect::<Vec<_>>(), etcd);
    assert!(Revision::from_bolt_key(&etcd.last().unwrap().0).unwrap().main == replica.head.revision());
}

#[test]
fn etcd_log_state_is_restored_from_the_tables() {
    let replica = replayed(1000);
    let (machine, lessor) = replica.restored();
    assert_eq!(machine, replica.machine);
    assert_eq!(Replica::lease_facts(&lessor), Replica::lease_facts(&replica.lessor));
    assert_eq!(machine.cluster().version(), Version::parse("3.5.0"));
    assert_eq!(machine.cluster().storage(), Version::parse("3.5.0"));
}

#[test]
fn new_cluster_has_the_ids_and_first_entry_of_etcd() {
    let urls = vec!["http://127.0.0.1:41800".to_string()];
    let id = member_id(&urls, "etcd-cluster", None);
    assert_eq!(id, MemberId(0x26bad3b79f1c0b18));
    assert_eq!(cluster_id([id]), ClusterId(0x5d5a6230e346f398));
    let member = Member { id, peer_urls: urls, name: "m<1>".into(), ..Member::default() };
    let ours = bootstrap_entries(&[member]);
    assert_eq!(ours, entries()[..1]);
    let hex = FIXTURE.lines().find_map(|line| line.strip_prefix("entry ")).unwrap();
    assert_eq!(ours[0].encode_to_vec(), from_hex(hex));
}

impl Replica {
    fn finish_compaction(&self) {
        let mut cursor = Cursor::default();
        while !cursor.is_done() {
            self.remove_values(&self.mvcc.compact_step(&mut cursor, 10).dropped);
        }
    }
}
