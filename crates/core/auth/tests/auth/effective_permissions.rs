//! Compares permissions on ranges with a model that checks every single key.

use std::sync::Arc;

use auth::{Access, EffectivePermissions, TreeOrder};
use bytes::Bytes;
use proptest::prelude::*;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, Role};
use types::KeyRange;

/// All keys of up to three characters out of three, in order.
fn all_keys() -> Vec<Bytes> {
    let mut keys = vec![vec![]];
    for _ in 0..3 {
        let longer: Vec<_> = keys
            .iter()
            .flat_map(|key: &Vec<u8>| [b"\0", b"a", b"b"].map(|letter| [&key[..], letter].concat()))
            .collect();
        keys.extend(longer);
    }
    keys.sort();
    keys.dedup();
    keys.into_iter().filter(|key| !key.is_empty()).map(Bytes::from).collect()
}

fn key() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec!["a", "aa", "ab", "b", "ba", "bb"]).prop_map(Bytes::from)
}

fn end() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec!["", "\0", "a", "aa", "ab", "b", "ba", "bb"]).prop_map(Bytes::from)
}

fn permission() -> impl Strategy<Value = Permission> {
    let permission = (0..3i32, key(), end()).prop_map(|(perm_type, key, range_end)| Permission {
        perm_type,
        key,
        range_end,
    });
    permission.prop_filter("it has keys", |permission| {
        !KeyRange::from_wire(permission.key.clone(), permission.range_end.clone()).is_empty()
    })
}

fn grants(permission: &Permission, access: Access, key: &[u8]) -> bool {
    let kind = Type::try_from(permission.perm_type).unwrap();
    let fits = kind == Type::Readwrite
        || kind == Type::Read && access == Access::Read
        || kind == Type::Write && access == Access::Write;
    fits && KeyRange::from_wire(permission.key.clone(), permission.range_end.clone()).contains(key)
}

proptest! {
    /// A user who may access every key of a range may access the range. All bounds of intervals are short, so
    /// keys of up to three characters represent all keys between them. The rule does not apply to ranges on
    /// which members may disagree.
    #[test]
    fn permission_covers_a_range_if_it_covers_each_key(
        permissions in prop::collection::vec(permission(), 0..6), start in key(), end in end(), write: bool,
        by_end: bool,
    ) {
        let access = if write { Access::Write } else { Access::Read };
        let range = KeyRange::from_wire(start.clone(), end);
        let reached = |key: &Bytes| permissions.iter().any(|permission| grants(permission, access, key));
        let keys = all_keys();
        let mut requested = keys.iter().filter(|key| range.contains(key)).peekable();
        // A range without keys is treated like the key at its start.
        let each = if requested.peek().is_none() { reached(&start) } else { requested.all(reached) };
        // There are keys after the last one of the model, and only a permission without an end covers them.
        let endless = |permission: &Permission| permission.range_end[..] == [0] && grants(permission, access,
            b"bbb");
        let open = !matches!(range, KeyRange::From(_)) || permissions.iter().any(endless);
        let order = if by_end { TreeOrder::StartAndEnd } else { TreeOrder::Start };
        let role = Role { name: Bytes::new(), key_permission: permissions.clone() };
        let permitted = EffectivePermissions::new(vec![Arc::new(role)], order);
        prop_assume!(!permitted.is_disputed(&range));
        prop_assert_eq!(permitted.covers(access, &range), each && open);
    }
}
