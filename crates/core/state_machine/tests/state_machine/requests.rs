//! Checks of the form of requests.

use proptest::prelude::*;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{AlarmRequest, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use state_machine::check;
use types::ErrorKind;

use crate::common::*;

fn txn(request: &TxnRequest) -> Result<(), ErrorKind> {
    check::txn(request, 128)
}

fn compare(key: &str) -> Compare {
    Compare { key: bytes(key), ..Default::default() }
}

fn nothing() -> RequestOp {
    RequestOp::default()
}

#[test]
fn check_requires_a_key() {
    assert_eq!(check::range(&get("", "")), Err(ErrorKind::EmptyKey));
    assert_eq!(check::put(&put("", "")), Err(ErrorKind::EmptyKey));
    assert_eq!(check::delete_range(&del("", "\0")), Err(ErrorKind::EmptyKey));
    assert_eq!(txn(&when(compare(""), vec![], vec![])), Err(ErrorKind::EmptyKey));
    for bad in [op(get("", "")), op(put("", "")), op(del("", "")), op(all([op(put("", ""))]))] {
        assert_eq!(txn(&all([bad.clone()])), Err(ErrorKind::EmptyKey));
        assert_eq!(txn(&when(compare("a"), vec![], vec![bad])), Err(ErrorKind::EmptyKey));
    }
}

#[test]
fn check_put_refuses_to_keep_and_replace_a_field() {
    let value = PutRequest { ignore_value: true, ..put("a", "1") };
    let lease = PutRequest { ignore_lease: true, ..put_with_lease("a", 1) };
    assert_eq!(check::put(&value), Err(ErrorKind::ValueProvided));
    assert_eq!(check::put(&lease), Err(ErrorKind::LeaseProvided));
    assert_eq!(check::put(&PutRequest { ignore_lease: true, ..value }), Err(ErrorKind::ValueProvided));
    assert_eq!(check::put(&PutRequest { ignore_value: true, ignore_lease: true, ..put("a", "") }), Ok(()));
}

#[test]
fn check_range_refuses_unknown_sort_options() {
    let bad_order = RangeRequest { sort_order: 3, ..get("a", "") };
    let bad_target = RangeRequest { sort_target: -1, ..get("a", "") };
    assert_eq!(check::range(&bad_order), Err(ErrorKind::InvalidSortOption));
    assert_eq!(check::range(&bad_target), Err(ErrorKind::InvalidSortOption));
    assert_eq!(check::range(&RangeRequest { key: bytes(""), ..bad_order }), Err(ErrorKind::EmptyKey));
}

#[test]
fn check_range_stream_refuses_sorting_and_filters() {
    let sorted = |order: SortOrder, target: SortTarget| {
        check::range_stream(&RangeRequest {
            sort_order: order as i32,
            sort_target: target as i32,
            ..get("a", "z")
        })
    };
    assert_eq!(sorted(SortOrder::None, SortTarget::Key), Ok(()));
    assert_eq!(sorted(SortOrder::Ascend, SortTarget::Key), Ok(()));
    assert_eq!(sorted(SortOrder::None, SortTarget::Mod), Ok(()), "without an order the target is not used");
    assert_eq!(sorted(SortOrder::Descend, SortTarget::Key), Err(ErrorKind::StreamSortUnsupported));
    assert_eq!(sorted(SortOrder::Ascend, SortTarget::Mod), Err(ErrorKind::StreamSortUnsupported));
    let filtered = RangeRequest { max_create_revision: 5, ..get("a", "z") };
    assert_eq!(check::range_stream(&filtered), Err(ErrorKind::StreamFilterUnsupported));
    assert_eq!(
        check::range_stream(&RangeRequest { sort_order: 9, ..filtered }),
        Err(ErrorKind::InvalidSortOption)
    );
}

#[test]
fn check_txn_refuses_an_operation_without_content() {
    assert_eq!(txn(&all([nothing()])), Err(ErrorKind::KeyNotFound));
}

#[test]
fn check_txn_limits_each_list_of_operations() {
    let ops = |n| vec![op(get("a", "")); n];
    let compares = |n| vec![compare("a"); n];
    for n in [128, 129] {
        let expected = if n > 128 { Err(ErrorKind::TooManyOps) } else { Ok(()) };
        assert_eq!(txn(&TxnRequest { compare: compares(n), ..Default::default() }), expected);
        assert_eq!(txn(&TxnRequest { success: ops(n), ..Default::default() }), expected);
        assert_eq!(txn(&TxnRequest { failure: ops(n), ..Default::default() }), expected);
    }
    let full = TxnRequest { compare: compares(128), success: ops(128), failure: ops(128) };
    assert_eq!(txn(&full), Ok(()));
}

#[test]
fn check_txn_shares_the_limit_with_nested_transactions() {
    let parent = |compares, child: TxnRequest| TxnRequest {
        compare: vec![compare("a"); compares],
        ..all([op(child)])
    };
    let child = |n| all(vec![op(get("a", "")); n]);
    assert_eq!(txn(&parent(0, child(127))), Ok(()));
    assert_eq!(txn(&parent(0, child(128))), Err(ErrorKind::TooManyOps));
    assert_eq!(txn(&parent(100, child(28))), Ok(()));
    assert_eq!(txn(&parent(100, child(29))), Err(ErrorKind::TooManyOps));
    assert_eq!(txn(&parent(100, parent(20, child(9)))), Err(ErrorKind::TooManyOps));
    // Siblings do not share a budget.
    let twins = all([op(child(126)), op(child(126))]);
    assert_eq!(txn(&twins), Ok(()));
}

#[test]
fn check_txn_limits_the_nesting_depth() {
    let nest = |depth| (0..depth).fold(TxnRequest::default(), |child, _| all([op(child)]));
    assert_eq!(check::txn(&nest(10), 10), Ok(()));
    assert_eq!(check::txn(&nest(11), 10), Err(ErrorKind::TooManyOps));
}

#[test]
fn check_txn_reports_counts_then_keys_then_duplicates() {
    let keyless = vec![op(put("", "")); 129];
    assert_eq!(txn(&all(keyless)), Err(ErrorKind::TooManyOps));
    assert_eq!(txn(&all([op(put("a", "")), op(put("a", "")), op(get("", ""))])), Err(ErrorKind::EmptyKey));
}

#[test]
fn check_txn_refuses_conflicting_writes_in_a_branch() {
    let duplicate = Err(ErrorKind::DuplicateKey);
    assert_eq!(txn(&all([op(put("a", "1")), op(put("a", "2"))])), duplicate);
    assert_eq!(txn(&all([op(put("a", "")), op(del("a", ""))])), duplicate);
    assert_eq!(txn(&all([op(del("a", "c")), op(put("b", ""))])), duplicate);
    assert_eq!(txn(&all([op(put("b", "")), op(del("a", "c"))])), duplicate);
    assert_eq!(txn(&all([op(del("a", "c")), op(put("c", ""))])), Ok(()));
    assert_eq!(txn(&all([op(del("a", "c")), op(del("b", "d")), op(del("a", ""))])), Ok(()));
    assert_eq!(txn(&all([op(get("a", "c")), op(put("b", ""))])), Ok(()));
    assert_eq!(txn(&when(compare("a"), vec![op(put("a", ""))], vec![op(put("a", ""))])), Ok(()));
    assert_eq!(txn(&when(compare("a"), vec![], vec![op(put("a", "")), op(put("a", ""))])), duplicate);
}

#[test]
fn check_txn_refuses_conflicting_writes_of_nested_transactions() {
    let duplicate = Err(ErrorKind::DuplicateKey);
    let then_else = |then: RequestOp, or_else: RequestOp| op(when(compare("x"), vec![then], vec![or_else]));
    let a = || op(put("a", ""));
    assert_eq!(txn(&all([a(), op(all([a()]))])), duplicate);
    assert_eq!(txn(&all([op(del("a", "c")), op(all([a()]))])), duplicate);
    assert_eq!(txn(&all([a(), op(all([op(del("a", ""))]))])), duplicate);
    assert_eq!(txn(&all([op(all([a()])), op(all([a()]))])), duplicate);
    // Only one of the two branches runs, so both may put the same key, or one may put what the other deletes.
    assert_eq!(txn(&all([then_else(a(), a())])), Ok(()));
    assert_eq!(txn(&all([then_else(a(), op(del("a", "")))])), Ok(()));
    assert_eq!(txn(&all([then_else(a(), a()), a()])), duplicate);
    // The order of siblings does not matter.
    let delete = || op(all([op(del("a", ""))]));
    assert_eq!(txn(&all([delete(), op(all([a()]))])), duplicate);
    assert_eq!(txn(&all([op(all([a()])), delete()])), duplicate);
}

#[test]
fn check_txn_refuses_a_put_inside_an_open_ended_deletion() {
    let puts = |key, end, put_key| txn(&all([op(put(put_key, "")), op(del(key, end))]));
    for (key, put_key) in [("a", "a"), ("a", "b"), ("\0", "b"), ("b", "\u{10ffff}")] {
        assert_eq!(puts(key, "\0", put_key), Err(ErrorKind::DuplicateKey), "{key} {put_key}");
    }
    assert_eq!(puts("b", "\0", "a"), Ok(()));
    let nested = |inner| op(all([inner]));
    assert_eq!(
        txn(&all([nested(op(del("a", "\0"))), nested(op(put("b", "")))])),
        Err(ErrorKind::DuplicateKey)
    );
}

#[test]
fn check_txn_ignores_deletions_of_inverted_ranges() {
    for (key, end) in [("c", "a"), ("b", "b")] {
        assert_eq!(txn(&all([op(del(key, end)), op(put("b", ""))])), Ok(()), "{key}");
    }
}

#[test]
fn check_refuses_names_and_alarms_that_crash_go_members() {
    let longest = "n".repeat(check::NAME_BYTES_MAX);
    assert_eq!(check::name(&longest), Ok(()));
    assert_eq!(check::name(&(longest + "n")), Err(ErrorKind::NameTooLong));
    let alarm = |action: AlarmAction, alarm| {
        check::alarm(&AlarmRequest { action: action.into(), member_id: 1, alarm })
    };
    assert_eq!(alarm(AlarmAction::Activate, 2), Ok(()));
    assert_eq!(alarm(AlarmAction::Activate, 3), Err(ErrorKind::UnknownAlarm));
    assert_eq!(alarm(AlarmAction::Deactivate, 3), Ok(()));
}

#[test]
fn txn_is_read_only_if_both_branches_hold_only_ranges() {
    let range = |serializable| op(RangeRequest { serializable, ..get("a", "") });
    let classes = |request: &TxnRequest| (check::is_read_only(request), check::is_serializable(request));
    assert_eq!(classes(&when(compare("a"), vec![range(true)], vec![range(true)])), (true, true));
    assert_eq!(classes(&when(compare("a"), vec![range(true)], vec![range(false)])), (true, false));
    assert_eq!(
        classes(&when(compare("a"), vec![], vec![])),
        (true, false),
        "somebody may decide by the comparison"
    );
    assert_eq!(classes(&all([range(true), op(put("a", ""))])), (false, false));
    assert_eq!(classes(&all([op(all([range(true)]))])), (false, false), "a nested one is a write");
    assert_eq!(classes(&when(compare("a"), vec![range(true)], vec![op(del("a", ""))])), (false, false));
}

#[test]
fn quota_counts_the_larger_branch_of_a_transaction() {
    let p = |n| op(put("k", &"v".repeat(n)));
    assert_eq!(check::put_cost(&put("key", "value")), 256 + 3 + 5);
    assert_eq!(check::txn_cost(&all([op(del("a", "\0")), op(get("a", ""))])), 0);
    let nested = op(when(compare("x"), vec![p(10)], vec![p(20), p(30)]));
    let request = when(compare("x"), vec![p(0), nested.clone()], vec![p(1)]);
    assert_eq!(check::txn_cost(&request), 257 + (277 + 287));
    assert_eq!(check::txn_cost(&all([op(all([nested]))])), 277 + 287);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// For a branch without nested transactions the rule can be checked by comparing every pair of
    /// operations. End 8 stands for a single key, end 9 for a range without end.
    #[test]
    fn check_txn_finds_conflicts_like_a_pairwise_comparison(
        puts in prop::collection::vec(0..8u8, 0..3),
        deletes in prop::collection::vec((0..8u8, 0..10u8), 0..4),
    ) {
        let key = |n: &u8| char::from(b'a' + n).to_string();
        let end = |n: &u8| match *n {
            8 => String::new(),
            9 => "\0".into(),
            _ => key(n),
        };
        let put_twice = puts.iter().enumerate().any(|(at, put)| puts[..at].contains(put));
        let deleted = |put: &u8| deletes.iter().any(|(start, end)| match end {
            8 => start == put,
            9 => start <= put,
            end => (start..end).contains(&put),
        });
        let refused = put_twice || puts.iter().any(deleted);
        let ops = deletes.iter().map(|(start, to)| op(del(&key(start), &end(to))));
        let ops: Vec<_> = ops.chain(puts.iter().map(|n| op(put(&key(n), "")))).collect();
        let expected = if refused { Err(ErrorKind::DuplicateKey) } else { Ok(()) };
        prop_assert_eq!(txn(&all(ops)), expected);
    }
}
