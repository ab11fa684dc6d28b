//! Users of a cluster with members of Keelson and etcd. A change at one member applies to all.
//!
//! Each member adds a user. The other members accept its password and its tokens. What is removed at one
//! member is removed everywhere.

use std::cell::Cell;
use std::path::Path;

use conformance::cluster::faults;
use conformance::trial::TrialResult;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::PutRequest;
use testkit::grpc::channel;
use testkit::login::User;
use testkit::tools::Tools;
use testkit::{Cluster, eventually, text};
use tonic::Code;

const ROOT: &str = "--user=root:pw";

/// Starts a cluster with these binaries, and changes users at all members.
pub(crate) async fn change_at_all_members(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let mut cluster = Cluster::start(&binaries, &faults::flags()).await?;
    cluster.leader().await?;
    for number in 0..3 {
        add_user(tools, &cluster, number).await?;
    }
    for words in ["user add root:pw", "user grant-role root root", &format!("{ROOT} auth enable")] {
        settle_at(tools, &cluster, 0, words).await?;
    }
    let mut users = Vec::new();
    for number in 0..3 {
        users.push(log_in_at(&cluster, number).await?);
        for other in 0..3 {
            let get = format!("--user=u{number}:pw{number} get k{number}");
            settle_at(tools, &cluster, other, &get).await?;
        }
    }
    check_put_at_all(&cluster, "k0", &User::anonymous(), Some(Code::InvalidArgument)).await?;
    for (number, user) in users.iter().enumerate() {
        check_put_at_all(&cluster, &format!("k{number}"), user, None).await?;
        check_put_at_all(&cluster, "other", user, Some(Code::PermissionDenied)).await?;
    }

    // The leader revokes an expired lease without any user.
    eventually("the key is written before its lease ends", async || {
        let put = format!("{ROOT} put --lease={} leased x", lease(tools, &cluster).await?);
        etcdctl_at(tools, &cluster, 1, &put).await
    })
    .await?;
    eventually("the lease has ended", async || {
        match etcdctl_at(tools, &cluster, 2, &format!("{ROOT} get leased")).await?.as_str() {
            "" => Ok(()),
            there => Err(there.to_owned()),
        }
    })
    .await?;

    settle_at(tools, &cluster, 1, &format!("{ROOT} user delete u0")).await?;
    check_put_at_all(&cluster, "k0", &users[0], Some(Code::Unauthenticated)).await?;
    settle_at(tools, &cluster, 2, &format!("{ROOT} user revoke-role u1 r1")).await?;
    check_put_at_all(&cluster, "k1", &users[1], Some(Code::PermissionDenied)).await?;
    check_put_at_all(&cluster, "k2", &users[2], None).await?;

    for number in 0..3 {
        cluster[number].stop().await?;
        cluster[number].launch().await?;
        let users = settle_at(tools, &cluster, number, &format!("{ROOT} user list")).await?;
        assert_eq!(users, "root\nu1\nu2\n", "m{} knows {users:?}", number + 1);
        let user = log_in_at(&cluster, 2).await?;
        check_put_at_all(&cluster, "k2", &user, None).await?;
    }
    settle_at(tools, &cluster, 1, &format!("{ROOT} auth disable")).await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

/// Changes roles and restarts members while they take snapshots after a few entries. Then another member
/// joins through a snapshot. All members must have the same users. (In etcd, permissions were not rebuilt
/// after a snapshot, #14571, and the auth revision was saved separately from the applied index, #11651.)
pub(crate) async fn change_during_snapshots(
    tools: &Tools,
    binary: &Path,
    snapshot_count: usize,
) -> TrialResult {
    let flags = [
        format!("--snapshot-count={snapshot_count}"),
        "--experimental-snapshot-catchup-entries=1".to_owned(),
        "--bcrypt-cost=4".to_owned(),
    ];
    let mut cluster = Cluster::start(&[binary; 3], &flags).await?;
    cluster.leader().await?;
    add_user(tools, &cluster, 0).await?;
    // A repeated `auth enable` needs a login.
    for words in ["user add root:pw", "user grant-role root root", &format!("{ROOT} auth enable")] {
        settle_at(tools, &cluster, 0, words).await?;
    }
    for round in 0..3 {
        for words in [
            format!("role add x{round}"),
            format!("user grant-role u0 x{round}"),
            format!("role grant-permission x{round} readwrite x{round}"),
        ] {
            settle_at(tools, &cluster, round, &format!("{ROOT} {words}")).await?;
        }
        let other = (round + 1) % 3;
        settle_at(tools, &cluster, other, &format!("--user=u0:pw0 put x{round} 1")).await?;
        if round % 2 == 0 {
            cluster[other].kill();
        } else {
            cluster[other].stop().await?;
        }
        cluster.leader().await?;
        let revoke = format!("{ROOT} role revoke-permission x{round} x{round}");
        settle_at(tools, &cluster, round, &revoke).await?;
        cluster[other].launch().await?;
    }
    let joined = cluster.add_voter(binary).await?;
    assert_ne!(cluster[joined].snapshots_received().await?, 0, "the member has joined without a snapshot");
    settle_at(tools, &cluster, joined, "--user=u0:pw0 put k0 joined").await?;
    let mut revisions = Vec::new();
    for number in 0..cluster.len() {
        match settle_at(tools, &cluster, number, "--user=u0:pw0 put x0 1").await {
            Err(error) if error.contains("permission denied") => {}
            other => panic!("m{} does not deny what was taken back: {other:?}", number + 1),
        }
        settle_at(tools, &cluster, number, "--user=u0:pw0 put k0 x").await?;
        revisions.push(settle_at(tools, &cluster, number, &format!("{ROOT} auth status")).await?);
    }
    let all = revisions.clone();
    revisions.dedup();
    match revisions.len() {
        1 => {
            cluster.wait_for_equal_hashes().await?;
            Ok(())
        }
        _ => panic!("members disagree about users: {all:?}"),
    }
}

/// Creates a user with a role and a key, at this member.
async fn add_user(tools: &Tools, cluster: &Cluster, number: usize) -> TrialResult {
    for words in [
        format!("user add u{number}:pw{number}"),
        format!("role add r{number}"),
        format!("role grant-permission r{number} readwrite k{number}"),
        format!("user grant-role u{number} r{number}"),
    ] {
        settle_at(tools, cluster, number, &words).await?;
    }
    Ok(())
}

/// Grants a lease with a short TTL. Returns its ID.
async fn lease(tools: &Tools, cluster: &Cluster) -> Result<String, String> {
    let granted = etcdctl_at(tools, cluster, 0, &format!("{ROOT} lease grant 2")).await?;
    let id = granted.split(' ').nth(1).map(str::to_owned);
    id.ok_or_else(|| format!("no id in {granted}"))
}

/// The user that this member has created, with a token of this member.
async fn log_in_at(cluster: &Cluster, number: usize) -> TrialResult<User> {
    let user = User::new(&format!("u{number}"), &format!("pw{number}"));
    let log_in = async || user.log_in(channel(cluster[number].address())).await.map_err(text);
    eventually("the user logs in", log_in).await?;
    Ok(user)
}

/// Puts a key at each member with the current token. All members must return the same code.
///
/// Another error is repeated, because an election can interrupt the call, or the member may not have applied
/// the token or the last change yet. A put that must be refused may never succeed.
async fn check_put_at_all(
    cluster: &Cluster,
    key: &str,
    user: &User,
    refusal: Option<Code>,
) -> Result<(), String> {
    for number in 0..3 {
        let condition = format!("m{} responds to a put of {key} with {refusal:?}", number + 1);
        let code = eventually(&condition, async || {
            let put = user.request(PutRequest { key: key.to_owned().into(), ..PutRequest::default() });
            match KvClient::new(channel(cluster[number].address())).put(put).await {
                Err(status) if Some(status.code()) != refusal => Err(status.to_string()),
                response => Ok(response.err().map(|status| status.code())),
            }
        });
        assert_eq!(code.await?, refusal, "m{} has accepted a put of {key}", number + 1);
    }
    Ok(())
}

/// Repeats a command until its outcome is known. A follower that gets a snapshot in place of its own entry
/// has no result for that entry, so the request times out although it has taken effect. The snapshot also
/// revokes the follower's tokens.
async fn settle_at(tools: &Tools, cluster: &Cluster, number: usize, words: &str) -> Result<String, String> {
    const UNSETTLED: [&str; 5] =
        ["deadline exceeded", "timed out", "leader changed", "no leader", "invalid auth token"];
    const DONE_ALREADY: [&str; 3] = ["already exists", "is not granted", "user name not found"];

    let is_repeated = Cell::new(false);
    eventually("the outcome of a command is known", async || {
        match etcdctl_at(tools, cluster, number, words).await {
            Err(error) if UNSETTLED.iter().any(|text| error.contains(text)) => {
                is_repeated.set(true);
                Err(error)
            }
            Err(error) if is_repeated.get() && DONE_ALREADY.iter().any(|text| error.contains(text)) => {
                Ok(Ok(String::new()))
            }
            outcome => Ok(outcome),
        }
    })
    .await?
}

async fn etcdctl_at(tools: &Tools, cluster: &Cluster, number: usize, words: &str) -> Result<String, String> {
    let words: Vec<_> = words.split(' ').collect();
    cluster[number].etcdctl(tools, &words).await
}
