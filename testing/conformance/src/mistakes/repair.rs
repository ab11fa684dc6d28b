//! An operator who does what the members advise, until the cluster is healthy.
//!
//! The operator knows which data is wanted, and which clusters were started on purpose. Every other action
//! needs an advice that a member has printed, in its log or in `/health`. Members in Go give none, and are
//! replaced.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proto::etcdserverpb::MemberListResponse;
use testkit::command::etcdctl;
use tokio::time::sleep;

use super::advice::{self, Advice};
use super::checks::{check_disks, health_problem};
use super::habits::RestoreHabits;
use super::ledger::Data;
use super::logs;
use super::machine::Machine;
use super::site::{POLL_INTERVAL, Site, TIMEOUT};
use super::step::{Member, Step, names};
use super::wrong_flag::PHANTOM;

/// Time in which the cluster may heal by itself, before the operator reads the advice.
const HEALING_TIME: Duration = Duration::from_secs(3);

/// Advice that has not helped after this many actions never will.
const ACTIONS_MAX: usize = 8;

/// Members that serve, and are one cluster.
struct Serving {
    members: Vec<Member>,
    list: MemberListResponse,
}

impl Serving {
    fn has_majority(&self) -> bool {
        let voters = self.list.members.iter().filter(|it| !it.is_learner);
        2 * self.members.len() > voters.count()
    }
}

pub(crate) async fn repair(site: &mut Site) -> Result<(), String> {
    // An advice is followed once for a member, as long as the cluster is the same.
    let mut followed = Vec::new();
    let mut failure = String::new();
    let (mut actions, mut deadline) = (0, Instant::now() + TIMEOUT / 2);
    while actions < ACTIONS_MAX && Instant::now() < deadline {
        let serving = wait_for_healing(site).await;
        if serving.as_ref().is_some_and(|serving| is_healthy(site, serving)) {
            site.note("the cluster is healthy");
            return check_disks(site);
        }
        let advised = read_advice(site, serving.as_ref(), &followed).await;
        let Some(advice) = advised.iter().map(|(_, advice)| *advice).min() else {
            // A start that has failed while other members were starting may succeed now.
            followed.retain(|it| it.1 != Advice::Restart || serving.is_none());
            continue;
        };
        let members: Vec<_> = advised.iter().filter(|it| it.1 == advice).map(|it| it.0).collect();
        followed.extend(members.iter().map(|member| (*member, advice)));
        site.note(format_args!("follow the advice {advice:?} for {}", names(&members)));
        match follow(site, advice, &members, serving).await {
            Ok(()) if advice >= Advice::Recover => followed.clear(),
            Ok(()) => {}
            Err(error) => {
                // A leader change can make a command fail. It is repeated if the advice still holds.
                site.note(&error);
                followed.retain(|it| it.1 != advice);
                failure = format!(". The last command that failed: {error}");
            }
        }
        check_disks(site)?;
        (actions, deadline) = (actions + 1, Instant::now() + TIMEOUT / 2);
    }
    for member in site.members() {
        let state = match site[member].exit_status() {
            Some(status) => format!("has ended with {status}"),
            None => health_problem(&site[member]).await.unwrap_or("reports no problem".into()),
        };
        site.note(format_args!("{member}: {state}"));
    }
    Err(match actions {
        ACTIONS_MAX => format!("following the advice does not end in a healthy cluster{failure}"),
        _ => format!("the cluster is not healthy, and no advice is left to follow{failure}"),
    })
}

/// Waits until all members serve, or for `HEALING_TIME`. Returns the wanted cluster, if any serves.
async fn wait_for_healing(site: &Site) -> Option<Serving> {
    let began = Instant::now();
    loop {
        sleep(POLL_INTERVAL * 4).await;
        let has_written = |it: &Machine| it.serving_since(began).is_some();
        if began.elapsed() > HEALING_TIME || site.machines.iter().all(has_written) {
            return wanted_cluster(site, began).await;
        }
    }
}

/// Of the clusters that have served since then, the one with the most writes.
async fn wanted_cluster(site: &Site, since: Instant) -> Option<Serving> {
    let serving = site.machines.iter().filter_map(|it| Some((it, it.serving_since(since)?)));
    let (best, branch) = serving.max_by_key(|(machine, _)| machine.data().writes.len())?;
    let list = site.member_list(best.member).await.ok()?;
    let mut members = vec![best.member];
    for other in site.machines.iter().filter(|it| it.member != best.member) {
        if other.serving_since(since).as_ref() == Some(&branch)
            && site.member_list(other.member).await.is_ok_and(|it| it.members == list.members)
        {
            members.push(other.member);
        }
    }
    Some(Serving { members, list })
}

/// Whether all members acknowledge writes on one branch, and are the voters of one cluster.
fn is_healthy(site: &Site, serving: &Serving) -> bool {
    let size = site.machines.len();
    // No member can know that a listed one will never start.
    let listed = Vec::from_iter(serving.list.members.iter().filter(|it| it.name != PHANTOM));
    serving.members.len() == size && listed.len() == size && listed.iter().all(|it| !it.is_learner)
}

/// The advice that can be followed now, for each member outside the wanted cluster.
async fn read_advice(
    site: &mut Site,
    serving: Option<&Serving>,
    followed: &[(Member, Advice)],
) -> Vec<(Member, Advice)> {
    let printed = join_all(site.machines.iter().map(printed_text)).await;
    let has_two_histories = printed.iter().any(|text| text.contains(advice::CHOOSE_A_HISTORY));
    let most_complete = site[most_complete(site)].data();

    let mut advised = Vec::new();
    for (member, text) in site.members().into_iter().zip(printed) {
        if serving.is_some_and(|serving| serving.members.contains(&member)) {
            continue;
        }
        let is_running = site[member].is_running();
        let machine = &site[member];
        let url = machine.ports.peer_url();
        // A cluster of one lists only itself, even if it has this member's URL from a copied directory.
        let is_listed = serving.is_some_and(|it| {
            it.list.members.len() > 1 && it.list.members.iter().any(|it| it.peer_ur_ls.contains(&url))
        });
        let mut advice = advice::recognize(&text);
        let is_flag_named = machine.settings.wrong_flag.is_some_and(|flag| flag.is_named_in(&text));
        advice.extend(is_flag_named.then_some(Advice::CorrectFlag));
        advice.extend(has_two_histories.then_some(Advice::MoveAway));
        let is_own_cluster = machine.serving().is_some() && machine.data().is_isolated;
        // If the cluster serves although no majority was seen to, it may need this member's vote.
        let may_be_needed = is_running && is_listed && serving.is_some_and(|it| !it.has_majority());
        if machine.settings.is_go && !may_be_needed || is_own_cluster || serving.is_some() && !is_listed {
            advice.push(Advice::Replace);
        }
        let is_unwanted = !is_same_history(site, &machine.data(), &most_complete);
        advice.retain(|advice| match advice {
            Advice::CorrectFlag => true,
            Advice::UpdateUrl => {
                let has_name = |it: &Serving| it.list.members.iter().any(|it| it.name == member.to_string());
                is_running && !is_listed && serving.is_some_and(has_name)
            }
            Advice::Restart | Advice::KeepOneState | Advice::RestoreAgain => !is_running,
            Advice::CopyAgain => !is_running && site.can_copy_again(member),
            Advice::MoveAway => is_listed || serving.is_none() && is_unwanted,
            Advice::Replace => serving.is_some(),
            Advice::Disarm => is_running && text.contains("ALARM CORRUPT"),
            Advice::Recover => serving.is_none() && !most_complete.writes.is_empty(),
            Advice::BeginEmpty => serving.is_none() && most_complete.writes.is_empty(),
        });
        advised.extend(advice.into_iter().map(|advice| (member, advice)));
    }
    advised.retain(|it| !followed.contains(it));
    advised.sort();
    advised.dedup();
    advised
}

/// The problems in the log of a member of ours, and in its `/health`.
async fn printed_text(machine: &Machine) -> String {
    if machine.settings.is_go {
        return String::new();
    }
    let health = match machine.serving() {
        Some(_) => None,
        None => health_problem(machine).await,
    };
    logs::problems(&machine.log()).concat() + &health.unwrap_or_default()
}

fn is_same_history(site: &Site, one: &Data, other: &Data) -> bool {
    let ledger = site.ledger.borrow();
    ledger.beginning(one) == ledger.beginning(other)
}

/// The member whose data the operator wants if no cluster serves.
fn most_complete(site: &Site) -> Member {
    let machine = site.machines.iter().max_by_key(|it| it.data().writes.len());
    machine.map_or(Member(0), |machine| machine.member)
}

async fn follow(
    site: &mut Site,
    advice: Advice,
    members: &[Member],
    serving: Option<Serving>,
) -> Result<(), String> {
    match (advice, serving) {
        (Advice::CorrectFlag, _) => {
            site.stop(members).await;
            for member in members {
                site[*member].settings.wrong_flag = None;
                let log = site[*member].log().concat();
                if advice::MOVE_AFTER_CORRECTION.iter().any(|it| log.contains(it)) {
                    site[*member].move_data_aside()?;
                }
            }
            site.start(members)
        }
        (Advice::RestoreAgain, _) => {
            move_away(site, members).await?;
            for member in members {
                site.repeat_restore(*member, *member, RestoreHabits::default()).await?;
            }
            site.start(members)
        }
        (Advice::UpdateUrl, serving) => {
            let at = serving.ok_or("no cluster serves")?.members[0];
            for member in members {
                site.set_url(*member, at, site[*member].ports.peer_url()).await?;
            }
            Ok(())
        }
        (Advice::Restart, serving) => {
            let listed = serving.map_or_else(Vec::new, |it| it.list.members);
            for member in members {
                let log = site[*member].log().concat();
                if log.contains(advice::LIST_THE_MEMBERS) && !listed.is_empty() {
                    site.join_listed(*member, &listed);
                } else if log.contains(advice::LIST_ALL_MEMBERS) {
                    site.carry_out(&Step::SetInitialCluster(*member, site.members())).await?;
                }
            }
            site.start(members)
        }
        (Advice::KeepOneState, _) => {
            members.iter().try_for_each(|member| keep_one_state(&site[*member]))?;
            site.start(members)
        }
        (Advice::CopyAgain, _) => {
            for member in members {
                site.copy_again(*member).await?;
            }
            site.start(members)
        }
        (Advice::BeginEmpty, _) => {
            let all = site.members();
            move_away(site, &all).await?;
            site.bootstrap(&all).await
        }
        (Advice::MoveAway, _) => {
            move_away(site, members).await?;
            site.start(members)
        }
        (Advice::Disarm, _) => disarm(site, members[0]).await,
        (Advice::Replace, Some(serving)) => {
            keep_copies(site, members, &serving).await?;
            replace(site, members, serving.members[0]).await
        }
        (Advice::Replace | Advice::Recover, _) => recover(site).await,
    }
}

fn keep_one_state(machine: &Machine) -> Result<(), String> {
    let other = if machine.has_log_of_go { "member/kv" } else { "member/snap/db" };
    let aside = machine.path(&format!("aside-{}", other.replace('/', "-")));
    std::fs::rename(machine.data_dir().join(other), aside).map_err(|error| format!("{other}: {error}"))
}

async fn move_away(site: &mut Site, members: &[Member]) -> Result<(), String> {
    site.stop(members).await;
    for member in members {
        site[*member].move_data_aside()?;
        site[*member].settings.is_go = false;
    }
    Ok(())
}

/// Members without data are replaced by themselves.
async fn disarm(site: &mut Site, at: Member) -> Result<(), String> {
    let address = site[at].ports.at(site[at].ports.client);
    let alarms = etcdctl(&site.tools, address, &["alarm", "list"]).await?;
    let mut listed = site.member_list(at).await?.members;
    listed.retain(|member| alarms.contains(&format!("memberID:{} ", member.id)));
    let mut corrupt = site.members();
    corrupt.retain(|it| listed.iter().any(|listed| listed.name == it.to_string()));
    let mut others = site.members().into_iter().filter(|it| !corrupt.contains(it));
    let remaining = others.find(|it| site[*it].is_running());
    let ports = site[remaining.unwrap_or(at)].ports;
    move_away(site, &corrupt).await?;
    site.start(&corrupt)?;
    etcdctl(&site.tools, ports.at(ports.client), &["alarm", "disarm"]).await.map(drop)
}

/// A copy that has started before its original serves under the original's ID, and an original in Go then
/// crashes. Removing that ID could cost the quorum, so the copy keeps it and gives up its own former ID.
async fn keep_copies(site: &mut Site, originals: &[Member], serving: &Serving) -> Result<(), String> {
    for &member in &serving.members {
        let list = site.member_list(member).await?;
        let own = list.members.iter().find(|it| list.header.is_some_and(|header| header.member_id == it.id));
        let is_listed_at =
            |other: &Member| own.is_some_and(|it| it.peer_ur_ls == [site[*other].ports.peer_url()]);
        if originals.iter().any(is_listed_at) {
            site.note(format_args!("let {member} keep the ID of its original"));
            site.remove(member, member).await?;
            site.update_url(member).await?;
        }
    }
    Ok(())
}

async fn replace(site: &mut Site, members: &[Member], at: Member) -> Result<(), String> {
    move_away(site, members).await?;
    // A member that has begun without flags is listed with the default URL, as `member add` would show.
    if site[at].settings.omits_initial_flags || site[at].log().concat().contains(advice::UPDATE_THE_URL) {
        site.update_url(at).await?;
    }
    for member in members {
        site.remove(*member, at).await?;
    }
    for member in members {
        site.add(*member, at).await?;
    }
    Ok(())
}

/// Recovers from the directories of the wanted lineage, and adds the other members.
async fn recover(site: &mut Site) -> Result<(), String> {
    let all = site.members();
    site.stop(&all).await;
    let first = most_complete(site);
    let wanted = site[first].data();
    let name = format!("before-recovery-{}", site.ledger.borrow_mut().next_number());
    let mut sources = Vec::new();
    for member in &all {
        let data = site[*member].saved_data()?;
        site[*member].move_data_to(&name)?;
        site[*member].settings.is_go = false;
        if is_same_history(site, &data, &wanted) {
            sources.push((site[*member].path(&name).display().to_string(), data));
        }
    }
    let paths: Vec<_> = sources.iter().map(|(path, _)| path.as_str()).collect();
    let output =
        match site.create_data(false, &[&["recover"][..], &paths[..]].concat(), first, &[first]).await {
            Err(error) if error.contains("Choose a history") => {
                let own = site[first].path(&name).display().to_string();
                site.create_data(false, &["recover", &own], first, &[first]).await?
            }
            output => output?,
        };
    let is_chosen = |(path, _): &&(String, _)| output.contains(&format!("copy is {path},"));
    let chosen = sources.iter().find(is_chosen);
    let mut data = chosen.ok_or(format!("recover does not say which copy it uses: {output}"))?.1.clone();
    if output.contains("It has every acknowledged write") {
        data.writes.extend(sources.iter().flat_map(|(_, data)| &data.writes));
    }
    site.ledger.borrow_mut().order(&mut data);
    site[first].set_data(data);
    site.bootstrap(&[first]).await?;
    for member in all.into_iter().filter(|member| *member != first) {
        site.add(member, first).await?;
    }
    Ok(())
}
