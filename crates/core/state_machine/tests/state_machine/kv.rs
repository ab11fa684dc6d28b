//! Puts, deletions and transactions. Each test covers one rule.

use mvcc::Wait;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
};
use proto::etcdserverpb::{RequestOp, TxnResponse, range_request};
use state_machine::{Outcome, read};
use types::{ErrorKind, LeaseId};

use crate::common::*;

fn compare(key: &str, target: CompareTarget, result: CompareResult, operand: TargetUnion) -> Compare {
    Compare {
        key: bytes(key),
        target: target as i32,
        result: result as i32,
        target_union: Some(operand),
        ..Compare::default()
    }
}

fn version_is(key: &str, version: i64) -> Compare {
    compare(key, CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(version))
}

/// Whether a compare holds.
fn holds(replica: &mut Replica, compare: Compare) -> bool {
    replica.txn(when(compare, vec![], vec![])).unwrap().succeeded
}

/// The revisions in the headers of a transaction's responses, that of the outermost one last.
fn header_revisions(answer: &TxnResponse) -> Vec<Option<i64>> {
    let revision = |header: &Option<ResponseHeader>| header.as_ref().map(|header| header.revision);
    let inner = answer.responses.iter().map(|op| match op.response.as_ref().unwrap() {
        Response::ResponseRange(answer) => revision(&answer.header),
        Response::ResponsePut(answer) => revision(&answer.header),
        Response::ResponseDeleteRange(answer) => revision(&answer.header),
        Response::ResponseTxn(answer) => revision(&answer.header),
    });
    inner.chain([revision(&answer.header)]).collect()
}

#[test]
fn revision_grows_by_one_per_modifying_request() {
    let mut replica = Replica::new();
    assert_eq!(replica.head.revision(), 1);
    assert_eq!(replica.put(put("a", "1")).unwrap().header.unwrap().revision, 2);
    assert_eq!(replica.delete(del("x", "")).unwrap().header.unwrap().revision, 2);
    assert_eq!(replica.txn(all([op(get("a", ""))])).unwrap().header.unwrap().revision, 2);
    let three = all([op(put("b", "1")), op(del("a", "")), op(put("c", "1"))]);
    assert_eq!(replica.txn(three).unwrap().header.unwrap().revision, 3);
    assert_eq!(replica.dump(), "b=1 c=1");
}

#[test]
fn txn_response_headers_count_preceding_writes() {
    let mut replica = Replica::new();
    replica.put(put("a", "1")).unwrap();
    let answer = replica.txn(all([
        op(get("a", "")),
        op(del("x", "")),
        op(put("b", "1")),
        op(get("a", "")),
        op(del("x", "")),
        op(all([op(put("c", "1"))])),
    ]));
    let revisions = [Some(2), Some(2), Some(3), Some(3), Some(3), Some(0), Some(3)];
    assert_eq!(header_revisions(&answer.unwrap()), revisions);
}

#[test]
fn put_returns_the_previous_pair_on_request() {
    let mut replica = Replica::new();
    let with_previous = |value| PutRequest { prev_kv: true, ..put("a", value) };
    assert_eq!(replica.put(with_previous("1")).unwrap().prev_kv, None);
    let previous = replica.put(with_previous("2")).unwrap().prev_kv.unwrap();
    assert_eq!((&previous.value[..], previous.version, previous.mod_revision), (&b"1"[..], 1, 2));
    assert_eq!(replica.put(put("a", "3")).unwrap().prev_kv, None);
}

#[test]
fn delete_returns_count_and_previous_pairs() {
    let mut replica = Replica::new();
    for key in ["b", "a", "c", "d"] {
        replica.put(put(key, key)).unwrap();
    }
    assert_eq!(replica.delete(del("d", "")).unwrap().prev_kvs, []);
    let request = proto::etcdserverpb::DeleteRangeRequest { prev_kv: true, ..del("a", "c") };
    let answer = replica.delete(request).unwrap();
    let keys: Vec<_> = answer.prev_kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!((answer.deleted, keys), (2, vec![&b"a"[..], b"b"]));
    assert_eq!(replica.dump(), "c=c");
}

#[test]
fn put_can_keep_the_value_or_lease_of_an_existing_key() {
    let mut replica = Replica::new();
    replica.grant(7, 60).unwrap();
    let keep_value = |lease| PutRequest { ignore_value: true, lease, ..put("a", "") };
    let keep_lease = |value| PutRequest { ignore_lease: true, ..put("a", value) };
    assert_eq!(replica.put(keep_value(0)), Err(ErrorKind::KeyNotFound));
    assert_eq!(replica.put(keep_lease("1")), Err(ErrorKind::KeyNotFound));

    replica.put(put("a", "1")).unwrap();
    replica.put(keep_value(7)).unwrap();
    assert_eq!((replica.dump().as_str(), replica.lease_keys(7).as_str()), ("a=1", "a"));
    replica.put(keep_lease("2")).unwrap();
    assert_eq!((replica.dump().as_str(), replica.lease_keys(7).as_str()), ("a=2", "a"));
    replica.put(put("a", "3")).unwrap();
    assert_eq!(replica.lease_keys(7), "", "a put without a lease detaches");
}

#[test]
fn put_checks_the_lease_before_the_key() {
    let mut replica = Replica::new();
    let missing_both = PutRequest { ignore_value: true, ..put_with_lease("a", 7) };
    assert_eq!(replica.put(missing_both.clone()), Err(ErrorKind::LeaseNotFound));
    assert_eq!(replica.txn(all([op(missing_both)])), Err(ErrorKind::LeaseNotFound));
    assert_eq!(replica.head.revision(), 1);
}

#[test]
fn lease_loses_keys_that_are_moved_or_deleted() {
    let mut replica = Replica::new();
    replica.grant(1, 60).unwrap();
    replica.grant(2, 60).unwrap();
    for key in ["a", "b", "c"] {
        replica.put(put_with_lease(key, 1)).unwrap();
    }
    replica.put(put_with_lease("b", 2)).unwrap();
    replica.delete(del("c", "")).unwrap();
    assert_eq!((replica.lease_keys(1).as_str(), replica.lease_keys(2).as_str()), ("a", "b"));
    replica.txn(all([op(del("b", "")), op(put_with_lease("a", 2))])).unwrap();
    assert_eq!((replica.lease_keys(1).as_str(), replica.lease_keys(2).as_str()), ("", "a"));
}

#[test]
fn lease_does_not_keep_log_entries_in_memory() {
    let mut replica = Replica::new();
    replica.grant(1, 60).unwrap();
    let request = InternalRaftRequest { put: Some(put_with_lease("a", 1)), ..Default::default() };
    let entry = entry(2, &request);
    let data = entry.data.clone().unwrap();
    replica.apply_entry(&entry).unwrap();
    replica.publish();
    drop(entry);
    assert!(data.is_unique(), "the machine still holds a slice of the entry");
}

#[test]
fn txn_ranges_see_preceding_writes() {
    let mut replica = Replica::new();
    replica.put(put("a", "1")).unwrap();
    let answer =
        replica.txn(all([op(get("a", "z")), op(put("b", "2")), op(del("a", "")), op(get("a", "z"))]));
    let keys = |range: &proto::etcdserverpb::RangeResponse| {
        range.kvs.iter().map(|kv| kv.key.to_vec()).collect::<Vec<_>>()
    };
    let responses = answer.unwrap().responses.into_iter();
    let ranges = responses.filter_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => Some(keys(&range)),
        _ => None,
    });
    assert_eq!(ranges.collect::<Vec<_>>(), [[b"a"], [b"b"]]);
}

#[test]
fn txn_compares_see_the_state_before_the_transaction() {
    let mut replica = Replica::new();
    let nested = when(version_is("a", 0), vec![op(put("then", ""))], vec![op(put("else", ""))]);
    replica.txn(all([op(put("a", "1")), op(nested)])).unwrap();
    assert_eq!(replica.dump(), "a=1 then=");
}

#[test]
fn txn_changes_nothing_when_refused() {
    let future = RangeRequest { revision: 99, ..get("a", "") };
    let compacted = RangeRequest { revision: 1, ..get("a", "") };
    let unknown_lease = put_with_lease("b", 99);
    let no_value_to_keep = PutRequest { ignore_value: true, ..put("b", "") };
    for (bad, error) in [
        (op(future), ErrorKind::FutureRev),
        (op(compacted), ErrorKind::Compacted),
        (op(unknown_lease), ErrorKind::LeaseNotFound),
        (op(no_value_to_keep), ErrorKind::KeyNotFound),
    ] {
        let mut replica = Replica::new();
        replica.grant(7, 60).unwrap();
        replica.put(put("z", "1")).unwrap();
        replica.put(put("z", "2")).unwrap();
        replica.compact(2).unwrap();
        for depth in 0..3 {
            let mut request = all([op(put_with_lease("a", 7)), op(del("z", "")), bad.clone()]);
            for _ in 0..depth {
                request = all([op(put("outer", "")), op(request)]);
            }
            assert_eq!(replica.txn(request), Err(error));
            assert_eq!((replica.dump().as_str(), replica.head.revision()), ("z=2", 3));
            assert_eq!(replica.lease_keys(7), "");
        }
    }
}

#[test]
fn txn_returns_the_error_of_its_first_invalid_operation() {
    let mut replica = Replica::new();
    let future = || op(RangeRequest { revision: 99, ..get("a", "") });
    let unknown_lease = || op(put_with_lease("a", 99));
    let no_value_to_keep = op(PutRequest { ignore_value: true, ..put("b", "") });
    for (request, error) in [
        (all([future(), unknown_lease()]), ErrorKind::FutureRev),
        (all([unknown_lease(), future()]), ErrorKind::LeaseNotFound),
        (all([op(all([future()])), unknown_lease()]), ErrorKind::FutureRev),
        (all([op(put("a", "1")), op(all([no_value_to_keep])), unknown_lease()]), ErrorKind::KeyNotFound),
    ] {
        assert_eq!(replica.txn(request), Err(error));
    }
    assert_eq!((replica.dump().as_str(), replica.head.revision()), ("", 1));
}

#[test]
fn txn_validates_only_the_branch_that_runs() {
    let mut replica = Replica::new();
    let request = when(version_is("a", 0), vec![op(put("a", "1"))], vec![op(put_with_lease("a", 99))]);
    assert!(replica.txn(request.clone()).unwrap().succeeded);
    assert_eq!(replica.txn(request), Err(ErrorKind::LeaseNotFound));
}

#[test]
fn txn_range_revision_must_exist_before_the_transaction() {
    let mut replica = Replica::new();
    replica.put(put("a", "1")).unwrap();
    let at = |revision| all([op(put("a", "2")), op(RangeRequest { revision, ..get("a", "") })]);
    assert_eq!(replica.txn(at(3)), Err(ErrorKind::FutureRev), "even if the transaction itself makes it");
    assert!(replica.txn(at(-1)).is_ok(), "a store never compacted is compacted to -1");
    assert_eq!(replica.txn(at(-2)), Err(ErrorKind::Compacted));
    replica.compact(2).unwrap();
    assert_eq!(replica.txn(at(-1)), Err(ErrorKind::Compacted));
    assert_eq!(replica.txn(at(1)), Err(ErrorKind::Compacted));
    let answer = replica.txn(at(2)).unwrap();
    let Some(Response::ResponseRange(range)) = &answer.responses[1].response else { panic!("{answer:?}") };
    assert_eq!(&range.kvs[0].value[..], b"1");
    assert_eq!(header_revisions(&answer), [Some(4); 3]);
}

#[test]
fn txn_put_cannot_keep_the_value_of_a_deleted_key() {
    let mut replica = Replica::new();
    replica.put(put("b", "1")).unwrap();
    let keeping = PutRequest { ignore_value: true, ..put("b", "") };
    let request = all([op(del("a", "\0")), op(keeping.clone())]);
    assert_eq!(replica.txn(request), Err(ErrorKind::KeyNotFound));
    assert_eq!(replica.dump(), "b=1");
    replica.txn(all([op(del("c", "\0")), op(keeping)])).unwrap();
    replica.txn(all([op(del("a", "\0")), op(put("b", "2"))])).unwrap();
    assert_eq!(replica.dump(), "b=2");
}

#[test]
fn txn_ignores_an_operation_without_content() {
    let mut replica = Replica::new();
    let answer = replica.txn(all([Default::default(), op(put("a", "1"))])).unwrap();
    assert_eq!(answer.responses[0].response, None);
    assert_eq!(replica.dump(), "a=1");
}

#[test]
fn compare_treats_a_missing_key_as_zero_except_its_value() {
    use CompareResult::*;
    let mut replica = Replica::new();
    for (target, zero, one) in [
        (CompareTarget::Version, TargetUnion::Version(0), TargetUnion::Version(1)),
        (CompareTarget::Create, TargetUnion::CreateRevision(0), TargetUnion::CreateRevision(1)),
        (CompareTarget::Mod, TargetUnion::ModRevision(0), TargetUnion::ModRevision(1)),
        (CompareTarget::Lease, TargetUnion::Lease(0), TargetUnion::Lease(1)),
    ] {
        assert!(holds(&mut replica, compare("a", target, Equal, zero)));
        assert!(holds(&mut replica, compare("a", target, Less, one.clone())));
        assert!(holds(&mut replica, compare("a", target, NotEqual, one)));
    }
    for result in [Equal, Greater, Less, NotEqual] {
        for value in ["", "x"] {
            let operand = TargetUnion::Value(bytes(value));
            assert!(!holds(&mut replica, compare("a", CompareTarget::Value, result, operand)));
        }
    }
}

#[test]
fn compare_of_a_range_must_hold_for_every_key() {
    let mut replica = Replica::new();
    replica.grant(7, 60).unwrap();
    replica.put(put("a", "1")).unwrap();
    replica.put(PutRequest { lease: 7, ..put("b", "2") }).unwrap();
    let over = |compare: Compare, range_end: &str| Compare { range_end: bytes(range_end), ..compare };
    let value =
        |key, value, result| compare(key, CompareTarget::Value, result, TargetUnion::Value(bytes(value)));
    assert!(holds(&mut replica, over(version_is("a", 1), "z")));
    assert!(holds(&mut replica, over(version_is("\0", 1), "\0")));
    assert!(holds(&mut replica, over(value("a", "3", CompareResult::Less), "z")));
    assert!(!holds(&mut replica, over(value("a", "2", CompareResult::Less), "z")));
    assert!(holds(&mut replica, over(value("a", "2", CompareResult::Less), "b")));
    let lease = compare("a", CompareTarget::Lease, CompareResult::Equal, TargetUnion::Lease(7));
    assert!(!holds(&mut replica, over(lease.clone(), "z")));
    assert!(holds(&mut replica, over(Compare { key: bytes("b"), ..lease }, "\0")));
    // An empty range is treated as one missing key.
    assert!(holds(&mut replica, over(version_is("x", 0), "z")));
    assert!(holds(&mut replica, over(version_is("z", 0), "a")));
    assert!(!holds(&mut replica, over(value("x", "", CompareResult::NotEqual), "z")));
}

#[test]
fn compare_accepts_unknown_targets_results_and_operands() {
    let mut replica = Replica::new();
    replica.put(put("a", "1")).unwrap();
    let of = |target: i32, result: i32, target_union| Compare {
        key: bytes("a"),
        target,
        result,
        target_union,
        ..Default::default()
    };
    assert!(holds(&mut replica, of(99, 0, None)), "an unknown target compares equal");
    assert!(!holds(&mut replica, of(99, CompareResult::Less as i32, None)));
    assert!(holds(&mut replica, of(0, 99, None)), "an unknown result always holds");
    assert!(!holds(&mut replica, of(0, 0, None)), "no operand is 0");
    let other_type = Some(TargetUnion::ModRevision(1));
    assert!(!holds(&mut replica, of(0, 0, other_type)), "so is one of another target");
    assert!(holds(&mut replica, of(CompareTarget::Value as i32, CompareResult::Greater as i32, None)));
}

#[test]
fn compaction_refuses_compacted_and_future_revisions() {
    let mut replica = Replica::new();
    assert_eq!(replica.compact(-1), Err(ErrorKind::Compacted));
    replica.compact(0).unwrap();
    assert_eq!(replica.compact(0), Err(ErrorKind::Compacted));
    for value in ["1", "2", "3"] {
        replica.put(put("a", value)).unwrap();
    }
    assert_eq!(replica.compact(5), Err(ErrorKind::FutureRev));
    assert_eq!(replica.compact(3), Ok(state_machine::Effect::Compaction(3)));
    assert_eq!(replica.compact(2), Err(ErrorKind::Compacted));
    assert_eq!(replica.head.revision(), 4);
}

#[test]
fn read_only_txn_returns_the_same_as_in_the_log() {
    let mut replica = Replica::new();
    for key in ["a", "b", "c"] {
        replica.put(put(key, key)).unwrap();
    }
    replica.compact(2).unwrap();
    let requests = [
        all([op(get("a", "z")), op(RangeRequest { revision: 2, ..get("b", "") })]),
        when(
            version_is("a", 2),
            vec![op(get("a", ""))],
            vec![op(RangeRequest { limit: 1, ..get("a", "\0") })],
        ),
        when(version_is("a", 1), vec![], vec![]),
        all([op(RangeRequest { revision: 1, ..get("a", "") })]),
        all([op(RangeRequest { revision: 99, ..get("a", "") })]),
        all([op(RangeRequest { revision: -1, ..get("a", "") })]),
    ];
    for request in requests {
        assert!(state_machine::check::is_read_only(&request));
        let outside = read::txn(&replica.mvcc, &request, Wait::No).map_err(|error| error.kind().unwrap());
        let inside = replica.request(InternalRaftRequest { txn: Some(request), ..Default::default() });
        assert_eq!(outside.map(Outcome::Txn), inside);
    }
}

#[test]
fn range_with_a_non_positive_revision_reads_the_current_one() {
    let mut replica = Replica::new();
    replica.put(put("a", "1")).unwrap();
    replica.put(put("a", "2")).unwrap();
    replica.compact(3).unwrap();
    for revision in [i64::MIN, -1, 0, 3] {
        let request = RangeRequest { revision, ..get("a", "") };
        let answer = read::range(&replica.mvcc, &request, Wait::No).unwrap();
        assert_eq!((answer.count, answer.header.unwrap().revision), (1, 3));
    }
    let request = RangeRequest { revision: 2, ..get("a", "") };
    let error = read::range(&replica.mvcc, &request, Wait::No).unwrap_err();
    assert_eq!(error.kind(), Some(ErrorKind::Compacted));
}

#[test]
fn range_options_take_every_field_of_the_request() {
    let request = RangeRequest {
        key: bytes("a"),
        range_end: bytes("b"),
        limit: 1,
        revision: 2,
        sort_order: range_request::SortOrder::Descend as i32,
        sort_target: range_request::SortTarget::Value as i32,
        serializable: true,
        keys_only: true,
        count_only: true,
        min_mod_revision: 3,
        max_mod_revision: 4,
        min_create_revision: 5,
        max_create_revision: 6,
    };
    let options = mvcc::RangeOptions {
        range: types::KeyRange::Span(bytes("a"), bytes("b")),
        revision: 2,
        limit: 1,
        order: mvcc::SortOrder::Descend,
        target: mvcc::SortTarget::Value,
        keys_only: true,
        count_only: true,
        min_mod: 3,
        max_mod: 4,
        min_create: 5,
        max_create: 6,
        max_bytes: u64::MAX,
    };
    assert_eq!(state_machine::range_options(&request), options);
}

#[test]
fn range_options_convert_sort_orders_and_targets() {
    use mvcc::{SortOrder as Order, SortTarget as Target};
    let options = |sort_order, sort_target| {
        state_machine::range_options(&RangeRequest { sort_order, sort_target, ..get("a", "") })
    };
    for (number, order) in [(0, Order::None), (1, Order::Ascend), (2, Order::Descend), (3, Order::None)] {
        assert_eq!(options(number, 0).order, order);
    }
    let targets = [Target::Key, Target::Version, Target::Create, Target::Mod, Target::Value, Target::Key];
    for (number, target) in (0..).zip(targets) {
        assert_eq!(options(0, number).target, target);
    }
}

#[test]
fn attach_to_a_missing_lease_detaches_the_key() {
    let mut replica = Replica::new();
    replica.grant(7, 60).unwrap();
    state_machine::attach(&mut replica.lessor, b"a", LeaseId(7));
    assert_eq!(replica.lease_keys(7), "a");
    state_machine::attach(&mut replica.lessor, b"a", LeaseId(8));
    assert_eq!(replica.lease_keys(7), "");
    replica.lessor.check().unwrap();
}

#[test]
fn txn_runs_when_deeply_nested() {
    let mut replica = Replica::new();
    let mut request = TxnRequest::default();
    for depth in 0..40 {
        request = all([op(put(&format!("{depth:02}"), "")), op(request)]);
    }
    replica.txn(request).unwrap();
    assert_eq!(replica.head.revision(), 2);
    assert_eq!(replica.dump().split(' ').count(), 40);
}

#[test]
fn least_txn_response_size_counts_only_what_is_returned() {
    let mut replica = Replica::new();
    replica.put(put("a1", &"x".repeat(100_000))).unwrap();
    replica.put(put("b", "1")).unwrap();
    let bytes = |request: TxnRequest| read::txn_bytes_min(&replica.mvcc, &request);
    let list = || vec![op(get("a", "b"))];
    assert!((100_000..101_000).contains(&bytes(when(version_is("b", 1), list(), vec![]))));
    assert_eq!(bytes(when(version_is("b", 2), list(), vec![])), 0);
    assert_eq!(bytes(all([op(del("a1", "")), op(get("a", "b"))])), 0);
    assert!(bytes(all([op(put("c", "")), op(get("a", "b"))])) >= 100_000);
}

#[test]
fn changes_are_measured_by_deleted_keys_and_kept_values() {
    let mut replica = Replica::new();
    for number in 0..20 {
        replica.put(put(&format!("a{number}"), &"x".repeat(10_000))).unwrap();
    }
    let exceeds = |request: TxnRequest, bytes_max| {
        read::may_change_much(&request) && read::changes_exceed(&replica.mvcc, &request, bytes_max)
    };
    let deletion = || vec![op(del("a", "b"))];
    assert!(exceeds(all(deletion()), 5000));
    assert!(!exceeds(all(deletion()), 10_000));
    assert!(!exceeds(when(version_is("a1", 2), deletion(), vec![]), 5000));
    let kept = PutRequest { ignore_value: true, ..put("a1", "") };
    assert!(exceeds(all([op(kept)]), 10_000));
}

#[test]
fn compare_of_many_values_checks_each() {
    let mut replica = Replica::new();
    let key = |number: usize| format!("a{number:02}");
    for number in 0..20 {
        replica.put(put(&key(number), "same")).unwrap();
    }
    replica.put(put("b", "other")).unwrap();
    let are_same = || Compare {
        range_end: bytes("b"),
        ..compare("a", CompareTarget::Value, CompareResult::Equal, TargetUnion::Value(bytes("same")))
    };
    for number in 0..20 {
        assert!(holds(&mut replica, are_same()));
        replica.put(put(&key(number), "other")).unwrap();
        assert!(!holds(&mut replica, are_same()));
        replica.put(put(&key(number), "same")).unwrap();
    }
}

#[test]
fn response_that_nobody_awaits_has_no_values_and_changes_the_same() {
    let deletion = DeleteRangeRequest { prev_kv: true, ..del("a", "b") };
    let plain = InternalRaftRequest { delete_range: Some(deletion.clone()), ..Default::default() };
    let nested = InternalRaftRequest {
        txn: Some(all([op(get("a", "b")), op(all([op(deletion)]))])),
        ..Default::default()
    };
    for request in [plain, nested] {
        let digests = [true, false].map(|is_awaited| {
            let mut replica = Replica::new();
            replica.put(put("a1", "payload")).unwrap();
            let lessor = parking_lot::Mutex::new(lease::Lessor::new(LESSOR));
            let entry = entry(replica.applied + 1, &request);
            let applied =
                replica.machine.apply_for(&mut replica.head, &lessor, &entry, 0, &|_| is_awaited).unwrap();
            assert_eq!(format!("{:?}", applied.outcome).contains("payload"), is_awaited);
            assert_eq!(applied.revision, 3);
            applied.digest
        });
        assert_eq!(digests[0], digests[1]);
    }
}

#[test]
fn txn_response_size_is_that_of_the_larger_branch() {
    let mut replica = Replica::new();
    let large = "x".repeat(100_000);
    replica.put(put("a1", &large)).unwrap();
    replica.put(put("a2", &large)).unwrap();
    replica.put(put("b", "1")).unwrap();
    let bytes = |request: &TxnRequest| read::txn_bytes(&replica.mvcc, request);
    let old = |key: &str, range_end: &str, prev_kv| op(DeleteRangeRequest { prev_kv, ..del(key, range_end) });
    let (one, both) = (100_000..101_000, 200_000..202_000);
    for (expected, ops) in [
        (0..1, vec![]),
        (0..1, vec![op(put("a1", &large))]),
        (1..1_000, vec![op(get("b", ""))]),
        (one.clone(), vec![op(get("a1", "")), op(get("b", ""))]),
        (both.clone(), vec![op(get("a", "b"))]),
        (both.clone(), vec![op(get("a1", "")), op(get("a2", ""))]),
        (0..1, vec![op(RangeRequest { count_only: true, ..get("a", "b") })]),
        (one.clone(), vec![op(RangeRequest { limit: 1, ..get("a", "b") })]),
        (0..1, vec![old("a", "b", false)]),
        (both.clone(), vec![old("a", "b", true)]),
        (both.clone(), vec![op(all([op(get("a", "b"))]))]),
    ] {
        let there = all(ops.clone());
        assert!(expected.contains(&bytes(&there)), "{ops:?}: {}", bytes(&there));
        // The result is the same in either branch, because it is not known which one will run.
        for other in [vec![], vec![op(get("b", ""))]] {
            let [then, otherwise] = [
                when(version_is("b", 1), ops.clone(), other.clone()),
                when(version_is("b", 1), other.clone(), ops.clone()),
            ];
            assert_eq!(bytes(&then), bytes(&there).max(bytes(&all(other))));
            assert_eq!(bytes(&otherwise), bytes(&then));
        }
    }
}

#[test]
fn plain_put_is_an_entry_that_reads_no_value_and_no_range() {
    let mut replica = Replica::new();
    let plain = PutRequest { key: bytes("a"), value: bytes("1"), ..Default::default() };
    replica.put(plain.clone()).unwrap();
    let mut is_plain = |request| state_machine::is_plain_put(&mut replica.head, &entry(2, &request));
    let of_put = |put| InternalRaftRequest { put: Some(put), ..Default::default() };
    let of_txn = |txn| InternalRaftRequest { txn: Some(txn), ..Default::default() };
    let op = |request| RequestOp { request: Some(request) };
    let write = op(Op::RequestPut(plain.clone()));
    let read = op(Op::RequestRange(RangeRequest { key: bytes("a"), ..Default::default() }));
    let update = |compare| when(compare, vec![write.clone()], vec![read.clone()]);

    assert!(is_plain(of_put(plain.clone())));
    assert!(is_plain(of_txn(update(version_is("a", 1)))));

    let value_is = compare("a", CompareTarget::Value, CompareResult::Equal, TargetUnion::Value(bytes("1")));
    let nested = vec![op(Op::RequestTxn(update(version_is("a", 1))))];
    let deletion = DeleteRangeRequest { key: bytes("a"), range_end: bytes("b"), ..Default::default() };
    for request in [
        of_put(PutRequest { prev_kv: true, ..plain.clone() }),
        of_put(PutRequest { ignore_lease: true, ..plain.clone() }),
        of_put(PutRequest { value: vec![0; 1 << 20].into(), ..plain }),
        of_txn(update(version_is("a", 2))),
        of_txn(update(value_is)),
        of_txn(update(Compare { range_end: bytes("b"), ..version_is("a", 1) })),
        of_txn(when(version_is("a", 1), nested, vec![])),
        InternalRaftRequest { delete_range: Some(deletion), ..Default::default() },
    ] {
        assert!(!is_plain(request));
    }
    assert_eq!(replica.head.revision(), 2);
}
