//! Checks for clients that do not get what they or their operator expect.

use super::each_member;
use crate::facts::ClusterFacts;
use crate::finding::{Finding, Gravity, Problem};

pub fn root_password(facts: &ClusterFacts) -> Vec<Finding> {
    each_member(facts, |member| {
        member.is_root_password_unused.then_some((Gravity::Warning, Problem::RootPasswordUnused))
    })
}

/// Compares the starts of watchers with the newest revision of any member, because a lagging member is behind its clients.
pub fn future_watches(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(revision) = facts.members.iter().filter_map(|member| member.measurements.revision).max() else {
        return Vec::new();
    };
    each_member(facts, |member| {
        let start = member.future_watch.filter(|start| start.saturating_sub(1) > revision)?;
        Some((Gravity::Warning, Problem::FutureWatch { start, revision }))
    })
}
