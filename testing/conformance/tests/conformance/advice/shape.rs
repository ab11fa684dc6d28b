//! The ways to build a cluster of three. They leave different flags behind, which decide what a member does
//! when it starts without data.

use conformance::advice::{check_served, retry};
use conformance::members::LAST;
use conformance::trial::{Trial, TrialResult};
use testkit::Cluster;
use testkit::server::MemberConfig;
use testkit::tools::Tools;

use super::{CHANGE_AT_ONCE, KEYS, put_key};

#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// All members were bootstrapped together, and their flags list all members.
    Static,
    /// The cluster was grown from one member, as kubeadm does. That member's flags list only itself. It is
    /// member [`LAST`], because the incidents of the trials happen to that one.
    Grown,
}

/// Returns one trial with this work for each shape.
pub(super) fn on_each_shape(
    name: &str,
    work: impl AsyncFn(&Tools, Shape) -> TrialResult + Clone + Send + 'static,
) -> [Trial; 2] {
    let grown = work.clone();
    [
        Trial::new(name, async move |tools| work(tools, Shape::Static).await),
        Trial::new(format!("{name} (grown)"), async move |tools| grown(tools, Shape::Grown).await),
    ]
}

/// Starts three members, all of which have [`KEYS`].
pub(super) async fn start(tools: &Tools, shape: Shape) -> TrialResult<Cluster> {
    let mut members = Cluster::new(&tools.member_binaries(3), &[CHANGE_AT_ONCE])?;
    match shape {
        Shape::Static => members.launch().await?,
        Shape::Grown => grow_from_last(tools, &mut members).await?,
    }
    put_key(tools, &members).await?;
    check_served(tools, &members, KEYS).await?;
    Ok(members)
}

async fn grow_from_last(tools: &Tools, members: &mut Cluster) -> TrialResult {
    let first = &mut members[LAST];
    first.member.initial_cluster = first.initial_cluster_entry();
    first.launch().await?;

    for number in 0..LAST {
        add_and_start(tools, members, number, LAST).await?;
    }
    Ok(())
}

/// Adds a member without data by a request to member `through`, and starts it with the printed settings.
pub(super) async fn add_and_start(
    tools: &Tools,
    members: &mut Cluster,
    number: usize,
    through: usize,
) -> TrialResult {
    let server = &members[number];
    let command = format!("member add {} --peer-urls={}", server.name(), server.peer_url());
    let printed = retry(tools, members, through, &command).await?;
    let setting = |name: &str| {
        let value = printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.map(|value| value.trim_matches('"').to_owned()).ok_or(format!("no {name} in {printed}"))
    };

    let server = &mut members[number];
    server.set_member(MemberConfig {
        initial_cluster: setting("ETCD_INITIAL_CLUSTER")?,
        joins: setting("ETCD_INITIAL_CLUSTER_STATE")? == "existing",
        ..MemberConfig::discovered(&setting("ETCD_NAME")?, server.ports)
    });
    Ok(server.launch().await?)
}
