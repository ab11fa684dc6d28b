//! Checks disks, members and endpoints. The [ledger](super::ledger) checks reads, and [repair](super::repair)
//! the advice.

use std::time::Instant;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use serde_json::Value;
use testkit::grpc::channel;
use testkit::http;
use tokio::time::{sleep, timeout};

use super::ledger::Writes;
use super::logs;
use super::machine::Machine;
use super::site::{POLL_INTERVAL, Site, TIMEOUT};
use crate::grpc_client::is_ready_for_grpc;

/// A search can miss a file that a member renames, so a write is lost only if this many searches miss it.
const SEARCHES: usize = 3;

/// Checks that each disk still has the acknowledged writes that it had. A member can't know whether its copy
/// is the only one, so it must keep all.
pub(crate) fn check_disks(site: &mut Site) -> Result<(), String> {
    for member in site.members() {
        let mut lost = site[member].found.clone();

        lost.retain(|number| site.ledger.borrow().must_be_kept(*number));
        for _ in 0..SEARCHES {
            let found = site[member].find_writes()?;
            lost.retain(|number| !found.contains(number));
            site[member].found.extend(found);
            if lost.is_empty() {
                break;
            }
        }
        if let Some(first) = lost.first() {
            let mut nowhere: Writes = lost.clone();
            for machine in &site.machines {
                nowhere = &nowhere - &machine.find_writes()?;
            }
            return Err(format!(
                "{} acknowledged writes are gone from the disk of {member}, and {} of them from all disks. \
                 The first is number {first}",
                lost.len(),
                nowhere.len()
            ));
        }
    }
    Ok(())
}

/// Accepts what the operator has removed from a disk.
pub(crate) fn accept_disk(machine: &mut Machine) -> Result<(), String> {
    machine.found = machine.find_writes()?;
    Ok(())
}

/// Checks that every member of ours serves, or says why not. The sequence continues if one does not.
pub(crate) async fn check_members(site: &mut Site) {
    let ours = site.machines.iter_mut().filter(|it| !it.settings.is_go);
    let results = join_all(ours.map(serves_or_explains)).await;
    for fault in results.into_iter().filter_map(Result::err) {
        site.note(&fault);
        site.faults.push(fault);
    }
}

async fn serves_or_explains(machine: &mut Machine) -> Result<(), String> {
    let member = machine.member;
    let began = Instant::now();
    if machine.has_served_after_removal() {
        return Err(format!("{member} has acknowledged writes after it had learned of its removal"));
    }
    loop {
        if let Some(status) = machine.exit_status() {
            return if status.code().is_some() && logs::explains_exit(&machine.log()) {
                Ok(())
            } else {
                Err(format!("{member} has ended with {status}, and does not say why"))
            };
        }
        // On a busy machine, the last write may be seconds old whenever this loop looks.
        let serves = machine.serving().or(machine.serving_since(began)).is_some();
        if serves || health_problem(machine).await.is_some() {
            return Ok(());
        }
        if began.elapsed() > TIMEOUT / 2 {
            return Err(format!("{member} does not serve, and its /health does not say why"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that a client with all endpoints can write and watch, if most members serve as one cluster. It
/// sends its calls to any member that accepts its connection, and passes over only those that report no
/// leader.
pub(crate) async fn check_endpoints(site: &mut Site) {
    let has_quorum = |site: &Site| {
        let branches: Vec<_> = site.machines.iter().filter_map(Machine::serving).collect();
        let count = |branch| branches.iter().filter(|it| *it == branch).count();
        branches.iter().any(|branch| count(branch) > site.machines.len() / 2)
    };
    if !has_quorum(site) {
        return;
    }
    let check = async |machine: &Machine| {
        let deadline = Instant::now() + TIMEOUT / 4;
        while is_ready_for_grpc(machine.ports.at(machine.ports.client)).await && has_quorum(site) {
            let problem = match timeout(TIMEOUT / 20, watch_a_write(machine)).await {
                Ok(Ok(())) if machine.serving().is_some() => break,
                Ok(Err(status)) if status.message() == "etcdserver: no leader" => break,
                Ok(Ok(())) => "puts fail".to_owned(),
                Ok(Err(status)) => format!("a watch fails with {status}"),
                Err(_) => "a watch gets neither an event nor an error".to_owned(),
            };
            if Instant::now() > deadline {
                return Some(format!(
                    "{} accepts clients beside a healthy quorum, but {problem}",
                    machine.member
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    };
    let faults = join_all(site.machines.iter().filter(|it| !it.settings.is_go).map(check)).await;
    site.client_checks += faults.len();
    site.faults.extend(faults.into_iter().flatten());
}

/// Waits for the next write, with a watch that requires a leader.
async fn watch_a_write(machine: &Machine) -> Result<(), tonic::Status> {
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..WatchCreateRequest::default()
        })),
    };
    let mut request = tonic::Request::new(stream::iter([create]).chain(stream::pending()));
    request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
    let mut watches = WatchClient::new(channel(machine.ports.at(machine.ports.client)));
    let mut responses = watches.watch(request).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if !response.events.is_empty() {
            return Ok(());
        }
    }
    Err(tonic::Status::unavailable("the stream has ended"))
}

/// The reason that `/health` gives on the metrics port. `None` if the member is healthy, or does not respond.
pub(crate) async fn health_problem(machine: &Machine) -> Option<String> {
    let request = http::request(machine.ports.at(machine.ports.metrics), "GET", "/health", "");
    let response = timeout(TIMEOUT / 5, request).await.ok()?.ok()?;
    let health: Value = serde_json::from_slice(&response.body).ok()?;
    let reason = health["reason"].as_str().filter(|reason| !reason.is_empty());
    reason.map(str::to_owned)
}
