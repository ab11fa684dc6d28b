//! Transactions are wrapped if members up to 3.6 would otherwise not notice a reason to refuse them.

use auth::Principal;
use proto::etcdserverpb::{RangeRequest, TxnRequest, request_op::Request};
use state_machine::{check, wrapped};

use crate::common::*;

fn nobody() -> Principal {
    Principal::default()
}

fn alice() -> Principal {
    Principal { user: "alice".into(), revision: 5 }
}

#[test]
fn txn_is_wrapped_if_one_of_its_ranges_may_be_refused() {
    let at_revision = op(RangeRequest { revision: 3, ..get("a", "") });
    let writes = |range| all([op(put("b", "")), range]);
    assert!(!wrapped::is_needed(&writes(op(get("a", ""))), &nobody()));
    assert!(wrapped::is_needed(&writes(op(get("a", ""))), &alice()));
    assert!(wrapped::is_needed(&writes(at_revision.clone()), &nobody()));
    let in_the_other_branch = TxnRequest {
        success: vec![op(put("b", ""))],
        failure: vec![at_revision.clone()],
        ..Default::default()
    };
    assert!(wrapped::is_needed(&in_the_other_branch, &nobody()));
    // All members check the ranges of nested transactions.
    assert!(!wrapped::is_needed(&writes(op(all([at_revision]))), &nobody()));
    assert!(!wrapped::is_needed(&all([op(put("b", ""))]), &alice()));
}

#[test]
fn txn_is_wrapped_if_all_puts_are_nested() {
    let nested = || op(all([op(put("b", "1"))]));
    assert!(wrapped::is_needed(&all([nested()]), &nobody()));
    assert!(!wrapped::is_needed(&all([nested(), op(put("a", ""))]), &nobody()));
    assert!(!wrapped::is_needed(&all([op(del("a", ""))]), &nobody()));
}

#[test]
fn wrapped_txn_shows_its_puts_at_the_top_level() {
    let puts = |request: &TxnRequest| {
        let ops = request.success.iter().chain(&request.failure);
        ops.filter(|op| matches!(op.request, Some(Request::RequestPut(_)))).count()
    };
    let wrapped = wrapped::wrap(all([op(all([op(put("b", "1"))]))]));
    assert_eq!(puts(&wrapped), 1);
    assert_eq!(check::txn(&wrapped, 128), Ok(()));
    assert_eq!(puts(&wrapped::wrap(all([op(del("b", ""))]))), 0);
}
