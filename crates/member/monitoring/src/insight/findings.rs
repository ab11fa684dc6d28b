//! Runs the checks of crate [`doctor`] on the reports of the members.

use cluster_policy::replacement::Stamp;
use doctor::insight::MemberReport;
use doctor::{Alarm, Clock, ClusterFacts, FindingReport, Measurements, MemberFacts, Port, StatusFacts};
use proto::etcdserverpb::{self, AlarmType};
use types::MemberId;

use super::members::MemberStatus;
use super::report::with_details;
use super::{Insight, addresses};

/// Minimum number of syncs for reporting a percentile. With fewer, one slow sync would determine it.
const SYNCS_MIN: u64 = 100;

/// Runs the checks on the cluster. Unless `shows_details` is set, URLs, paths, flags and certificate names
/// are removed from the facts, so that the findings can't contain them.
pub fn find(insight: &Insight, statuses: &[(u64, MemberStatus)], shows_details: bool) -> Vec<FindingReport> {
    let replicated = insight.replica.status.replicated();
    let status = |member: &etcdserverpb::Member| {
        let status = statuses.iter().find(|(id, _)| *id == member.id);
        status.map(|(_, status)| status.clone()).unwrap_or_default()
    };
    let up: Vec<_> = replicated
        .members
        .iter()
        .filter(|member| !member.name.is_empty() && status(member).failure.is_none())
        .collect();
    let responses = insight.addresses.responses(&insight.replica, &up);
    let directories = up
        .iter()
        .filter_map(|member| status(member).report)
        .flat_map(|report| with_details(report, shows_details).directories);
    let member = |member: &etcdserverpb::Member| {
        let is_own = member.id == insight.replica.id.0;
        let mut facts = facts(&status(member));
        addresses::add_to(&mut facts, member, &responses, is_own);
        if is_own {
            facts.clock = Some(Clock::default());
        }
        (facts.id, facts.name, facts.is_learner) = (member.id, member.name.clone(), member.is_learner);
        let stamp = replicated.membership.get(MemberId(member.id)).and_then(Stamp::of);
        facts.measurements.replaced_secs = stamp.map(|stamp| stamp.unix_secs.into());
        if shows_details {
            facts.peer_urls.clone_from(&member.peer_ur_ls);
            facts.client_urls.clone_from(&member.client_ur_ls);
        } else {
            facts.flags = None;
            facts.archive = facts.archive.map(doctor::Archive::without_details);
            facts.unreachable_urls.clear();
            for certificate in &mut facts.certificates {
                certificate.subject = match certificate.port {
                    Port::Client => "--cert-file".into(),
                    Port::Peer => "--peer-cert-file".into(),
                };
            }
            super::disks::with_names_only(&mut facts.set_aside);
            facts.failure = facts.failure.map(|_| "The peer port does not respond".into());
        }
        facts
    };
    let mut members: Vec<_> = replicated.members.iter().map(member).collect();
    members.sort_by_key(MemberFacts::label);
    let facts = ClusterFacts {
        now_secs: tasks::unix_time().as_secs() as i64,
        members,
        unlisted: Vec::new(),
        alarms: replicated.alarms.iter().filter_map(alarm).collect(),
        is_partial: false,
        is_on_member: true,
        observer: Some(insight.replica.config.name.clone()),
        directories: directories.collect(),
    };
    doctor::examine(&facts).iter().map(FindingReport::from).collect()
}

fn alarm(alarm: &etcdserverpb::AlarmMember) -> Option<Alarm> {
    let member = alarm.member_id;
    match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::Nospace) => Some(Alarm::NoSpace { member }),
        Ok(AlarmType::Corrupt) => Some(Alarm::Corrupt { member }),
        _ => None,
    }
}

fn facts(status: &MemberStatus) -> MemberFacts {
    let report = status.report.as_ref();
    let mut member = MemberFacts {
        failure: status.failure.clone(),
        status: report.map(|report| StatusFacts {
            version: report.version.clone(),
            leader: u64::from_str_radix(&report.leader, 16).unwrap_or(0),
            raft_index: report.raft_index,
            applied_index: report.applied_index,
            db_size: report.db_size,
            db_size_in_use: report.db_size_in_use,
            quota: report.quota,
            term: report.term,
            cluster_id: None,
            errors: report
                .two_histories
                .iter()
                .chain(&report.damage)
                .chain(&report.difference)
                .cloned()
                .collect(),
        }),
        measurements: report.map(measurements).unwrap_or_default(),
        clock: status.exchange.zip(report).map(|((sent_secs, received_secs), report)| {
            Clock::from_response(report.time, sent_secs, received_secs)
        }),
        ..MemberFacts::default()
    };
    if let Some(report) = report {
        member.add_report(report);
    }
    member
}

fn measurements(report: &MemberReport) -> Measurements {
    Measurements {
        sync_p99_secs: report.sync_p99_secs.filter(|_| report.recent_syncs >= SYNCS_MIN),
        open_files: report.open_files,
        open_files_max: report.open_files_max,
        revision: Some(report.revision),
        compact_revision: Some(report.compact_revision),
        compacted_secs: Some(report.compacted_secs),
        started_secs: Some(report.time - report.uptime_secs as i64),
        quota: None,
        replaced_secs: None,
        audit_dropped: report.audit_dropped,
        memory_bytes: report.memory_bytes,
        memory_limit_bytes: report.memory_limit_bytes,
    }
}
