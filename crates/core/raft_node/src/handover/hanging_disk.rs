//! Hands over if the leader's log or store does not respond at all.
//!
//! Such a leader still commits what the followers have written, but applies nothing, so no lease expires.
//! This handover is therefore not optional. Once the cluster has reached its limit of handovers, it waits
//! until requests time out.

use std::collections::{BTreeMap, VecDeque};

use consensus::Role;
use types::{Index, MemberId};

use super::{Handover, HandoverCause, HandoverMonitor, Replication, Symptom};
use crate::node::{Config, PendingAppend};

#[derive(Default)]
pub(crate) struct HangingDisk {
    /// When an append last became durable.
    pub persisted_ms: u64,
    applied: Index,
    /// Since when this leader has been stuck at that index, although later entries are committed.
    applying_since_ms: u64,
    /// The indexes that each member has acknowledged before they were durable here, and since when.
    acknowledgements: BTreeMap<MemberId, VecDeque<(Index, u64)>>,
}

impl HangingDisk {
    /// Must be called at every tick.
    pub(crate) fn tick(&mut self, now_ms: u64, status: consensus::Status) {
        let leads = status.leadership.role == Role::Leader;
        if !leads || status.applied != self.applied || status.applied == status.committed {
            (self.applied, self.applying_since_ms) = (status.applied, now_ms);
        }
        if !leads {
            self.acknowledgements.clear();
        }
    }

    /// Returns the handover that is due, and counts it. `appending` has the appends that are not yet durable.
    pub(crate) fn decide(
        &mut self,
        now_ms: u64,
        config: &Config,
        appending: &VecDeque<PendingAppend>,
        replication: &Replication<'_>,
        monitor: &mut HandoverMonitor,
    ) -> Option<Handover> {
        self.record_acknowledgements(now_ms, appending, replication);
        let store_hangs = now_ms - self.applying_since_ms >= config.request_timeout_ms;
        let waiting_ms = appending.front().map_or(0, |append| now_ms - append.since_ms);
        let is_early_allowed = now_ms >= monitor.limit.allowed_from_ms(true);
        // An append may have waited behind another sync, and two slow syncs in a row are no hang. The present
        // sync counts if it reaches the timeout by the next tick.
        let is_sync_overdue = waiting_ms >= config.disk_timeout_ms
            && now_ms + config.tick_ms >= self.persisted_ms + config.disk_timeout_ms;
        let hangs =
            store_hangs || waiting_ms >= config.request_timeout_ms || (is_early_allowed && is_sync_overdue);
        if !hangs || replication.status.transferring_to.is_some() {
            return None;
        }

        // The successor must have acknowledged the overdue entries. A member whose disk also hangs still
        // responds to heartbeats, but acknowledges no entries. The successor must also be clearly faster,
        // because a member whose disk is just as slow may merely have finished a moment earlier.
        let overdue =
            appending.iter().filter(|append| now_ms - append.since_ms >= config.disk_timeout_ms / 2);
        let last = overdue.clone().next_back().map_or(replication.status.applied + 1, |append| append.last);
        let candidates = monitor.leader.as_ref()?.voters.followers.keys().filter(|id| {
            let progress = &replication.progress[*id];
            let is_faster = overdue.clone().all(|append| {
                let time_ms = self.acknowledged_in_ms(**id, append);
                time_ms.is_some_and(|ms| config.handover.is_clearly_slower(waiting_ms, ms))
            });
            let could_lead = progress.recently_active && !progress.awaits_snapshot;
            could_lead && (store_hangs || is_faster) && progress.matched >= last
        });

        // Choose the next lower ID, wrapping around, so that the leadership visits every member if the
        // successor's store hangs too.
        let to = candidates.copied().max_by_key(|id| id.0.wrapping_sub(config.raft.id.0))?;
        // A handover beyond the limit does not postpone the limit's recovery.
        monitor.limit.admit(now_ms, true);
        Some(Handover::new(to, HandoverCause::DiskHangs, Symptom::Outage))
    }

    fn record_acknowledgements(
        &mut self,
        now_ms: u64,
        appending: &VecDeque<PendingAppend>,
        replication: &Replication<'_>,
    ) {
        let Some(oldest) = appending.front() else { return self.acknowledgements.clear() };
        for (id, progress) in replication.progress {
            let indexes = self.acknowledgements.entry(*id).or_default();
            if indexes.back().is_none_or(|(index, _)| *index < progress.matched) {
                indexes.push_back((progress.matched, now_ms));
            }
            indexes.retain(|(index, _)| *index >= oldest.last);
        }
    }

    /// The time that member `id` has needed for `append`, rounded up to the next tick.
    fn acknowledged_in_ms(&self, id: MemberId, append: &PendingAppend) -> Option<u64> {
        let (_, at_ms) = self.acknowledgements.get(&id)?.iter().find(|(index, _)| *index >= append.last)?;
        Some(at_ms.saturating_sub(append.since_ms))
    }
}
