//! Checks the form of requests before they are executed or proposed.
//!
//! The checks are pure functions of the request. A request that fails them never enters the log. A request
//! that passes may still be refused at apply time, depending on the state. The checks run in etcd's order,
//! because clients see only the first failure.
//!
//! A few checks are not in etcd: [`name`], [`alarm`], and in [`txn`] some deletions and puts of the same key.
//! etcd members accept these requests into the log, and then crash or apply them inconsistently.

use std::collections::{BTreeMap, BTreeSet};

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use types::ErrorKind;

/// The maximum length of the name of a user or role. It is the limit for a key in bbolt, etcd's database.
pub const NAME_BYTES_MAX: usize = 32_768;

/// Bytes that a put counts against the quota, in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// Bytes that a lease counts against the quota.
pub const LEASE_COST_BYTES: u64 = 64;

/// In a branch with at most this many operations, duplicate keys are found by pairwise comparison, without
/// building sets.
const FEW_OPS_MAX: usize = 8;

type Check = Result<(), ErrorKind>;

/// Checks a range: it has a key, and a known sort order and target.
pub fn range(request: &RangeRequest) -> Check {
    refuse_if(request.key.is_empty(), ErrorKind::EmptyKey)?;
    let known =
        SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    refuse_if(!known, ErrorKind::InvalidSortOption)
}

/// Checks a range request whose response is streamed. Keys are streamed in key order and unfiltered, so the
/// request must not specify another order or a filter. A sort target without a sort order has no effect, and
/// is allowed.
pub fn range_stream(request: &RangeRequest) -> Check {
    range(request)?;
    let key_order = request.sort_order == SortOrder::None as i32
        || request.sort_order == SortOrder::Ascend as i32 && request.sort_target == SortTarget::Key as i32;
    refuse_if(!key_order, ErrorKind::StreamSortUnsupported)?;
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    refuse_if(bounds != [0; 4], ErrorKind::StreamFilterUnsupported)
}

/// Checks a put: it has a key, and does not both keep and replace the value or the lease.
pub fn put(request: &PutRequest) -> Check {
    refuse_if(request.key.is_empty(), ErrorKind::EmptyKey)?;
    refuse_if(request.ignore_value && !request.value.is_empty(), ErrorKind::ValueProvided)?;
    refuse_if(request.ignore_lease && request.lease != 0, ErrorKind::LeaseProvided)
}

/// Checks a deletion: it has a key.
pub fn delete_range(request: &DeleteRangeRequest) -> Check {
    refuse_if(request.key.is_empty(), ErrorKind::EmptyKey)
}

/// Checks the length of a new user's or role's name. etcd members use the name as a bbolt key, and crash if
/// it is too long.
pub fn name(name: &str) -> Check {
    refuse_if(name.len() > NAME_BYTES_MAX, ErrorKind::NameTooLong)
}

/// Refuses to raise an alarm of an unknown type, which would crash etcd 3.5.
pub fn alarm(request: &AlarmRequest) -> Check {
    let is_raised = request.action == AlarmAction::Activate as i32;
    refuse_if(is_raised && AlarmType::try_from(request.alarm).is_err(), ErrorKind::UnknownAlarm)
}

/// Checks a transaction: it has no more than `ops_max` operations, each of them is valid, and no branch puts
/// a key twice, or puts a key that it also deletes, before or after the put.
///
/// etcd members miss two such conflicts: a put of a key that an open-ended deletion (range end `\0`) covers,
/// and a nested transaction that deletes what another nested transaction has put. A later compaction to that
/// revision then loses the key, or watchers miss the put.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Check {
    fields(request, ops_max)?;
    for branch in [&request.success, &request.failure] {
        if !has_only_few_distinct_puts(branch) {
            Writes::of_branch(branch)?;
        }
    }
    Ok(())
}

/// Whether a branch is short, and its only writes are puts of different keys. That holds for most branches,
/// which then need no further check.
fn has_only_few_distinct_puts(branch: &[RequestOp]) -> bool {
    let is_put_of =
        |op: &RequestOp, key: &[u8]| matches!(&op.request, Some(Op::RequestPut(put)) if put.key == key);
    let is_distinct = |(at, op): (usize, &RequestOp)| match &op.request {
        Some(Op::RequestPut(put)) => !branch[..at].iter().any(|earlier| is_put_of(earlier, &put.key)),
        Some(Op::RequestRange(_)) | None => true,
        Some(Op::RequestDeleteRange(_) | Op::RequestTxn(_)) => false,
    };
    branch.len() <= FEW_OPS_MAX && branch.iter().enumerate().all(is_distinct)
}

/// Whether a transaction only reads, so that it does not have to go through the log. A nested transaction
/// counts as a write even if it only reads.
pub fn is_read_only(request: &TxnRequest) -> bool {
    ops(request).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// Whether a read-only transaction may be served from this member's local state: it has at least one
/// operation, and all operations are serializable ranges. A transaction with only compares stays
/// linearizable, because a client may use it to find out who holds a lock.
pub fn is_serializable(request: &TxnRequest) -> bool {
    let allows = |op: &RequestOp| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable);
    ops(request).next().is_some() && ops(request).all(allows)
}

/// Bytes that a put counts against the quota.
pub fn put_cost(request: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// Refuses a large encoded transaction with too many operations. This check runs before decoding, which makes
/// an empty operation a hundred times larger.
pub fn encoded_txn(message: &[u8], ops_max: usize) -> Check {
    const UNCOUNTED_BYTES_MAX: usize = 16 << 10;
    // The decoder refuses deeper transactions.
    let levels = proto::TXN_DEPTH_MAX;
    let has_too_many =
        message.len() > UNCOUNTED_BYTES_MAX && crate::wire::has_too_many_ops(message, ops_max, levels);
    refuse_if(has_too_many, ErrorKind::TooManyOps)
}

/// Returns the bytes that a transaction counts against the quota: the cost of its more expensive branch,
/// including nested puts.
pub fn txn_cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| ops.iter().map(op_cost).sum();
    u64::max(branch(&request.success), branch(&request.failure))
}

fn op_cost(op: &RequestOp) -> u64 {
    match &op.request {
        Some(Op::RequestPut(request)) => put_cost(request),
        Some(Op::RequestTxn(request)) => txn_cost(request),
        _ => 0,
    }
}

/// The operations of both branches.
pub(crate) fn ops(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

/// Checks the number of operations and their fields. A nested transaction's limit is `ops_max` minus the
/// length of its parent's longest list (compare, success or failure). This also limits the depth.
fn fields(request: &TxnRequest, ops_max: usize) -> Check {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let budget = ops_max.checked_sub(longest).ok_or(ErrorKind::TooManyOps)?;
    let keyless = request.compare.iter().any(|compare| compare.key.is_empty());
    refuse_if(keyless, ErrorKind::EmptyKey)?;
    ops(request).try_for_each(|op| match &op.request {
        Some(Op::RequestRange(request)) => range(request),
        Some(Op::RequestPut(request)) => put(request),
        Some(Op::RequestDeleteRange(request)) => delete_range(request),
        Some(Op::RequestTxn(request)) => fields(request, budget),
        None => Err(ErrorKind::KeyNotFound),
    })
}

/// The keys that the operations of a branch write, nested transactions included.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deletes<'a>,
}

impl<'a> Writes<'a> {
    /// Collects the writes of a branch, and fails if a write conflicts with an earlier one. Deletions may
    /// overlap each other.
    fn of_branch(branch: &'a [RequestOp]) -> Result<Self, ErrorKind> {
        let mut writes = Writes::default();
        for op in branch {
            match &op.request {
                Some(Op::RequestPut(request)) => writes.put(&request.key)?,
                Some(Op::RequestDeleteRange(request)) => {
                    let mut deletes = Deletes::default();
                    deletes.add(&request.key, &request.range_end);
                    writes.delete(deletes)?;
                }
                Some(Op::RequestTxn(request)) => writes.nested(request)?,
                Some(Op::RequestRange(_)) | None => {}
            }
        }
        Ok(writes)
    }

    /// Adds the writes of a nested transaction. Its two branches may write the same keys, because only one
    /// branch runs.
    fn nested(&mut self, request: &'a TxnRequest) -> Check {
        let then = Writes::of_branch(&request.success)?;
        let or_else = Writes::of_branch(&request.failure)?;
        let mut deletes = then.deletes;
        deletes.merge(or_else.deletes);
        refuse_if(deletes.contains_any(&self.puts), ErrorKind::DuplicateKey)?;
        for key in then.puts.union(&or_else.puts) {
            self.put(key)?;
        }
        self.deletes.merge(deletes);
        Ok(())
    }

    fn put(&mut self, key: &'a [u8]) -> Check {
        let twice = self.deletes.contains(key) || !self.puts.insert(key);
        refuse_if(twice, ErrorKind::DuplicateKey)
    }

    fn delete(&mut self, deletes: Deletes<'a>) -> Check {
        refuse_if(deletes.contains_any(&self.puts), ErrorKind::DuplicateKey)?;
        self.deletes.merge(deletes);
        Ok(())
    }
}

/// A set of deleted keys, made of single keys and spans.
#[derive(Default)]
struct Deletes<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Maps the start of each span to its end. Spans never overlap or touch.
    spans: BTreeMap<&'a [u8], End<'a>>,
}

/// The upper end of a span.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End<'a> {
    Before(&'a [u8]),
    Never,
}

impl<'a> Deletes<'a> {
    fn add(&mut self, start: &'a [u8], end: &'a [u8]) {
        match end {
            [] => drop(self.keys.insert(start)),
            [0] => self.add_span(start, End::Never),
            end if start < end => self.add_span(start, End::Before(end)),
            // The range ends before it begins, so it deletes nothing.
            _ => {}
        }
    }

    /// Adds a span, and merges it with all spans that it overlaps or touches.
    fn add_span(&mut self, mut start: &'a [u8], mut end: End<'a>) {
        loop {
            let before = match end {
                End::Before(end) => self.spans.range(..=end).next_back(),
                End::Never => self.spans.last_key_value(),
            };
            match before {
                Some((&other_start, &other_end)) if End::Before(start) <= other_end => {
                    self.spans.remove(other_start);
                    start = start.min(other_start);
                    end = end.max(other_end);
                }
                _ => break,
            }
        }
        self.spans.insert(start, end);
    }

    fn merge(&mut self, other: Deletes<'a>) {
        self.keys.extend(other.keys);
        for (start, end) in other.spans {
            self.add_span(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let span = self.spans.range(..=key).next_back();
        self.keys.contains(key) || span.is_some_and(|(_, end)| End::Before(key) < *end)
    }

    fn contains_any(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        let in_span = |(start, end): (&&'a [u8], &End<'a>)| {
            let first = keys.range(*start..).next();
            first.is_some_and(|key| End::Before(key) < *end)
        };
        self.keys.iter().any(|key| keys.contains(key)) || self.spans.iter().any(in_span)
    }
}

fn refuse_if(condition: bool, kind: ErrorKind) -> Check {
    if condition { Err(kind) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn operations_of_a_large_txn_are_counted_alike_before_and_after_decoding() {
        let of = |request, count| TxnRequest {
            failure: vec![RequestOp { request: Some(request) }; count],
            ..TxnRequest::default()
        };
        let read =
            Op::RequestRange(RangeRequest { key: vec![b'k'; 4 << 10].into(), ..RangeRequest::default() });
        let nested = |count| of(Op::RequestTxn(of(read.clone(), count)), 2);
        let too_many = Err(ErrorKind::TooManyOps);
        for (request, expected) in [
            (of(read.clone(), 10), Ok(())),
            (of(read.clone(), 11), too_many),
            (nested(8), Ok(())),
            (nested(9), too_many),
        ] {
            assert_eq!(encoded_txn(&request.encode_to_vec(), 10), expected);
            assert_eq!(txn(&request, 10), expected);
        }
    }
}
