//! Measures the other voters' latencies on the leader, and turns them into [`Facts`] for the rule.
//!
//! A leader has more work than a follower, and its messages wait in queues that its own load has filled. A
//! successor would get the same load, so these delays must not count against the leader. The higher the
//! [`Load`], the fewer measurements are therefore used.

use std::collections::{BTreeMap, VecDeque};

use types::{Index, MemberId};

use super::local::TIMED_APPENDS_PER_PERIOD;
use super::probes::{PADDING_MAX, PADDING_MIN, Report, Survey};
use super::rule::{Facts, Follower, Link, UNREACHABLE_MS};
use super::samples::{SAMPLES_MAX, Samples, mean, median};
use super::{HandoverConfig, Replication};

/// The load is light up to this many entries per second, if the pings can imitate the size of the appends.
const LIGHT_ENTRIES_PER_SECOND: u64 = 200;
/// Pings can imitate appends of up to this size. Beyond [`PADDING_MAX`], their times are scaled up.
const IMITATED_BYTES_MAX: u64 = 4 * PADDING_MAX;
/// From this rate of appended or served bytes on, the leader may fill its link by itself.
const BULK_BYTES_PER_SECOND: u64 = 4 << 20;
/// The number of intervals over which the load is measured.
const LOAD_INTERVALS: usize = 8;
/// A large list, or a part of a backup or a snapshot, occupies the leader for at most this many periods.
const SERVING_PERIODS: u64 = 3;
/// A report is used for this many periods.
const REPORT_PERIODS: u64 = 2;
/// Entries count as lost on their way once a follower has acknowledged none for this many periods. By then a
/// follower with a hanging disk has reported that disk.
const LOST_ENTRIES_PERIODS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// All round trips count, so that packet loss and low bandwidth are noticed.
    Light,
    /// Only the best round trip of a heartbeat counts, which has waited least in queues.
    Heavy,
    /// Only links that do not work at all count.
    Bulk,
}

/// The leader's appends during one interval.
#[derive(Clone, Copy, Default)]
struct Appends {
    entries: u64,
    bytes: u64,
    largest_bytes: u64,
}

/// Measures for how long an index has not advanced although it is below the leader's last index.
#[derive(Clone, Copy, Default)]
struct Standstill {
    index: Index,
    since_ms: Option<u64>,
}

impl Standstill {
    fn update(&mut self, now_ms: u64, index: Index, last: Index) {
        if index != self.index || self.since_ms.is_none() {
            self.since_ms = Some(now_ms);
        }
        if index >= last {
            self.since_ms = None;
        }
        self.index = index;
    }

    fn duration_ms(&self, now_ms: u64) -> u64 {
        self.since_ms.map_or(0, |since_ms| now_ms - since_ms)
    }
}

#[derive(Default)]
struct Voter {
    /// Whether the next heartbeat gets a timestamp. Reads cause many heartbeats, and one per tick is enough.
    is_timestamp_due: bool,
    /// When the first heartbeat after the last response was sent.
    unanswered_ms: Option<u64>,
    has_responded: bool,
    /// The round trips of heartbeats. Only a voter that can take part in a survey returns timestamps.
    heartbeats: Samples,
    /// The last index of each timed append that is not yet acknowledged, and when that append was sent.
    timed_appends: VecDeque<(Index, u64)>,
    /// The times until appends were acknowledged, which include the voter's disk.
    acknowledgements: Samples,
    matched: Standstill,
    awaits_snapshot: bool,
    /// The latest report, and when it arrived.
    report: Option<(Report, u64)>,
}

pub(super) struct Voters {
    config: HandoverConfig,
    voters: BTreeMap<MemberId, Voter>,
    committed: Standstill,
    /// The current interval comes last.
    appends: VecDeque<Appends>,
    interval_ends_ms: u64,
    next_timing_ms: u64,
    serves_until_ms: u64,
}

impl Voters {
    pub(super) fn new(config: HandoverConfig) -> Self {
        Voters {
            config,
            voters: BTreeMap::new(),
            committed: Standstill::default(),
            appends: VecDeque::from([Appends::default(); LOAD_INTERVALS]),
            interval_ends_ms: 0,
            next_timing_ms: 0,
            serves_until_ms: 0,
        }
    }

    pub(super) fn tick(&mut self, now_ms: u64, own: MemberId, replication: &Replication<'_>) {
        let Replication { status, progress } = replication;
        self.voters.retain(|id, _| progress.get(id).is_some_and(|progress| !progress.learner));
        for (id, progress) in progress.iter().filter(|(id, progress)| **id != own && !progress.learner) {
            let voter = self.voters.entry(*id).or_default();
            voter.is_timestamp_due = true;
            voter.matched.update(now_ms, progress.matched, status.last);
            voter.awaits_snapshot = progress.awaits_snapshot;
        }
        if progress.values().any(|progress| progress.awaits_snapshot) {
            self.served_much_data(now_ms, u64::MAX);
        }

        // Appends that wait for their commit remain part of the load, because their size may be the cause.
        self.committed.update(now_ms, status.committed, status.last);
        let is_committing = self.committed.duration_ms(now_ms) < self.config.interval_ms();
        if now_ms >= self.interval_ends_ms && is_committing {
            self.interval_ends_ms = now_ms + self.config.interval_ms();
            self.appends.pop_front();
            self.appends.push_back(Appends::default());
        }
    }

    /// A pause of this process does not count as silence of the voters, whose responses may be waiting.
    pub(super) fn resumed(&mut self, now_ms: u64, paused_ms: u64) {
        for sent_ms in self.voters.values_mut().filter_map(|voter| voter.unanswered_ms.as_mut()) {
            *sent_ms = now_ms.min(*sent_ms + paused_ms);
        }
    }

    pub(super) fn served_much_data(&mut self, now_ms: u64, bytes: u64) {
        let sending_ms = bytes.saturating_mul(1000) / BULK_BYTES_PER_SECOND;
        let serving_ms = sending_ms.min(SERVING_PERIODS * self.config.period_ms);
        self.serves_until_ms = self.serves_until_ms.max(now_ms + serving_ms);
    }

    pub(super) fn is_serving_much_data(&self, now_ms: u64) -> bool {
        now_ms < self.serves_until_ms
    }

    /// Records an append of `entries` entries that ends at index `last`.
    pub(super) fn appending(&mut self, now_ms: u64, last: Index, entries: u64, bytes: u64) {
        if let Some(appends) = self.appends.back_mut() {
            appends.entries += entries;
            appends.bytes += bytes;
            appends.largest_bytes = appends.largest_bytes.max(bytes);
        }
        if now_ms >= self.next_timing_ms {
            self.next_timing_ms = now_ms + self.config.period_ms / TIMED_APPENDS_PER_PERIOD;
            for voter in self.voters.values_mut().filter(|voter| voter.timed_appends.len() < SAMPLES_MAX) {
                voter.timed_appends.push_back((last, now_ms));
            }
        }
    }

    pub(super) fn acknowledged(&mut self, now_ms: u64, from: MemberId, index: Index) {
        let Some(voter) = self.voters.get_mut(&from) else { return };
        let count = voter.timed_appends.partition_point(|(last, _)| *last <= index);
        for (_, sent_ms) in voter.timed_appends.drain(..count) {
            voter.acknowledgements.push(now_ms, now_ms - sent_ms);
        }
    }

    /// Records a heartbeat, and returns whether it is to get a timestamp.
    pub(super) fn sending_heartbeat(&mut self, now_ms: u64, to: MemberId) -> bool {
        let Some(voter) = self.voters.get_mut(&to) else { return false };
        voter.unanswered_ms.get_or_insert(now_ms);
        std::mem::take(&mut voter.is_timestamp_due)
    }

    /// Records the response to a heartbeat. `sent_ms` is the timestamp that it has returned.
    pub(super) fn responded(&mut self, now_ms: u64, from: MemberId, sent_ms: Option<u64>) {
        let Some(voter) = self.voters.get_mut(&from) else { return };
        voter.unanswered_ms = None;
        voter.has_responded = true;
        if let Some(round_trip_ms) = sent_ms.and_then(|sent_ms| now_ms.checked_sub(sent_ms)) {
            voter.heartbeats.push(now_ms, round_trip_ms);
        }
    }

    pub(super) fn reported(&mut self, now_ms: u64, from: MemberId, report: Report) {
        if let Some(voter) = self.voters.get_mut(&from) {
            voter.report = Some((report, now_ms));
        }
    }

    /// Whether the leader has had entries to commit for so long that they must have been lost.
    pub(super) fn is_commit_stalled(&self, now_ms: u64) -> bool {
        self.committed.duration_ms(now_ms) >= LOST_ENTRIES_PERIODS * self.config.period_ms
    }

    /// Whether voter `id` has responded within the last period.
    pub(super) fn is_responding(&self, now_ms: u64, id: MemberId) -> bool {
        self.voters.get(&id).is_some_and(|voter| voter.silent_ms(now_ms) < self.config.period_ms)
    }

    /// The time in which voter `id` has acknowledged the latest appends.
    pub(super) fn acknowledgement_ms(&self, id: MemberId) -> u64 {
        self.voters.get(&id).map_or(0, |voter| median(voter.acknowledgements.latest(self.config.period_ms)))
    }

    /// Returns the survey, and the voters that understand it.
    pub(super) fn survey(&self, own: MemberId) -> (Survey, Vec<MemberId>) {
        let ids_where = |holds: fn(&Voter) -> bool| {
            self.voters.iter().filter(move |(_, voter)| holds(voter)).map(|(id, _)| *id)
        };
        // A voter that has never responded may be cut off only from this leader, so it is pinged too.
        let pinged = ids_where(|voter| voter.returns_timestamps() || !voter.has_responded);
        let survey = Survey {
            voters: pinged.chain([own]).map(|id| id.0).collect(),
            padding_bytes: self.imitated_bytes().clamp(PADDING_MIN, PADDING_MAX) as u32,
        };
        (survey, ids_where(Voter::returns_timestamps).collect())
    }

    /// Combines the leader's own times with those of the voters.
    pub(super) fn facts(&self, now_ms: u64, own: MemberId, disk_ms: u64, starved_ms: u64) -> Facts {
        let load = self.load(now_ms);
        let mut facts = Facts {
            // Reading a backup or a snapshot slows the leader's disk, so the disk is not judged meanwhile.
            disk_ms: if self.is_serving_much_data(now_ms) { 0 } else { disk_ms },
            starved_ms: if load == Load::Bulk { 0 } else { starved_ms },
            ..Facts::default()
        };

        // Pings are smaller than the largest appends, which take correspondingly longer on a narrow link.
        let size_factor = self.imitated_bytes().div_ceil(PADDING_MAX).max(1);
        for (id, voter) in &self.voters {
            facts.followers.insert(*id, self.follower(now_ms, own, *id, load));

            // If both ends report a link, the slower result counts. A starved process pings only while it
            // runs, so its own result is too good.
            let reported = self.report_of(now_ms, voter).into_iter().flat_map(|report| &report.links);
            for link in reported.filter(|link| self.voters.contains_key(&MemberId(link.to))) {
                // A ping and its response each carry the appends of one interval. If they take longer than
                // two intervals, the link could not keep up with this load.
                let is_unusable = u64::from(link.highest_ms) >= self.config.period_ms
                    || u64::from(link.mean_ms) * size_factor >= 2 * self.config.interval_ms();
                let scaled = |ms: u32| if is_unusable { UNREACHABLE_MS } else { u64::from(ms) * size_factor };
                let other = MemberId(link.to);
                let known: &mut Link = facts.links.entry((other.min(*id), other.max(*id))).or_default();
                known.usual_ms = known.usual_ms.max(scaled(link.mean_ms));
                known.worst_ms = known.worst_ms.max(scaled(link.highest_ms));
            }
        }
        facts
    }

    fn follower(&self, now_ms: u64, own: MemberId, id: MemberId, load: Load) -> Follower {
        let period_ms = self.config.period_ms;
        let voter = &self.voters[&id];
        let report = self.report_of(now_ms, voter);
        let ping_ms = report.and_then(|report| report.link_to(own)).map_or(0, |link| link.recent_ms.into());

        // Without any report, the time until an acknowledgement is all that is known about the voter's disk.
        let unacknowledged_ms = voter.matched.duration_ms(now_ms);
        let acknowledgement_ms = self.acknowledgement_ms(id).max(unacknowledged_ms);
        let reports = self.voters.values().filter_map(|other| self.report_of(now_ms, other));
        let relayed_disk_ms = reports.filter_map(|report| report.link_to(id)?.disk_ms).max();
        let reported_disk_ms = report.map(|report| report.disk_ms).or(relayed_disk_ms);
        let disk_ms = reported_disk_ms.map_or(acknowledgement_ms, u64::from);

        // A single follower may have its own reasons to refuse entries. The link is to blame only if no
        // quorum gets them, or if the follower's large pings are lost too.
        let is_link_to_blame = self.is_commit_stalled(now_ms) || ping_ms >= period_ms;
        let loses_entries =
            unacknowledged_ms >= LOST_ENTRIES_PERIODS * period_ms && disk_ms < period_ms && is_link_to_blame;
        let stopped_ms = if voter.awaits_snapshot {
            0
        } else if loses_entries {
            unacknowledged_ms.max(voter.silent_ms(now_ms))
        } else {
            voter.silent_ms(now_ms)
        };

        let best_ms = match load {
            _ if stopped_ms >= period_ms => stopped_ms,
            Load::Bulk => 0,
            Load::Light | Load::Heavy => voter.heartbeats.latest(period_ms).min().unwrap_or(0),
        };
        let usual_ms = match load {
            Load::Light => {
                let heartbeat_ms = mean(voter.heartbeats.latest(period_ms));
                let append_ms =
                    median(voter.acknowledgements.within(now_ms, period_ms)).saturating_sub(disk_ms);
                best_ms.max(stopped_ms).max(heartbeat_ms).max(append_ms).max(ping_ms)
            }
            Load::Heavy | Load::Bulk => best_ms,
        };
        let starved_ms = report.map(|report| report.starved_ms.into());
        Follower { usual_ms, best_ms, stopped_ms, disk_ms, starved_ms }
    }

    fn report_of<'a>(&self, now_ms: u64, voter: &'a Voter) -> Option<&'a Report> {
        let (report, arrived_ms) = voter.report.as_ref()?;
        (now_ms - arrived_ms < REPORT_PERIODS * self.config.period_ms).then_some(report)
    }

    fn load(&self, now_ms: u64) -> Load {
        let window_ms = (LOAD_INTERVALS as u64 * self.config.interval_ms()).max(1);
        let per_second = |amount: fn(&Appends) -> u64| {
            self.appends.iter().map(amount).sum::<u64>().saturating_mul(1000) / window_ms
        };
        if self.is_serving_much_data(now_ms) || per_second(|it| it.bytes) >= BULK_BYTES_PER_SECOND {
            Load::Bulk
        } else if per_second(|it| it.entries) > LIGHT_ENTRIES_PER_SECOND
            || self.imitated_bytes() > IMITATED_BYTES_MAX
        {
            Load::Heavy
        } else {
            Load::Light
        }
    }

    /// The size that pings would need in order to load a link as much as the recent appends do.
    fn imitated_bytes(&self) -> u64 {
        let largest = self.appends.iter().map(|appends| appends.largest_bytes).max().unwrap_or(0);
        largest.max(mean(self.appends.iter().map(|appends| appends.bytes)))
    }
}

impl Voter {
    fn silent_ms(&self, now_ms: u64) -> u64 {
        self.unanswered_ms.map_or(0, |sent_ms| now_ms - sent_ms)
    }

    fn returns_timestamps(&self) -> bool {
        self.heartbeats.latest(u64::MAX).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_read_occupies_the_leader_for_a_time_that_depends_on_its_size() {
        for (bytes, expected_ms) in [(BULK_BYTES_PER_SECOND / 2, 500), (u64::MAX, SERVING_PERIODS * 1000)] {
            let mut voters = Voters::new(HandoverConfig::new(1000));
            voters.served_much_data(0, bytes);
            assert!(voters.is_serving_much_data(expected_ms - 1), "{bytes}");
            assert!(!voters.is_serving_much_data(expected_ms), "{bytes}");
        }
    }
}
