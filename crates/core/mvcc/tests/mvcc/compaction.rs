//! What readers and watchers see during a compaction.

use std::sync::Arc;

use mvcc::{Change, Cursor, RangeError, RangeOptions, ReadError, Wait};
use types::{ErrorKind, KeyRange, Revision};

use crate::hooked::Hooked;
use crate::store::{Store, text};

fn at(revision: i64) -> RangeOptions {
    RangeOptions { revision, ..RangeOptions::new(KeyRange::All) }
}

#[test]
fn compaction_keeps_later_revisions_readable() {
    let mut store = Store::new();
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")] {
        store.put(key, value);
    }
    store.delete("c");
    store.put("a", "3");
    let before: Vec<_> = (4..8).map(|rev| store.mvcc.range(&at(rev), Wait::No).unwrap()).collect();
    store.compact(4);
    let after: Vec<_> = (4..8).map(|rev| store.mvcc.range(&at(rev), Wait::No).unwrap()).collect();
    assert_eq!(before, after);
    assert_eq!(store.mvcc.range(&at(3), Wait::No), Err(RangeError::Compacted));
    assert_eq!(store.mvcc.view_at(3).err(), Some(ErrorKind::Compacted));
    assert_eq!(store.mvcc.view_at(8).err(), Some(ErrorKind::FutureRev));
    assert_eq!(store.mvcc.view_at(4).unwrap().count(&KeyRange::All, Wait::Yes), Ok(2));
}

/// A store in which the first read of a value replaces the newest revision and compacts everything before it.
fn overtaken() -> Store {
    let hooked = Arc::new(Hooked::default());
    let mut store = Store::over(hooked.values.clone(), hooked.clone());
    store.put("a", "old");
    let mut writer = Store {
        values: store.values.clone(),
        mvcc: store.mvcc.clone(),
        head: mvcc::Head::new(store.mvcc.clone()),
    };
    *hooked.before_read.lock().unwrap() = Some(Box::new(move || {
        let rev = writer.put("a", "new");
        writer.compact(rev);
    }));
    store
}

#[test]
fn view_passed_by_a_compaction_returns_an_error() {
    let store = overtaken();
    assert_eq!(store.mvcc.view().range(&at(0), Wait::Yes), Err(RangeError::Compacted));
    let store = overtaken();
    assert_eq!(store.mvcc.range(&at(2), Wait::Yes), Err(RangeError::Compacted));
    let store = overtaken();
    assert_eq!(store.mvcc.previous(b"a", 3, Wait::Yes), Ok(None));
}

#[test]
fn range_at_current_revision_retries_after_a_compaction() {
    let store = overtaken();
    let answer = store.mvcc.range(&at(0), Wait::Yes).unwrap();
    assert_eq!((text(&answer.kvs), answer.revision), (vec![("a".into(), "new".into())], 3));
}

#[test]
fn missing_value_is_not_reported_as_compacted() {
    let mut store = Store::new();
    store.put("a", "1");
    store.values.remove(&[Revision::new(2, 0)]);
    let gone = ReadError::Gone(Revision::new(2, 0));
    assert_eq!(store.mvcc.range(&at(0), Wait::Yes), Err(gone.clone().into()));
    assert_eq!(store.head.begin().value(Revision::new(2, 0)), Err(gone));
}

#[test]
fn non_blocking_read_fails_and_can_be_repeated() {
    let hooked = Arc::new(Hooked { on_disk: true, ..Hooked::default() });
    let mut store = Store::over(hooked.values.clone(), hooked);
    store.put("a", "1");
    store.put("b", "1");
    let view = store.mvcc.view();
    let would_block = || RangeError::Read(ReadError::WouldBlock);
    assert_eq!(view.range(&at(0), Wait::No), Err(would_block()));
    assert_eq!(view.range(&RangeOptions { count_only: true, ..at(0) }, Wait::No).unwrap().count, 2);
    assert_eq!(view.range(&RangeOptions { keys_only: true, ..at(0) }, Wait::No).unwrap().kvs.len(), 2);
    let mut cursor = Cursor::default();
    let mut keys = vec![];
    while !cursor.is_done() {
        assert_eq!(view.chunk(&KeyRange::All, false, &mut cursor, 1, Wait::No).unwrap_or_default(), [""; 0]);
        let chunk = view.chunk(&KeyRange::All, false, &mut cursor, 1, Wait::Yes).unwrap();
        keys.extend(text(&chunk).into_iter().map(|(key, _)| key));
    }
    assert_eq!(keys, ["a", "b"]);
}

/// Revision, key and kind of each change.
fn seen(changes: &[Change]) -> Vec<(i64, String, bool)> {
    let key = |change: &Change| text(std::slice::from_ref(&change.kv)).remove(0).0;
    changes.iter().map(|change| (change.rev.main, key(change), change.tombstone)).collect()
}

#[test]
fn history_starts_at_the_compact_revision() {
    // The result must not depend on whether the store has dropped the compacted changes already.
    for dropped in [false, true] {
        let mut store = Store::new();
        store.put("a", "1");
        store.put("b", "1");
        let mut txn = store.head.begin();
        txn.put(b"a", b"2", types::LeaseId(0));
        txn.delete_range(&KeyRange::One("b".into()));
        txn.finish();
        store.publish();
        store.put("a", "3");
        store.delete("a");
        let all = [
            (2, "a", false),
            (3, "b", false),
            (4, "a", false),
            (4, "b", true),
            (5, "a", false),
            (6, "a", true),
        ];
        let all = all.map(|(rev, key, tombstone)| (rev, key.to_owned(), tombstone));
        let history = |store: &Store, from| store.mvcc.history(Revision::new(from, 0), i64::MAX, 1 << 20);
        assert_eq!(seen(&history(&store, 0).unwrap().changes), all);

        store.head.compact(4).unwrap();
        store.publish();
        if dropped {
            let step = store.mvcc.compact_step(&mut Cursor::default(), usize::MAX);
            assert_eq!(step.dropped.len(), 2);
            store.values.remove(&step.dropped);
        }
        assert_eq!(history(&store, 3).err(), Some(RangeError::Compacted));
        assert_eq!(seen(&history(&store, 4).unwrap().changes), all[2..], "a tombstone at 4 is still seen");
        store.head.compact(5).unwrap();
        store.publish();
        assert_eq!(seen(&history(&store, 5).unwrap().changes), all[4..]);
        store.head.compact(6).unwrap();
        store.publish();
        store.put("c", "1");
        assert_eq!(seen(&history(&store, 6).unwrap().changes), [all[5].clone(), (7, "c".into(), false)]);
    }
}

#[test]
fn history_is_returned_in_parts_up_to_the_requested_end() {
    let mut store = Store::new();
    for n in 0..10 {
        store.put("a", &format!("{n}"));
    }
    let mut next = Some(Revision::new(3, 0));
    let mut revs = vec![];
    while let Some(from) = next {
        let piece = store.mvcc.history(from, 9, 100).unwrap();
        assert!((1..=3).contains(&piece.changes.len()));
        revs.extend(piece.changes.iter().map(|change| change.rev.main));
        next = piece.next;
    }
    assert_eq!(revs, (3..=9).collect::<Vec<_>>());
}

#[test]
fn previous_value_is_from_before_the_transaction() {
    let mut store = Store::new();
    store.put("a", "1");
    let mut txn = store.head.begin();
    txn.delete_range(&KeyRange::All);
    txn.put(b"a", b"2", types::LeaseId(0));
    txn.finish();
    store.publish();
    let previous = |store: &Store, main| {
        let kv = store.mvcc.previous(b"a", main, Wait::Yes).unwrap()?;
        Some(text(&[kv]).remove(0).1)
    };
    assert_eq!(previous(&store, 2), None);
    assert_eq!(previous(&store, 3).as_deref(), Some("1"));
    assert_eq!(previous(&store, 4).as_deref(), Some("2"));
    store.compact(3);
    assert_eq!(previous(&store, 3), None, "compacted");
    assert_eq!(previous(&store, 4).as_deref(), Some("2"));
}
