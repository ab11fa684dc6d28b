//! Copies of all members of a cluster, and members that only look like one.

use std::collections::BTreeMap;

use archive::{Error, Target};
use mvcc::Table;
use sim_bucket::Fault;

use crate::common::{Node, TestArchive, names, new_archive, restore, restore_default};

/// Member 1 uploads.
fn cluster(archive: &TestArchive) -> [Node; 3] {
    let mut nodes = [1, 2, 3].map(|id| Node::new(archive, id));
    put(&mut nodes, "precious");
    wait(&mut nodes, 2);
    nodes
}

fn copy_of(origin: &Node) -> Node {
    let mut copy = Node::new(&origin.archive, origin.id);
    copy.copy_record_of(origin);
    copy.put("key", "precious");
    copy
}

/// A member without a record, which has caught up with `peer`.
fn new_member(peer: &Node, id: u64) -> Node {
    let mut node = Node::new(&peer.archive, id);
    node.secs = peer.secs;
    node.put("key", "precious");
    node
}

fn put(nodes: &mut [Node], value: &str) {
    nodes.iter_mut().for_each(|node| node.put("key", value));
}

fn add_user(nodes: &mut [Node], name: &str) {
    for node in nodes {
        node.set_row(Table::AuthUsers, name.as_bytes(), true);
    }
}

fn wait(nodes: &mut [Node], secs: usize) {
    for _ in 0..secs {
        let records: BTreeMap<_, _> = nodes.iter().map(Node::record).collect();
        for node in &mut *nodes {
            node.peer_records.clone_from(&records);
            let _ = (node.tick(), node.status());
        }
    }
}

fn assert_apart(origin: &[Node], copy: &[Node]) {
    assert!(matches!(
        origin[0].archive.inner.history(None),
        Err(Error::Ambiguous { .. })
    ));
    for node in origin.iter().chain(copy) {
        assert_eq!(restore(&node.history(), Target::Latest), Ok(node.state()));
        assert!(matches!(node.problem(), Some(Error::Rivals(_))));
    }
}

#[test]
fn copy_of_a_whole_cluster_never_writes_into_the_history_of_its_restarted_origin() {
    let (bucket, archive) = new_archive();
    let origin = cluster(&archive);
    let mut copy = origin.each_ref().map(copy_of);
    let mut origin = origin.map(Node::restart);
    wait(&mut origin, 1);
    let (history, objects) = (format!("{}/", origin[0].history().name), names(&bucket, ""));
    let of_origin = || {
        let mut all = names(&bucket, "");
        all.retain(|name| name.starts_with(&history) && !name.ends_with("/disputed"));
        all
    };
    put(&mut copy, "junk");
    assert!(matches!(copy[0].tick(), Err(Error::Displaced(_))));
    assert!(matches!(copy[0].try_check(), Err(Error::Displaced(_))));
    wait(&mut copy, 80);
    assert_eq!(restore_default(&archive, Target::Latest), Ok(origin[0].state()));
    wait(&mut copy, 20);
    assert_eq!(of_origin(), objects);
    assert_apart(&origin, &copy);
}

#[test]
fn new_or_emptied_member_of_a_copy_never_writes_into_the_history_of_the_origin() {
    for id in [3, 4] {
        let (bucket, archive) = new_archive();
        let origin = cluster(&archive);
        let history = format!("{}/", origin[0].history().name);
        let objects = names(&bucket, &history);
        let mut copy = vec![
            copy_of(&origin[0]),
            copy_of(&origin[1]),
            new_member(&origin[0], id),
        ];
        copy.iter_mut().for_each(Node::forget_runs);
        put(&mut copy, "junk");
        wait(&mut copy, 40);
        assert!(matches!(copy[2].tick(), Err(Error::Displaced(_))));

        // The new member starts again while the others are away.
        let new = copy.remove(2).restart();
        copy.push(new);
        copy[..2].iter_mut().for_each(|it| it.has_quorum = false);
        wait(&mut copy, 5);
        assert!(matches!(copy[2].tick(), Err(Error::Unconfirmed(_))));
        assert_eq!(restore_default(&archive, Target::Latest), Ok(origin[0].state()));

        copy[..2].iter_mut().for_each(|it| it.has_quorum = true);
        wait(&mut copy, 100);
        assert_apart(&origin, &copy);

        // The origin's history now comes first, and the store has its last change.
        archive
            .inner
            .choose(&origin[0].history().name.to_string())
            .unwrap();
        let new = copy.remove(2).restart();
        copy.push(new);
        wait(&mut copy, 2);
        assert_eq!(copy[2].history().name, copy[0].history().name);
        let sections = |names: Vec<String>| names.iter().filter(|it| it.contains("changes/")).count();
        assert_eq!(sections(names(&bucket, &history)), sections(objects));
    }
}

#[test]
fn new_member_of_a_copy_begins_a_history_if_the_others_are_removed() {
    // Either the copied member or the new one has reached the storage before the removal.
    for witness in [0, 1] {
        let (_, archive) = new_archive();
        let origin = cluster(&archive);
        let mut copy = [copy_of(&origin[0]), new_member(&origin[0], 4)];
        copy[0].forget_runs();
        put(&mut copy, "junk");
        copy[1].peer_records = [copy[0].record()].into();
        assert!(matches!(copy[witness].tick(), Err(Error::Displaced(_))));

        let mut origin = origin.map(Node::restart);
        wait(&mut origin, 1);
        let [_, new] = copy;
        let mut copy = [new.restart()];
        wait(&mut copy, 3);
        assert_apart(&origin, &copy);
    }
}

#[test]
fn new_member_needs_a_confirmation_only_for_a_disputed_history() {
    for is_disputed in [false, true] {
        let (_, archive) = new_archive();
        let mut nodes = Vec::from(cluster(&archive));
        if is_disputed {
            let mut copy = copy_of(&nodes[0]);
            copy.forget_runs();
            assert!(matches!(copy.tick(), Err(Error::Displaced(_))));
        }
        nodes.push(new_member(&nodes[0], 4));
        // Without the others, it is like the only member with an archive in a cluster of Go members.
        nodes.drain(..if is_disputed { 2 } else { 3 });
        put(&mut nodes, "later");
        wait(&mut nodes, 100);
        assert_eq!(archive.inner.histories().unwrap().len(), 1);
        assert!(nodes.iter().all(|it| it.problem().is_none()));
    }
}

#[test]
fn members_that_are_killed_before_they_record_their_history_stay_in_it() {
    for killed in [&[0][..], &[1], &[1, 2], &[0, 1, 2]] {
        let (_, archive) = new_archive();
        let mut nodes = Vec::from(cluster(&archive));
        put(&mut nodes, "not archived yet");
        for &number in killed {
            let mut node = nodes.remove(number).restart();
            node.last_history = None;
            nodes.insert(number, node);
        }
        let mut new = new_member(&nodes[0], 4);
        new.put("key", "not archived yet");
        nodes.insert(0, new);
        wait(&mut nodes, 100);
        assert_eq!(archive.inner.histories().unwrap().len(), 1);
        assert!(nodes.iter().all(|it| it.problem().is_none()), "{killed:?}");
    }
}

#[test]
fn copy_that_was_made_block_by_block_parts_from_its_origin_once_both_write() {
    let changes: [fn(&mut [Node], &str); 2] = [add_user, put];
    for (change, origin_is_first) in changes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (_, archive) = new_archive();
        let mut origin = cluster(&archive);
        // Nothing tells this copy from a restart after a loss of power.
        let mut copy = origin.each_ref().map(copy_of);
        change(&mut origin, "of the origin");
        change(&mut copy, "of the copy");
        if origin_is_first {
            wait(&mut origin, 2);
        }
        for _ in 0..100 {
            wait(&mut copy, 1);
            wait(&mut origin, 1);
        }
        assert_apart(&origin, &copy);
    }
}

#[test]
fn member_with_an_old_directory_stays_in_the_history_of_its_cluster() {
    for number in [0, 1] {
        let (_, archive) = new_archive();
        let nodes = cluster(&archive);
        let old = copy_of(&nodes[number]);
        let mut nodes = nodes.map(Node::restart);
        wait(&mut nodes, 1);
        nodes[number] = old;
        wait(&mut nodes, 100);
        put(&mut nodes, "later");
        wait(&mut nodes, 100);
        assert_eq!(archive.inner.histories().unwrap().len(), 1);
        assert_eq!(nodes.each_ref().map(Node::problem), [None, None, None]);
    }
}

#[test]
fn member_with_an_old_directory_does_not_leave_because_of_an_outage() {
    let (bucket, archive) = new_archive();
    let nodes = cluster(&archive);
    let old = copy_of(&nodes[0]);
    let mut nodes = nodes.map(Node::restart);
    wait(&mut nodes, 1);
    nodes[0] = old;
    wait(&mut nodes, 1);
    bucket.faults.lock().extend(vec![Fault::LostRequest; 100_000]);
    put(&mut nodes, "later");
    wait(&mut nodes, 100);
    bucket.faults.lock().clear();
    wait(&mut nodes, 100);
    assert_eq!(restore_default(&archive, Target::Latest), Ok(nodes[0].state()));
}

#[test]
fn last_member_continues_the_section_of_a_removed_one_after_a_kill() {
    let (_, archive) = new_archive();
    let [_, mut last, _] = cluster(&archive);
    last.is_alone = true;
    let mut last = last.restart();
    last.has_peers = false;
    last.put("key", "later");
    last.wait(2);
    assert_eq!((last.history().name.generation, last.problem()), (1, None));
}

#[test]
fn upload_that_arrives_after_the_next_start_is_no_sign_of_a_copy() {
    let (bucket, archive) = new_archive();
    let mut node = Node::start(&archive);
    node.is_alone = true;
    node.put("key", "late");
    node.wait(2);
    let mut node = node.restart();
    node.wait(1);
    // The announcement names an earlier section than the last one of the run before.
    let name = format!("{}/starts/1-3-1-{:x}", node.history().name, node.run);
    bucket.objects.lock().insert(name, Default::default());
    assert_eq!(node.problem(), None);
    node.wait(2);
    assert_eq!(restore_default(&archive, Target::Latest), Ok(node.state()));
}

#[test]
fn other_members_accept_an_upload_that_arrives_after_the_next_start() {
    let (bucket, archive) = new_archive();
    let mut nodes = cluster(&archive);
    put(&mut nodes, "late");
    wait(&mut nodes, 1);
    let [first, second, third] = nodes;
    let mut nodes = [first.restart(), second, third];
    wait(&mut nodes, 1);
    // The announcement names an earlier section than the last one of the run before.
    let name = format!("{}/starts/1-3-1-{:x}", nodes[0].history().name, nodes[0].run);
    bucket.objects.lock().insert(name, Default::default());
    wait(&mut nodes, 2);
    assert_eq!(nodes.each_ref().map(Node::problem), [None, None, None]);
    // Another member takes over after that section.
    put(&mut nodes, "later");
    nodes[1].unreachable = vec![1];
    nodes[1].wait(2);
    assert_eq!(restore_default(&archive, Target::Latest), Ok(nodes[1].state()));
}

#[test]
fn retention_keeps_only_the_last_starts_of_a_member() {
    let (bucket, archive) = new_archive();
    let mut node = Node::start(&archive);
    for _ in 0..20 {
        node = node.restart();
        node.wait(1);
    }
    assert_eq!((names(&bucket, "starts/").len(), node.problem()), (8, None));
}
