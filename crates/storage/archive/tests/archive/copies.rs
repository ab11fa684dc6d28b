//! Copies of all members of a cluster, and members that only look like one.

use archive::{Error, Fault, Target};
use mvcc::Table;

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
        for node in &mut *nodes {
            let _ = (node.tick(), node.status());
        }
    }
}

fn assert_apart(origin: &[Node], copy: &[Node]) {
    assert!(matches!(
        origin[0].archive.history(None),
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
        all.retain(|name| name.starts_with(&history));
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
fn clusters_that_differ_only_in_users_never_share_a_history() {
    for origin_is_first in [false, true] {
        let (_, archive) = new_archive();
        let mut origin = cluster(&archive);
        // Nothing tells this copy from a restart after a loss of power.
        let mut copy = origin.each_ref().map(copy_of);
        add_user(&mut origin, "of the origin");
        add_user(&mut copy, "of the copy");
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
        assert_eq!(archive.histories().unwrap().len(), 1);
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
fn retention_keeps_only_the_last_starts_of_a_member() {
    let (bucket, archive) = new_archive();
    let mut node = Node::start(&archive);
    for _ in 0..20 {
        node = node.restart();
        node.wait(1);
    }
    assert_eq!((names(&bucket, "starts/").len(), node.problem()), (8, None));
}
