//! Compares: the conditions of a transaction.
//!
//! A compare checks one key, or every key of a range, and must hold for each key. A missing key or an empty
//! range is treated as one key whose version, revisions and lease are 0. A compare of values never holds for
//! a missing key, because an absent value could not be distinguished from an empty value.

use std::cmp::Ordering;

use bytes::Bytes;
use mvcc::{KvFields, KvRef, RangeError, RangeOptions, ReadError};
use proto::etcdserverpb::Compare;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use types::KeyRange;

use crate::state::TxnState;

/// A compare over a range reads at most this many values into memory at once.
const VALUES_AT_ONCE: usize = 8;

/// Whether all compares hold in `state`.
pub(crate) fn all_hold(state: &impl TxnState, compares: &[Compare]) -> Result<bool, RangeError> {
    for compare in compares {
        if !holds(state, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether `compare` only looks up one key in the index.
pub(crate) fn is_lookup(compare: &Compare) -> bool {
    compare.range_end.is_empty() && is_in_index(compare)
}

/// The index has versions and revisions. Only values and leases have to be read.
fn is_in_index(compare: &Compare) -> bool {
    !matches!(target(compare), Some(CompareTarget::Value | CompareTarget::Lease))
}

fn holds(state: &impl TxnState, compare: &Compare) -> Result<bool, RangeError> {
    let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
    let keys_only = is_in_index(compare);
    if let (KeyRange::One(key), true) = (&range, keys_only) {
        let kv = state.get(key)?.map_or_else(KvFields::default, |meta| KvFields {
            create_rev: meta.create_rev,
            mod_rev: meta.mod_rev.main,
            version: meta.version,
            ..KvFields::default()
        });
        return Ok(holds_for(compare, &kv));
    }

    // The values of a range may not fit into memory. So its keys are listed first, and its values read in
    // pieces.
    let reads_values_later = !keys_only && !matches!(range, KeyRange::One(_));
    let found = state
        .range(&RangeOptions { keys_only: keys_only || reads_values_later, ..RangeOptions::new(range) })?;
    if found.kvs.is_empty() {
        return Ok(target(compare) != Some(CompareTarget::Value) && holds_for(compare, &KvFields::default()));
    }
    if !reads_values_later {
        return holds_for_all(compare, &found.kvs);
    }

    for keys in found.kvs.chunks(VALUES_AT_ONCE) {
        let first = Bytes::copy_from_slice(parse(&keys[0])?.key());
        let end = Bytes::from([parse(&keys[keys.len() - 1])?.key(), b"\0".as_slice()].concat());
        let values = state.range(&RangeOptions::new(KeyRange::from_wire(first, end)))?;
        if !holds_for_all(compare, &values.kvs)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn holds_for_all(compare: &Compare, kvs: &[Bytes]) -> Result<bool, RangeError> {
    for kv in kvs {
        if !holds_for(compare, &parse(kv)?.fields) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn parse(kv: &Bytes) -> Result<KvRef<'_>, ReadError> {
    KvRef::parse(kv).map_err(|error| ReadError::Damaged(error.to_string()))
}

/// Evaluates `compare` for one key. An unknown `target` compares as equal, and an unknown `result` operator
/// always holds.
fn holds_for(compare: &Compare, kv: &KvFields<'_>) -> bool {
    let ordering = match target(compare) {
        Some(CompareTarget::Version) => kv.version.cmp(&number(compare)),
        Some(CompareTarget::Create) => kv.create_rev.cmp(&number(compare)),
        Some(CompareTarget::Mod) => kv.mod_rev.cmp(&number(compare)),
        Some(CompareTarget::Lease) => kv.lease.cmp(&number(compare)),
        Some(CompareTarget::Value) => kv.value.cmp(value(compare)),
        None => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

fn target(compare: &Compare) -> Option<CompareTarget> {
    CompareTarget::try_from(compare.target).ok()
}

/// Returns the numeric operand, or 0 if the operand is missing or does not match the compare's target.
fn number(compare: &Compare) -> i64 {
    match (target(compare), &compare.target_union) {
        (Some(CompareTarget::Version), Some(TargetUnion::Version(number)))
        | (Some(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
        | (Some(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
        | (Some(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

/// Returns the value operand, or an empty value if the operand is missing or belongs to another target.
fn value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => b"",
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::BytesMut;
    use mvcc::{KeyMeta, RangeResult};

    use super::*;

    /// Has a hundred keys of version 1 with the value `same`.
    #[derive(Default)]
    struct CountingState {
        most_values_read: Cell<usize>,
    }

    impl TxnState for CountingState {
        fn revision(&self) -> i64 {
            2
        }

        fn compacted(&self) -> i64 {
            -1
        }

        fn get(&self, _: &[u8]) -> Result<Option<KeyMeta>, RangeError> {
            unreachable!("only ranges are compared")
        }

        fn range(&self, options: &RangeOptions) -> Result<RangeResult, RangeError> {
            let value: &[u8] = if options.keys_only { b"" } else { b"same" };
            let encode = |key| {
                let mut kv = BytesMut::new();
                KvFields { key: &[key], value, version: 1, ..KvFields::default() }.encode(&mut kv);
                kv.freeze()
            };
            let kvs = Vec::from_iter((1..=100).filter(|key| options.range.contains(&[*key])).map(encode));
            if !options.keys_only {
                self.most_values_read.update(|most| most.max(kvs.len()));
            }
            Ok(RangeResult { kvs, ..RangeResult::default() })
        }
    }

    #[test]
    fn compare_over_a_range_reads_values_only_if_needed_and_in_pieces() {
        for (target, operand, most_values_read) in [
            (CompareTarget::Version, TargetUnion::Version(1), 0),
            (CompareTarget::Value, TargetUnion::Value("same".into()), VALUES_AT_ONCE),
        ] {
            let compare = Compare {
                key: "\0".into(),
                range_end: "\0".into(),
                result: CompareResult::Equal as i32,
                target: target as i32,
                target_union: Some(operand),
            };
            let state = CountingState::default();
            assert_eq!(holds(&state, &compare), Ok(true));
            assert_eq!(state.most_values_read.get(), most_values_read);
        }
    }
}
