//! Reads that do not go through the log.
//!
//! These reads run the same ranges and compares as log entries, but on the newest published revision. With
//! [`Wait::No`], a read fails with `WouldBlock` instead of waiting for the disk. The caller then repeats the
//! read with [`Wait::Yes`] on a thread that may block.

use std::sync::Arc;

use mvcc::{Mvcc, Pieces, RangeError, RangeOptions, Wait};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::raw;
use types::KeyRange;

use crate::state::Published;
use crate::txn;

/// The memory overhead of one change beyond its own bytes: in the batch, the index and the events for
/// watchers.
const CHANGE_BYTES: u64 = 300;

/// Changes are measured by reading this many bytes at a time.
const MEASURED_PIECE_BYTES: u64 = 1 << 20;

/// Reads a range that has passed [`crate::check::range`].
pub fn range(mvcc: &Arc<Mvcc>, request: &RangeRequest, wait: Wait) -> Result<raw::RangeResponse, RangeError> {
    newest(mvcc, wait, |state| txn::range(state, request))
}

/// Runs a transaction that has passed [`crate::check::is_read_only`] and [`crate::check::txn`].
pub fn txn(mvcc: &Arc<Mvcc>, request: &TxnRequest, wait: Wait) -> Result<raw::TxnResponse, RangeError> {
    newest(mvcc, wait, |state| txn::read(state, request))
}

/// Returns the bytes of memory that the response to a transaction would take if it ran now. Counts the ranges
/// and the deletions' `prev_kvs` of the larger branch.
pub fn txn_bytes(mvcc: &Arc<Mvcc>, request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| ops.iter().map(|op| op_bytes(mvcc, op)).sum::<u64>();
    branch(&request.success).max(branch(&request.failure))
}

/// Returns a lower bound on the bytes of memory that the response to a transaction would take if it ran now.
/// Unlike [`txn_bytes`], this function evaluates the compares and visits every key, so it may be slow and
/// wait for the disk.
pub fn txn_bytes_min(mvcc: &Arc<Mvcc>, request: &TxnRequest) -> u64 {
    let measure = |state: &Published| {
        txn::TxnPlan::resolve(state, request).map(|plan| plan.bytes_min(state, &mut Vec::new()))
    };
    newest(mvcc, Wait::Yes, measure).unwrap_or(0)
}

/// Returns the puts that a transaction would make if it ran now, or none if its compares can't be read. This
/// function may wait for the disk.
pub fn chosen_puts<'r>(mvcc: &Arc<Mvcc>, request: &'r TxnRequest) -> Vec<&'r PutRequest> {
    let choose = |state: &Published| Ok(txn::TxnPlan::resolve(state, request)?.puts());
    newest(mvcc, Wait::Yes, choose).unwrap_or_default()
}

/// Whether the changes of a transaction can be much larger than the request.
pub fn may_change_much(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Op::RequestPut(put)) => put.ignore_value,
        Some(Op::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
        Some(Op::RequestTxn(nested)) => may_change_much(nested),
        _ => false,
    })
}

/// Whether the changes of a transaction would take more than `bytes_max` of memory if it ran now. Their bytes
/// count twice, because a growing batch is copied. This function may wait for the disk.
pub fn changes_exceed(mvcc: &Arc<Mvcc>, request: &TxnRequest, bytes_max: u64) -> bool {
    let measure = |state: &Published| {
        let mut bytes = 0;
        for options in txn::TxnPlan::resolve(state, request)?.rewritten() {
            let mut pieces = Pieces::new(mvcc, options)?;
            while bytes <= bytes_max {
                let kvs = pieces.read(MEASURED_PIECE_BYTES)?;
                if kvs.is_empty() {
                    break;
                }
                bytes += kvs.iter().map(|kv| CHANGE_BYTES + 2 * kv.len() as u64).sum::<u64>();
            }
        }
        Ok(bytes > bytes_max)
    };
    newest(mvcc, Wait::Yes, measure).unwrap_or(false)
}

fn op_bytes(mvcc: &Arc<Mvcc>, op: &RequestOp) -> u64 {
    match &op.request {
        Some(Op::RequestRange(range)) if !range.count_only => mvcc.memory_bytes(&txn::range_options(range)),
        Some(Op::RequestDeleteRange(delete)) => delete_bytes(mvcc, delete),
        Some(Op::RequestTxn(nested)) => txn_bytes(mvcc, nested),
        _ => 0,
    }
}

/// Memory that the response to a deletion would take if it ran now, in bytes.
pub fn delete_bytes(mvcc: &Arc<Mvcc>, request: &DeleteRangeRequest) -> u64 {
    let range = || KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    if request.prev_kv { mvcc.memory_bytes(&RangeOptions::new(range())) } else { 0 }
}

/// Runs `read` on the newest revision. Retries if a concurrent compaction has removed data that the request
/// was entitled to see.
fn newest<T>(
    mvcc: &Arc<Mvcc>,
    wait: Wait,
    read: impl Fn(&Published) -> Result<T, RangeError>,
) -> Result<T, RangeError> {
    loop {
        let state = Published::newest(mvcc, wait);
        match read(&state) {
            Err(RangeError::Compacted) if mvcc.compacted() != state.compacted => continue,
            result => return result,
        }
    }
}
