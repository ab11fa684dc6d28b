//! Members that get the signal to stop in a pod of the Helm chart, with `KEELSON_HOLD_URL`.

use conformance::members::has_keys;
use conformance::trial::{Trial, TrialResult};
use testkit::ports::Ports;
use testkit::tools::Tools;
use testkit::{Cluster, Server, ensure, eventually};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("members_that_are_scaled_away_remove_themselves", scale_to_one),
        Trial::new("member_that_is_scaled_away_outwaits_a_silent_service", respond_late),
        Trial::new("member_that_restarts_stays_in_the_cluster", restart),
        Trial::new("leader_hands_over_before_it_delays_its_stop", hand_over),
    ]
}

fn metrics_url(ports: Ports) -> String {
    format!("http://{}", ports.at(ports.metrics))
}

async fn has_members(tools: &Tools, members: &Cluster, asked: usize, count: usize) -> TrialResult {
    eventually("the cluster has the expected members", async || {
        let list = members[asked].etcdctl(tools, &["member", "list"]).await?;
        ensure(list.lines().count() == count, &list)
    })
    .await?;
    Ok(())
}

/// The member that stays is away when the others get their signal.
async fn scale_to_one(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    for server in &mut members[1..] {
        server.set_variable("KEELSON_HOLD_URL", &metrics_url(server.ports));
    }
    members.launch().await?;
    members[0].kill();
    let put = async || members[1].etcdctl(tools, &["put", "before", "kept"]).await;
    eventually("two members write", put).await?;
    members[1..].iter().try_for_each(Server::terminate)?;
    // A member that left now would leave the others without a quorum.
    for _ in 0..10 {
        has_members(tools, &members, 1, 3).await?;
    }

    members[0].launch().await?;
    has_members(tools, &members, 0, 1).await?;
    for server in &mut members[1..] {
        server.wait_for_exit().await?;
    }
    has_keys(tools, &members[0], "before\nkept\n").await?;
    Ok(())
}

/// The first request for the hold gets no response, and its timeout is as long as the usual delay of a stop.
async fn respond_late(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    let (hold, metrics) = (Ports::free(), members[2].ports);
    let listener = TcpListener::bind(hold.at(hold.metrics)).await?;
    tokio::spawn(async move {
        let _silent = listener.accept().await;
        while let Ok((mut caller, _)) = listener.accept().await
            && let Ok(mut member) = TcpStream::connect(metrics.at(metrics.metrics)).await
        {
            tokio::spawn(async move { copy_bidirectional(&mut caller, &mut member).await });
        }
    });
    members[2].set_variable("KEELSON_HOLD_URL", &metrics_url(hold));
    members.launch().await?;
    members[2].terminate()?;
    has_members(tools, &members, 0, 2).await
}

async fn restart(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    members[2].set_variable("KEELSON_HOLD_URL", &metrics_url(Ports::free()));
    members.launch().await?;
    members[2].stop().await?;
    has_members(tools, &members, 0, 3).await
}

/// The first member is held, but may not leave before the others. So it delays its stop without end.
async fn hand_over(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&[tools.ours.as_path(); 3], &[])?;
    let hold = metrics_url(members[0].ports);
    members[0].set_variable("KEELSON_HOLD_URL", &hold);
    members.launch().await?;

    let has_role = async |leads: bool| {
        let status = members[0].etcdctl(tools, &["endpoint", "status"]).await?;
        ensure(status.contains(", true, ") == leads, &status)
    };
    eventually("the first member leads", async || {
        let first = members.id_of(tools, 0).await?;
        for asked in [1, 2] {
            // Only the leader accepts this.
            let _ = members[asked].etcdctl(tools, &["move-leader", &first]).await;
        }
        has_role(true).await
    })
    .await?;

    members[0].terminate()?;
    eventually("the first member still serves, as a follower", async || has_role(false).await).await?;
    Ok(())
}
