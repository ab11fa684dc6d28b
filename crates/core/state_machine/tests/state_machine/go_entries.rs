//! Log entries with content that Go members accept and our decoder would reject: unknown and mistyped fields,
//! names that are not UTF-8, and transactions nested deeper than our members accept from clients.

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, Kind};
use proto::etcdserverpb::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use state_machine::Applied;
use testkit::messages::{SIZED, field, message};

use crate::common::*;

/// Requests that go into the log as clients sent them. The others are made by members.
const OF_CLIENTS: [&str; 21] = [
    "range",
    "put",
    "delete_range",
    "txn",
    "compaction",
    "lease_grant",
    "lease_revoke",
    "alarm",
    "auth_enable",
    "auth_status",
    "auth_user_add",
    "auth_user_delete",
    "auth_user_get",
    "auth_user_change_password",
    "auth_user_grant_role",
    "auth_user_revoke_role",
    "auth_role_add",
    "auth_role_delete",
    "auth_role_get",
    "auth_role_grant_permission",
    "auth_role_revoke_permission",
];

/// A replica with the users and roles that the requests refer to.
fn with_users() -> Replica {
    let mut replica = Replica::new();
    for name in ["a", "b", "root"] {
        replica.propose(InternalRaftRequest {
            auth_user_add: Some(AuthUserAddRequest { name: name.into(), ..Default::default() }),
            ..Default::default()
        });
        replica.propose(InternalRaftRequest {
            auth_role_add: Some(AuthRoleAddRequest { name: name.into() }),
            ..Default::default()
        });
        replica.propose(InternalRaftRequest {
            auth_user_grant_role: Some(AuthUserGrantRoleRequest { user: name.into(), role: name.into() }),
            ..Default::default()
        });
        let perm = proto::authpb::Permission { key: name.into(), ..Default::default() };
        replica.propose(InternalRaftRequest {
            auth_role_grant_permission: Some(AuthRoleGrantPermissionRequest {
                name: name.into(),
                perm: Some(perm),
            }),
            ..Default::default()
        });
    }
    replica
}

/// The result of the last entry, and everything that the replica holds.
type Held = (Result<Applied, String>, String, Vec<String>);

fn held(replica: &Replica, applied: Result<Applied, state_machine::Fatal>) -> Held {
    let leases = format!("{:?}", Replica::lease_facts(&replica.lessor));
    let tables = replica.tables.iter().map(|row| format!("{row:?}"));
    (applied.map_err(|fatal| fatal.to_string()), replica.dump() + &leases, tables.collect())
}

#[test]
fn unknown_and_mistyped_fields_are_ignored_in_client_requests() {
    let pool = DescriptorPool::decode(proto::DESCRIPTORS).unwrap();
    let requests = pool.get_message_by_name("etcdserverpb.InternalRaftRequest").unwrap();
    let mut carried_out = std::collections::BTreeMap::new();
    let mut refused_by_prost = 0;
    for seed in 0..400 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut replicas = [with_users(), with_users()];
        for index in 20..50 {
            let name = OF_CLIENTS.choose(&mut rng).unwrap();
            let request = requests.get_field_by_name(name).unwrap();
            let Kind::Message(inner) = request.kind() else { panic!("{name} is no message") };
            let header = field(100, SIZED, b"\x08\x07");
            let entries = message(&inner, 4, &mut rng)
                .map(|value| Bytes::from([&header[..], &field(request.number(), SIZED, &value)].concat()));
            refused_by_prost += usize::from(InternalRaftRequest::decode(entries[1].clone()).is_err());
            let [clean, other] = [0, 1].map(|nth| {
                let applied = replicas[nth].apply_entry(&normal(index, entries[nth].clone()));
                replicas[nth].publish();
                held(&replicas[nth], applied)
            });
            assert_eq!(clean, other, "seed {seed}, entry {index}: {name} {:?}", entries[1]);
            let outcome = clean.0.unwrap().outcome;
            *carried_out.entry(*name).or_insert(0) += usize::from(outcome.is_ok());
        }
    }
    assert!(refused_by_prost > 5000, "{refused_by_prost}");
    let never: Vec<_> = carried_out.iter().filter(|(_, times)| **times == 0).collect();
    assert!(never.is_empty(), "never carried out: {never:?}");
}

fn nested(depth: usize) -> Bytes {
    let innermost = all([op(put("a", "1"))]).encode_to_vec();
    let txn = (1..depth).fold(innermost, |inner, _| field(2, SIZED, &field(4, SIZED, &inner)));
    Bytes::from([field(100, SIZED, b"\x08\x07"), field(6, SIZED, &txn)].concat())
}

#[test]
fn txn_from_a_go_member_is_applied_at_any_depth() {
    for depth in [48, 60, proto::TXN_DEPTH_MAX + 1, proto::TXN_DEPTH_MAX + 2, 20_000] {
        let mut replica = Replica::new();
        let applied = replica.apply_entry(&normal(1, nested(depth))).unwrap();
        applied.outcome.unwrap();
        replica.publish();
        assert_eq!(replica.dump(), "a=1", "{depth}");
    }
}
