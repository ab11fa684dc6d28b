//! Chooses the member from which `snapshot save` takes its backup, if it has several endpoints.

use std::time::Duration;

use client::Client;
use futures_util::future::join_all;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, MemberListRequest, RangeRequest};
use types::ErrorKind;
use types::print::{name, without_user};

use super::interrupted;
use crate::advice::cause_text;
use crate::failure::Failure;
use crate::notes;
use crate::run::context::Context;

/// The time for the login and for each check of a member, which is enough for an election. `--dial-timeout`
/// can raise it. `--command-timeout` does not apply to the checks, because it has to be long enough for the
/// whole backup.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

struct Candidate {
    client: Client,
    name: String,
    cluster_id: u64,
    /// The reason why the member's data may be outdated or wrong, if there is one.
    health: Result<(), String>,
}

/// Returns a client for the first endpoint whose member is healthy, and prints which member that is. It
/// waits up to `while_down` for a server to respond.
pub async fn choose(context: &Context, while_down: Duration) -> Result<Client, Failure> {
    let client = &context.connect_for_long_job_with_slow_login(while_down, CHECK_TIMEOUT).await?;
    let endpoints = client.endpoints();
    let timeout = CHECK_TIMEOUT.max(context.global.dial_timeout);
    let examined = join_all(endpoints.iter().map(|endpoint| examine(client, endpoint, timeout))).await;
    let endpoints = Vec::from_iter(endpoints.iter().map(|endpoint| without_user(endpoint)));

    let responding = endpoints.iter().zip(&examined).filter_map(|(at, it)| Some((at, it.as_ref().ok()?)));
    let clusters = Vec::from_iter(responding.map(|(endpoint, member)| (endpoint, member.cluster_id)));
    if let Some((first, cluster_id)) = clusters.first()
        && let Some((other, _)) = clusters.iter().find(|(_, id)| id != cluster_id)
    {
        let failure = interrupted(format!("{first} and {other} belong to different clusters"));
        return Err(failure.advice("Give only the endpoints of the cluster that you want to back up."));
    }

    let mut reasons = Vec::new();
    for (endpoint, member) in endpoints.iter().zip(examined) {
        match member {
            Ok(Candidate { client, name, health: Ok(()), .. }) => {
                for reason in reasons {
                    notes::print(format!("etcdctl: skipped {reason}"));
                }
                notes::print(format!("etcdctl: saving the backup from member {name} at {endpoint}"));
                return Ok(client);
            }
            Ok(Candidate { health: Err(why), .. }) | Err(why) => reasons.push(format!("{endpoint} ({why})")),
        }
    }

    let reasons = reasons.join(", ");
    if [ErrorKind::UserEmpty, ErrorKind::PermissionDenied].iter().any(|kind| reasons.contains(kind.text())) {
        let failure = interrupted(format!("the members have refused the request: {reasons}"));
        return Err(failure.advice("A backup needs a user with the role root. Log in with --user."));
    }
    Err(interrupted(format!("no endpoint has a healthy member: {reasons}")).advice(
        "To save a member's data even without a quorum, give only that member with --endpoints. The backup \
         may then lack the latest writes.",
    ))
}

async fn examine(client: &Client, endpoint: &str, timeout: Duration) -> Result<Candidate, String> {
    let client = client.at(endpoint).map_err(describe)?;
    let checked = client.with_timeout(timeout);
    let reached = tokio::time::timeout(timeout, client.reached()).await;
    reached.map_err(|_| "it does not respond".to_owned())?.map_err(|why| cause_text(&why))?;

    let list = checked.member_list(MemberListRequest { linearizable: false }).await.map_err(describe)?;
    let header = list.header.unwrap_or_default();
    let name = match list.members.iter().find(|member| member.id == header.member_id) {
        Some(member) => name(member.name.as_bytes()),
        None => format!("{:x}", header.member_id),
    };
    let health = check_health(&checked, header.member_id).await;
    Ok(Candidate { client, name, cluster_id: header.cluster_id, health })
}

/// A linearizable read shows that the member has every acknowledged write.
async fn check_health(member: &Client, id: u64) -> Result<(), String> {
    let read = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    member.range(read).await.map_err(describe)?;

    let request = AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    let alarms = member.alarm(request).await.map_err(describe)?.alarms;
    if alarms.iter().any(|it| it.member_id == id && it.alarm() == AlarmType::Corrupt) {
        return Err("the member has the alarm CORRUPT".to_owned());
    }
    Ok(())
}

fn describe(error: client::Error) -> String {
    Failure::from(error).text
}
