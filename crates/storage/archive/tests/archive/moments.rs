//! Tests of restores to a revision or a time.

use archive::Target;
use mvcc::Table;
use proto::keelson::v1::ArchiveReadRequest;
use sim_bucket::Fault;
use types::LeaseId;

use crate::common::{Node, START_SECS, load, nearest, new_archive, restore};

#[test]
fn archive_restores_each_revision_with_its_leases_despite_compactions() {
    let (_, archive) = new_archive();
    let (mut node, mut states) = (Node::start(&archive), Vec::new());
    for number in 0..60i64 {
        node.put(&format!("key{}", number % 5), &number.to_string().repeat(40));
        node.set_row(Table::Lease, &(number / 2).to_be_bytes(), number % 2 == 0);
        states.push(node.state());
        if number % 7 == 0 {
            node.compact();
        }
        if number % 20 == 19 {
            node.wait(1);
        }
    }
    for state in states {
        assert_eq!(restore(&node.history(), Target::Revision(state.revision)), Ok(state));
    }
    assert_eq!(nearest(restore(&node.history(), Target::Revision(62))), [Some(61), None]);
}

#[test]
fn archive_restores_a_time_with_the_users_of_that_second() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.wait(1);
    node.set_row(Table::AuthUsers, b"alice", true);
    node.put("key", "value");
    node.wait(10);
    let (before, secs) = (node.state(), node.secs);
    node.set_row(Table::AuthUsers, b"alice", false);
    node.wait(1);
    let at = |secs| restore(&node.history(), Target::Time(secs));
    assert_eq!([at(secs - 5), at(secs), at(secs + 1)], [before.clone(), before, node.state()].map(Ok));
    assert_eq!([nearest(at(START_SECS)), nearest(at(secs + 2))], [[None, Some(1)], [Some(2), None]]);
}

#[test]
fn archive_refuses_a_time_at_which_no_member_has_noted_the_revision() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.wait(1);
    node.put("key", "value");
    node.secs += 10;
    node.wait(1);
    assert_eq!(nearest(restore(&node.history(), Target::Time(node.secs - 1))), [Some(1), Some(2)]);
}

#[test]
fn archive_of_an_idle_cluster_makes_no_requests_between_its_marks() {
    let (bucket, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.put("key", "value");
    node.wait(100);
    let objects = bucket.objects.lock().clone();
    bucket.faults.lock().push_back(Fault::LostRequest);
    // An entry without an effect, such as that of a new leader.
    node.commit();
    node.wait(150);
    assert_eq!((bucket.objects.lock().clone(), bucket.faults.lock().len()), (objects, 1));
}

#[test]
fn archive_gets_compacted_changes_after_an_outage_and_a_restart() {
    let (_, archive) = new_archive();
    let (mut node, mut states) = (Node::start(&archive), Vec::new());
    for number in 0..30 {
        node.put("key", &number.to_string().repeat(100));
        states.push(node.state());
    }
    node.compact();
    let mut node = node.restart();
    node.put("key", "later");
    node.compact();
    assert!(node.store.held_bytes() > 0);
    node.wait(1);
    assert_eq!(node.store.held_bytes(), 0);
    for state in states {
        assert_eq!(restore(&node.history(), Target::Revision(state.revision)), Ok(state));
    }
}

#[test]
fn archive_gives_a_key_a_lease_if_the_row_was_lost_in_a_restart() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.set_row(Table::Lease, &5i64.to_be_bytes(), true);
    node.head.begin().put(b"lock", b"", LeaseId(5));
    node.commit();
    let locked = node.state();
    node.delete_all();
    node.set_row(Table::Lease, &5i64.to_be_bytes(), false);
    let mut node = node.restart();
    node.wait(1);
    assert_eq!(restore(&node.history(), Target::Revision(2)), Ok(locked));
    assert_eq!(restore(&node.history(), Target::Latest), Ok(node.state()));
}

#[test]
fn archive_shows_a_gap_if_the_store_has_dropped_changes() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.put("key", "archived");
    node.wait(1);
    node.store.hold(i64::MAX, 0);
    (0..30).for_each(|number| node.put("key", &number.to_string().repeat(100)));
    node.compact();
    node.wait(1);
    let history = node.history();
    let spans = history.summary().unwrap().spans;
    assert_eq!(
        spans.iter().map(|it| (it.first.revision, it.last.revision)).collect::<Vec<_>>(),
        [(1, 2), (32, 32)]
    );
    assert_eq!(nearest(restore(&history, Target::Revision(10))), [Some(2), Some(32)]);
    assert_eq!(restore(&history, Target::Latest), Ok(node.state()));
}

#[test]
fn archive_never_restores_half_of_a_large_transaction() {
    let (bucket, archive) = new_archive();
    let mut node = Node::start(&archive);
    let before = node.state();
    let mut txn = node.head.begin();
    for key in 0..100 {
        txn.put(&[key], &[key; 200], LeaseId(0));
    }
    txn.finish();
    node.commit();
    bucket.faults.lock().extend([Fault::None, Fault::LostResponse]);
    assert!(node.tick().is_err());
    assert_eq!(restore(&node.history(), Target::Latest), Ok(before));
    node.wait(2);
    assert_eq!(restore(&node.history(), Target::Latest), Ok(node.state()));
}

#[test]
fn archive_sends_only_the_changes_of_the_range() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    ["a", "b", "c", "b"].iter().for_each(|key| node.put(key, "value"));
    node.wait(1);
    let request = ArchiveReadRequest { key: "b".into(), revision: 4, ..Default::default() };
    let (mut sent, mut revision) = (Vec::new(), 0);
    let result = node.history().send_changes(&request, &mut |message| {
        sent.extend(message.changes.iter().map(|change| change.main));
        revision = message.revision;
        true
    });
    assert_eq!((result, sent, revision), (Ok(()), vec![3], 4));
}

#[test]
fn quiet_second_is_restored_up_to_the_last_check_stop_or_periodic_mark() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.put("key", "value");
    let evidences: [fn(&mut Node); 3] = [|it| drop(it.check()), |it| it.flush().unwrap(), |it| it.wait(300)];
    for add_evidence in evidences {
        node.wait(20);
        let wanted = Target::Time(node.secs - 5);
        assert_eq!(nearest(restore(&node.history(), wanted)), [Some(2), None]);
        add_evidence(&mut node);
        assert_eq!(restore(&node.history(), wanted), Ok(node.state()));
    }
}

#[test]
fn moment_between_an_outage_and_a_restart_has_no_known_tables() {
    let (_, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.set_row(Table::AuthUsers, b"dismissed", true);
    node.put("key", "archived");
    node.put("key", "archived too");
    node.wait(1);
    node.set_row(Table::AuthUsers, b"dismissed", false);
    // These need several sections.
    (0..40).for_each(|_| node.put("key", &"x".repeat(500)));
    let mut node = node.restart();
    node.wait(1);
    let has_tables = |revision| load(&node.history(), Target::Revision(revision)).unwrap().has_tables;
    assert_eq!([2, 3, 5, 42, 43].map(has_tables), [true, false, false, false, true]);
}

#[test]
fn time_of_a_base_in_a_quiet_cluster_is_restored_a_second_later() {
    let mut node = Node::new(&new_archive().1, 1);
    node.upload().unwrap();
    node.wait(1);
    let shown = Target::Time(node.status().unwrap().summary.spans[0].last.secs);
    assert!(restore(&node.history(), shown).unwrap_err().to_string().contains("give a revision"));

    node.wait(1);
    assert_eq!(restore(&node.history(), shown), Ok(node.state()));
}
