//! `member ok-to-stop`: collects facts from all members, and shows the verdict of [`doctor::judge_stop`].

use std::ffi::OsString;
use std::time::Duration;

use cli::terminal::escape;
use client::Client;
use doctor::{ClusterFacts, Links, MemberFacts, Obstacle, StopVerdict};
use futures_util::future::join_all;
use proto::etcdserverpb::Member;
use tokio::time::{Instant, sleep};
use types::ErrorKind;

use super::context::{Context, one_argument, print, text};
use super::doctor::collect::{alarms, status};
use super::member_http::MemberHttp;
use super::members::FoundMember;
use super::survey::Survey;
use super::{ids, probes};
use crate::failure::{ExitReason, Failure};
use crate::notes;
use crate::output::{Value, map};

/// The exit status of a refusal. As with `doctor`, lower statuses mean that the command itself failed.
const STATUS_REFUSED: u8 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

const NAME_ENDPOINTS: &str = "Each member must be reached directly, not through a proxy. If its client URL \
    does not work from here, name the addresses of all members in --endpoints.";

pub async fn run(context: &Context, words: &[OsString], wait: Duration) -> Result<(), Failure> {
    let name = text(one_argument(words, "member name is not provided")?)?;
    // Refuse an unsupported output format before the wait.
    render(context, &name, &StopVerdict::default())?;

    let verdict = wait_for_yes(context, &name, wait).await?;
    let printed = print(render(context, &name, &verdict)?);

    // A refusal takes precedence over a failure to print, because `print` turns a closed pipe into status 0.
    if verdict.is_ok() { printed } else { Err(Failure::silent(STATUS_REFUSED)) }
}

/// Repeats the check until it passes, or until waiting can't help. Returns the last result.
async fn wait_for_yes(context: &Context, name: &str, wait: Duration) -> Result<StopVerdict, Failure> {
    let began = Instant::now();
    let mut survey = Survey::new(context);
    let mut shown = String::new();
    loop {
        let result = check(context, &mut survey, name).await;
        let reason = match &result {
            Ok(verdict) if !verdict.is_ok() && !verdict.is_final => &verdict.obstacles[0].text,
            Err(failure) if !is_permanent(failure) => &failure.text,
            _ => return result,
        };
        if began.elapsed() >= wait {
            return result;
        }
        if *reason != shown {
            notes::print(format!("etcdctl: waiting, because {}", escape(reason)));
            shown.clone_from(reason);
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Whether the arguments or the credentials are wrong. Any other failure may come from a restarting member.
fn is_permanent(failure: &Failure) -> bool {
    let refusals =
        [ErrorKind::AuthFailed, ErrorKind::UserEmpty, ErrorKind::PermissionDenied, ErrorKind::AuthNotEnabled];
    failure.status == ExitReason::Arguments as u8
        || refusals.iter().any(|refusal| failure.text.contains(refusal.text()))
}

async fn check(context: &Context, survey: &mut Survey<'_>, name: &str) -> Result<StopVerdict, Failure> {
    let members = survey.members().await?;
    let Some(client) = survey.client().filter(|_| !members.is_partial) else {
        return Ok(StopVerdict::without_member_list());
    };

    let listed = Vec::from_iter(members.found.iter().map(|found| found.member.clone()));
    let id = match listed_id(name, &listed) {
        // A gRPC proxy lists only itself, but passes on the status of a member.
        Err(failure) if !members.unlisted.is_empty() => return Err(failure.advice(NAME_ENDPOINTS)),
        id => id?,
    };

    let unlisted = members.unlisted.iter().map(|server| MemberFacts {
        name: types::print::without_user(&server.endpoint),
        ..MemberFacts::default()
    });
    let mut facts = ClusterFacts {
        alarms: alarms(&members.found),
        unlisted: unlisted.collect(),
        members: join_all(members.found.iter().map(|found| member_facts(context, client, found))).await,
        ..ClusterFacts::default()
    };
    facts.members.sort_by_key(MemberFacts::label);

    if facts.members.iter().any(|member| matches!(member.probes.links, Links::Denied)) {
        return Err(Failure::error(ErrorKind::PermissionDenied)
            .advice("Members show their links only to a user with the role root. Name one with --user."));
    }
    Ok(doctor::judge_stop(&facts, id))
}

fn listed_id(name: &str, listed: &[Member]) -> Result<u64, Failure> {
    let id = ids::member(name, listed)?;
    if listed.iter().all(|member| member.id != id) {
        return Err(Failure::arguments(format!("{name} is not a member of the cluster"))
            .advice("`etcdctl member list` shows the names and IDs."));
    }
    Ok(id)
}

async fn member_facts(context: &Context, client: &Client, found: &FoundMember) -> MemberFacts {
    let member = &found.member;
    let mut facts = MemberFacts {
        id: member.id,
        name: member.name.clone(),
        is_learner: member.is_learner,
        ..MemberFacts::default()
    };
    let responding = match &found.found {
        Ok(responding) => responding,
        Err(why) => return MemberFacts { failure: Some(why.to_string()), ..facts },
    };
    facts.status = Some(status(responding.status.clone(), responding.notices.clone()));

    let direct = probes::direct(client, member, responding).await;
    facts.probes = probes::probe(context, client, member, &direct).await;
    if matches!(facts.probes.links, Links::Unsupported) {
        let metrics = MemberHttp::new(context, &direct.endpoint, member.id).metrics().await.ok();
        facts.connected = metrics.as_ref().and_then(MemberFacts::connections);
    }
    facts
}

fn render(context: &Context, name: &str, verdict: &StopVerdict) -> Result<Vec<u8>, Failure> {
    if context.is_simple() {
        Ok(to_text(name, verdict).into_bytes())
    } else {
        context.style.render_tree(&to_tree(name, verdict))
    }
}

fn to_text(name: &str, verdict: &StopVerdict) -> String {
    let mut lines = vec![if verdict.is_ok() {
        format!("{name} can be stopped: writes go on with {}", verdict.remaining.join(", "))
    } else {
        format!("{name} cannot be stopped: no quorum is sure to write without it")
    }];
    lines.extend(verdict.obstacles.iter().map(|obstacle| format!("  {}", obstacle.text)));
    lines.extend(verdict.warnings.iter().map(|warning| format!("Warning: {}", warning.text)));
    lines.extend(verdict.unchecked.iter().map(|unchecked| format!("Not checked: {unchecked}")));
    let ids = || verdict.obstacles.iter().map(|obstacle| obstacle.id);
    if verdict.is_final {
        lines.push("Writes pause while it is stopped. Three voting members would avoid that.".to_owned());
    } else if ids().eq(["alarm-nospace"]) {
        lines.push(
            "A restart to raise --quota-backend-bytes may go ahead, because the alarm is the only obstacle. \
             `etcdctl doctor` names the other cures."
                .to_owned(),
        );
    } else if !verdict.is_ok() {
        lines.push("Leave it running, and run `etcdctl doctor`. --wait=2m waits for a restart.".to_owned());
    }
    if ids().any(|id| matches!(id, "no-response" | "links-unknown" | "not-a-member")) {
        lines.push(NAME_ENDPOINTS.to_owned());
    }
    lines.iter().map(|line| escape(line) + "\n").collect()
}

fn to_tree(name: &str, verdict: &StopVerdict) -> Value {
    let texts = |texts: &[String]| Value::List(texts.iter().cloned().map(Value::Text).collect());
    let obstacle = |obstacle: &Obstacle| {
        map([
            ("id", Value::Text(obstacle.id.to_owned())),
            ("members", texts(&obstacle.members)),
            ("text", Value::Text(obstacle.text.clone())),
        ])
    };
    map([
        ("member", Value::Text(name.to_owned())),
        ("ok", Value::Bool(verdict.is_ok())),
        ("remaining", texts(&verdict.remaining)),
        ("obstacles", Value::List(verdict.obstacles.iter().map(obstacle).collect())),
        ("warnings", Value::List(verdict.warnings.iter().map(obstacle).collect())),
        ("unchecked", texts(&verdict.unchecked)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(ids: &[&'static str]) -> String {
        let obstacle = |id: &&'static str| Obstacle { id, members: Vec::new(), text: String::new() };
        to_text("a", &StopVerdict { obstacles: ids.iter().map(obstacle).collect(), ..Default::default() })
    }

    #[test]
    fn restart_for_the_quota_is_allowed_only_if_the_alarm_is_the_only_obstacle() {
        assert!(refusal(&["alarm-nospace"]).contains("may go ahead"));
        for ids in [&["alarm-nospace", "no-response"][..], &["alarm-corrupt"], &[]] {
            assert!(!refusal(ids).contains("may go ahead"), "{ids:?}");
        }
    }

    #[test]
    fn endpoints_are_mentioned_only_if_a_member_is_out_of_reach() {
        assert!(refusal(&["no-response"]).contains("--endpoints"));
        assert!(refusal(&["links-unknown"]).contains("--endpoints"));
        assert!(!refusal(&["link-fails"]).contains("--endpoints"));
    }
}
