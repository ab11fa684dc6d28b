//! Migrations from the etcd of Debian's stable releases, whose database has outdated rows about members.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use conformance::cluster::kept_data::KeptData;
use conformance::trial::{Trial, TrialError, TrialResult, relayed_network};
use disk::RealDisk;
use futures_util::future::try_join_all;
use grpc::etcdserverpb::cluster_client::ClusterClient;
use proto::authpb::Permission;
use proto::etcdserverpb::*;
use serde_json::Value;
use testkit::command::member_flags;
use testkit::command::{convert_to_etcd, run_on_thread};
use testkit::ports::Ports;
use testkit::tools::Tools;
use testkit::{Cluster, Server, binaries, eventually, http};
use wal::{SnapDir, Wal};

/// etcd 3.5 keeps this many entries before its raft snapshot. A member that needs more gets the snapshot.
const CATCH_UP_ENTRIES: usize = 5000;

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("migration_from_debian_13_takes_the_members_from_the_log", async |tools| {
            let (mut cluster, mut kept_data) = cluster_with_a_past(tools, &[]).await?;
            migrate(tools, &mut cluster, &mut kept_data).await
        })
        .with_etcd(),
        Trial::new("migration_from_debian_13_takes_the_members_from_snapshots", async |tools| {
            let (mut cluster, mut kept_data) = cluster_with_a_past(tools, &["--snapshot-count=1000"]).await?;
            add_keelson_by_snapshot(tools, &mut cluster).await?;
            migrate(tools, &mut cluster, &mut kept_data).await
        })
        .with_etcd(),
        Trial::new("migration_keeps_what_only_older_releases_store", keep_what_later_releases_do_not_store)
            .with_etcd(),
        Trial::new("backup_that_etcdctl_3_4_has_restored_is_served", restore_by_3_4).with_etcd(),
        Trial::new("outdated_member_list_is_reported_and_mended_as_advised", mend_outdated_list),
    ]
}

fn program(debian_release: u32, name: &str) -> TrialResult<PathBuf> {
    let path = binaries::of_debian(debian_release).join(name);
    if path.exists() { Ok(path) } else { Err(TrialError::Unsupported("run `cargo xtask reference`".into())) }
}

/// Returns three members of etcd 3.5.16, of which one was added as a learner on 3.4, and one on 3.5. The
/// third has moved to another peer URL. The first member of the cluster is removed.
async fn cluster_with_a_past(tools: &Tools, flags: &[&str]) -> TrialResult<(Cluster, KeptData)> {
    let (etcd_3_4, etcd_3_5) = (program(12, "etcd")?, program(13, "etcd")?);
    let flags: Vec<String> = flags.iter().chain(&["--bcrypt-cost=4"]).map(ToString::to_string).collect();
    let mut cluster = Cluster::start_in(relayed_network()?, &[&etcd_3_4, &etcd_3_4], &flags).await?;
    let added = cluster.add_learner(&etcd_3_4).await?;
    cluster.promote(added).await?;
    let kept_data = KeptData::create(tools, &cluster).await?;

    for number in cluster.running() {
        restart_as(&mut cluster, number, &etcd_3_5).await?;
    }
    eventually("the cluster is at version 3.5", async || {
        let versions = get(cluster[0].address(), "/version").await?;
        if versions["etcdcluster"] == "3.5.0" { Ok(()) } else { Err(versions.to_string()) }
    })
    .await?;

    move_to_another_peer_url(&mut cluster, 1).await?;
    let added = cluster.add_learner(&etcd_3_5).await?;
    cluster.promote(added).await?;
    cluster.remove_member(0).await?;
    Ok((cluster, kept_data))
}

/// etcd 3.4.23 accepts a permission for an empty range, and drops a deletion at the compact revision, as the
/// first releases of 3.5 do.
async fn keep_what_later_releases_do_not_store(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &[&program(12, "etcd")?], &[]).await?;
    let role = AuthRoleAddRequest { name: "nothing".into() };
    cluster[0].role_add(role).await?;
    let perm = Permission { key: "b".into(), range_end: "a".into(), ..Permission::default() };
    let grant = AuthRoleGrantPermissionRequest { name: "nothing".into(), perm: Some(perm) };
    cluster[0].role_grant_permission(grant).await?;

    cluster[0].put_eventually("deleted", "").await?;
    let delete = DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
    let deleted = cluster[0].delete_range(delete).await?;
    let compact = CompactionRequest { revision: deleted.header.unwrap().revision, physical: true };
    cluster[0].compact(compact).await?;

    restart_as(&mut cluster, 0, &program(13, "etcd")?).await?;
    cluster[0].put_eventually("kept", "").await?;
    let hash_in_etcd = cluster.wait_for_equal_hashes().await?;
    restart_as(&mut cluster, 0, &tools.ours).await?;
    assert_eq!(cluster.wait_for_equal_hashes().await?, hash_in_etcd);
    let role = cluster[0].etcdctl(tools, &["role", "get", "nothing"]).await?;
    assert!(role.contains("[b, a)"), "{role}");
    Ok(())
}

async fn restart_as(cluster: &mut Cluster, number: usize, binary: &Path) -> Result<(), String> {
    cluster[number].stop().await?;
    cluster[number].set_binary(binary);
    cluster[number].launch().await
}

async fn move_to_another_peer_url(cluster: &mut Cluster, number: usize) -> TrialResult {
    cluster[number].stop().await?;
    cluster[number].member.advertised_port = Ports::next();
    cluster[number].member.initial_cluster.clear();
    cluster[number].member.joins = false;

    let request =
        MemberUpdateRequest { id: cluster[number].id(), peer_ur_ls: vec![peer_url(cluster, number)] };
    eventually("the peer URL is updated", async || {
        let update = async |at, request| ClusterClient::new(at).member_update(request).await;
        cluster[0].call(request.clone(), update).await.map_err(|status| status.to_string())
    })
    .await?;
    Ok(cluster[number].launch().await?)
}

fn peer_url(cluster: &Cluster, number: usize) -> String {
    cluster[number].peer_url()
}

/// Adds a Keelson member, to which the leader has to send a snapshot.
async fn add_keelson_by_snapshot(tools: &Tools, cluster: &mut Cluster) -> TrialResult {
    const WRITERS: usize = 50;
    let leader = cluster.leader().await?;
    cluster[leader].put_eventually("filler", "").await?;
    let write = async |_| {
        for _ in 0..(CATCH_UP_ENTRIES + 1100) / WRITERS {
            cluster[leader].put_eventually("filler", "").await?;
        }
        Ok::<_, String>(())
    };
    try_join_all((0..WRITERS).map(write)).await?;

    let added = cluster.add_voter(&tools.ours).await?;
    assert!(cluster[added].has_logged("applied snapshot"), "{}", cluster[added].log_end());
    eventually("the new member lists what the leader lists", async || {
        let (own, leaders) = (list(cluster, added).await?, list(cluster, leader).await?);
        let is_complete = own.as_array().into_iter().flatten().all(|member| member["name"].is_string());
        if own == leaders && is_complete { Ok(()) } else { Err(format!("{own}\n{leaders}")) }
    })
    .await?;
    Ok(())
}

async fn add_learner_that_never_starts(cluster: &Cluster) -> Result<(), String> {
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", Ports::next())];
    let request = MemberAddRequest { peer_ur_ls, is_learner: true, ..Default::default() };
    eventually("a learner is added", async || {
        let add = async |at, request| ClusterClient::new(at).member_add(request).await;
        match cluster[1].call(request.clone(), add).await {
            // An earlier attempt has succeeded, but its response was lost.
            Err(status) if status.message().contains("Peer URLs already exists") => Ok(()),
            added => added.map(drop).map_err(|status| status.to_string()),
        }
    })
    .await
}

/// Replaces each etcd member, and checks that all members still list what etcd listed.
async fn migrate(tools: &Tools, cluster: &mut Cluster, kept_data: &mut KeptData) -> TrialResult {
    add_learner_that_never_starts(cluster).await?;
    let listed = list(cluster, 1).await?;
    let members = listed.as_array().unwrap();
    let is_published = |member: &&Value| member["name"].is_string() && member["clientURLs"].is_array();
    assert_eq!(members.iter().filter(is_published).count(), cluster.running().len(), "{listed}");
    assert_eq!(members.iter().filter(|member| member["isLearner"] == true).count(), 1, "{listed}");
    assert!(members.iter().any(|member| member["peerURLs"][0] == peer_url(cluster, 1)), "{listed}");

    for number in 1..=3 {
        restart_as(cluster, number, &tools.ours).await?;
        wait_for_list(cluster, &listed).await?;
        cluster[number].put_eventually("migrated", "").await?;
    }

    kept_data.check(tools, cluster, 1).await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

async fn get(address: std::net::SocketAddr, path: &str) -> Result<Value, String> {
    let response = http::request(address, "GET", path, "").await.map_err(|error| error.to_string())?;
    serde_json::from_slice(&response.body).map_err(|error| error.to_string())
}

/// A member's own list, from its peer port, which needs no login.
async fn list(cluster: &Cluster, number: usize) -> Result<Value, String> {
    let ports = cluster[number].ports;
    get(ports.at(ports.peer), "/members").await
}

async fn wait_for_list(cluster: &Cluster, expected: &Value) -> TrialResult {
    for number in cluster.running() {
        eventually("a member lists what is expected", async || {
            let listed = list(cluster, number).await?;
            if listed == *expected { Ok(()) } else { Err(format!("m{}: {listed}\n{expected}", number + 1)) }
        })
        .await?;
    }
    Ok(())
}

/// `etcdctl snapshot restore` of etcd 3.4 resets the database's index, but leaves its term.
async fn restore_by_3_4(tools: &Tools) -> TrialResult {
    let original = Server::start(&tools.ours, &[]).await?;
    let backup = original.directory().join("backup.db").display().to_string();
    original.etcdctl(tools, &["put", "key", "restored"]).await?;
    original.etcdctl(tools, &["snapshot", "save", &backup]).await?;

    let mut restored = Server::alone(&tools.ours, &[])?;
    let flags = member_flags(&restored);
    let mut words = vec!["snapshot", "restore", &backup];
    words.extend(flags.iter().map(String::as_str));
    run_on_thread(&program(12, "etcdctl")?, &words).await?;

    restored.launch().await?;
    assert_eq!(restored.etcdctl(tools, &["get", "key"]).await?, "key\nrestored\n");
    let members = restored.etcdctl(tools, &["member", "list"]).await?;
    assert_eq!(members.lines().count(), 1, "{members}");
    assert!(members.contains(&restored.peer_url()), "{members}");
    Ok(())
}

/// The first member's list lacks the client URLs, and has another peer URL for the third member. Keelson up
/// to 0.7.0 imported such lists.
async fn mend_outdated_list(tools: &Tools) -> TrialResult {
    let tools = &tools.with_our_tools();
    let mut cluster = Cluster::start_in(relayed_network()?, &[&*tools.ours; 3], &[]).await?;
    eventually("the cluster is at version 3.7", async || {
        let versions = get(cluster[0].address(), "/version").await?;
        if versions["storage"] == "3.7.0" { Ok(()) } else { Err(versions.to_string()) }
    })
    .await?;
    cluster[0].put_eventually("key", "").await?;
    let expected = list(&cluster, 0).await?;
    cluster.move_leader(1).await?;
    cluster[0].stop().await?;

    let data_dir = cluster[0].data_dir();
    convert_to_etcd(tools, &data_dir, None).await?;
    let right_url = peer_url(&cluster, 2);
    // Nothing listens at this address of the loopback range.
    let former_url = right_url.replacen("://127.0.", "://127.1.", 1);
    assert_ne!(former_url, right_url);
    let mut database = fs::read(data_dir.join("member/snap/db"))?;
    overwrite(&mut database, "clientURLs", "unknownKey");
    overwrite(&mut database, &right_url, &former_url);
    fs::write(data_dir.join("member/snap/db"), database)?;
    drop_client_urls_from_snapshot(&data_dir)?;
    cluster[0].launch().await?;

    let health = cluster[0].etcdctl(tools, &["endpoint", "health", "--cluster"]).await.unwrap_err();
    assert!(health.contains(&format!("Member {:x} is left out", cluster[1].id())), "{health}");
    let endpoints: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let mut doctor = std::process::Command::new(&tools.etcdctl);
    doctor.args(["doctor", "-w", "json", "--endpoints", &endpoints.join(",")]);
    let findings = String::from_utf8(tokio::task::spawn_blocking(move || doctor.output()).await??.stdout)?;
    let id = format!("{:x}", cluster[2].id());
    for part in ["not-published", "peer-urls-differ", &format!("etcdctl member update {id} --peer-urls=")] {
        assert!(findings.contains(part), "{part} is not in {findings}");
    }

    cluster[1].etcdctl(tools, &["member", "update", &id, "--peer-urls", &right_url]).await?;
    for number in [1, 2] {
        restart_as(&mut cluster, number, &tools.ours).await?;
        cluster[number].put_eventually("key", "").await?;
    }
    wait_for_list(&cluster, &expected).await
}

/// Removes the client URLs from the raft snapshot, because the import would otherwise recover them from it.
fn drop_client_urls_from_snapshot(data_dir: &Path) -> TrialResult {
    let recorded = Wal::snapshots(&RealDisk, &data_dir.join("member/wal"))?;
    let files = SnapDir::open(Arc::new(RealDisk), &data_dir.join("member/snap"))?;
    let mut snapshot = files.load_newest(&recorded)?.snapshot.ok_or("there is no snapshot")?;

    let mut members = snapshot.data.unwrap_or_default().to_vec();
    overwrite(&mut members, "clientURLs", "unknownKey");
    snapshot.data = Some(members.into());
    Ok(files.save(&snapshot)?)
}

/// Replaces a text by one of the same length, wherever it is.
fn overwrite(file: &mut [u8], old: &str, new: &str) {
    for start in 0..=file.len() - old.len() {
        if file[start..].starts_with(old.as_bytes()) {
            file[start..start + old.len()].copy_from_slice(new.as_bytes());
        }
    }
}
