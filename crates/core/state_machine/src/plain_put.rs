//! Recognizes the entries that can be applied on a thread that must never wait.

use mvcc::Head;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::request_op::Request as Op;
use proto::raftpb::{Entry, EntryType};

use crate::request::Request;
use crate::state::Applying;
use crate::txn::keeps_previous;
use crate::{compare, wire};

/// A larger entry does not count as a plain put. This also bounds the number of its operations.
const BYTES_MAX: usize = 16 << 10;

/// Whether applying `entry` next would only put keys. That takes microseconds, because it reads no stored
/// value and walks no range.
pub fn is_plain_put(head: &mut Head, entry: &Entry) -> bool {
    let Some(data) = &entry.data else { return false };
    if entry.r#type != EntryType::EntryNormal as i32 || data.len() > BYTES_MAX || wire::txn_depth(data) > 1 {
        return false;
    }
    match Request::decode(data).map(|decoded| decoded.request) {
        Ok(Request::Put(put)) => reads_nothing(&put),
        Ok(Request::Txn(txn)) if txn.compare.iter().all(compare::is_lookup) => {
            let Ok(holds) = compare::all_hold(&Applying::begin(head), &txn.compare) else { return false };
            let branch = if holds { &txn.success } else { &txn.failure };
            branch.iter().all(|op| matches!(&op.request, Some(Op::RequestPut(put)) if reads_nothing(put)))
        }
        _ => false,
    }
}

fn reads_nothing(put: &PutRequest) -> bool {
    !put.prev_kv && !keeps_previous(put)
}
