//! Requests of a member with a damaged store.

use bytes::Bytes;
use sim_disk::Keep;
use state_transfer::{decode_records, decode_state, read_records, record_requests};
use store::ChangeSize;
use types::Revision;

use crate::common::Member;

/// The revisions that a member provides. Their `KeyValue`s must be those of `own`.
fn provided(own: &Member, donor: &Member) -> Vec<Revision> {
    let snapshot = own.store.snapshot().unwrap();
    let requests = record_requests(&snapshot.sizes().collect::<Vec<_>>());
    let responses = requests.into_iter().map(|request| read_records(&donor.store, request).unwrap());
    let copies = responses.flat_map(|response| decode_records(response).unwrap());
    let check = |(rev, kv)| {
        assert_eq!(snapshot.changes_from(rev).next().unwrap().unwrap().kv, kv);
        rev
    };
    copies.map(check).collect()
}

#[test]
fn donor_provides_only_the_changes_that_it_can_read() {
    let own = Member::with_entries(100);
    let all: Vec<Revision> = own.store.snapshot().unwrap().sizes().map(|it| it.rev).collect();
    assert_eq!(provided(&own, &Member::with_entries(100)), all);

    let behind = Member::with_entries(90);
    let older = all.iter().filter(|rev| rev.main <= behind.mvcc.current());
    assert!(provided(&own, &behind).iter().eq(older));

    let compacted = provided(&own, &Member::with_entries(130).after_crash(Keep::None));
    assert!(!compacted.is_empty() && compacted.len() < all.len());

    let damaged = Member::with_entries(100).after_crash(Keep::None);
    for (path, bytes) in damaged.disk.files() {
        if path.extension().is_some_and(|it| it == "seg") && bytes.len() > 500 {
            damaged.disk.damage(&path, bytes.len() - 400, &[0xff; 200]);
        }
    }
    let intact = provided(&own, &damaged);
    assert!(!intact.is_empty() && intact.len() < all.len());
    assert!(damaged.store.has_known_damage());
}

#[test]
fn record_requests_are_bounded_and_take_any_revision() {
    let changes = |kv_len| {
        let size = |main| ChangeSize { rev: Revision::new(main, u32::MAX), tombstone: false, kv_len };
        (0..1500).flat_map(|n| [i64::MIN + n, i64::MAX - n]).map(size).collect::<Vec<_>>()
    };
    assert_eq!(record_requests(&changes(1 << 20)).len(), 750);
    let (requests, donor) = (record_requests(&changes(1)), Member::with_entries(10));
    assert_eq!(requests.len(), 3);
    for request in requests {
        assert!(request.len() < 64 << 10);
        let response = read_records(&donor.store, request).unwrap();
        assert!(decode_records(response).unwrap().is_empty());
    }
    assert!(read_records(&donor.store, Bytes::from_static(b"no request")).is_err());
}

#[test]
fn fetched_state_is_completed_while_the_donor_writes_and_compacts() {
    let (mut donor, mut own) = (Member::with_entries(200), Member::with_entries(0));
    let mut responses = 0;
    let message = loop {
        donor.apply_until(donor.index + 1);
        let position = own.handle(Bytes::new()).unwrap().position;
        let response = donor.source().respond(position, Some(donor.snapshot_message()));
        let messages = decode_state(response.unwrap()).unwrap().into_iter();
        responses += 1;
        if let Some(message) = messages.filter_map(|it| own.handle(it).unwrap().message).next() {
            break message;
        }
    };
    assert!(responses > 3);
    own.install(message.snapshot.unwrap().metadata.unwrap().index);
    assert_eq!(own.content(), donor.content());
}
