//! The messages of a survey, and the follower's part in it. docs/formats/peer.md describes the format.
//!
//! While the leader repeats its [`Survey`], each follower pings the other voters, and responds with a
//! [`Report`]. Pings are padded to the size of the leader's appends, and use the stream for appends. So they
//! suffer from low bandwidth and from the loss of large packets just as entries would, and they never hold up
//! a heartbeat or a vote.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::raftpb::Message;
use proto::{PADDED_PROBE_TYPE, PROBE_TYPE};
use types::MemberId;

use super::HandoverConfig;
use super::local::LocalTimes;
use super::samples::{Samples, mean};

/// With this much padding, a ping does not fit into one packet of a usual network. So it is lost on a link
/// with a wrong MTU.
pub(super) const PADDING_MIN: u64 = 2 << 10;
/// Limits the traffic of a survey.
pub(super) const PADDING_MAX: u64 = 64 << 10;
/// From this much padding on, pings could fill a narrow link, and hold up the entries that share it.
const LARGE_PADDING: usize = 16 << 10;
/// After a large ping, a link is left free for this many times that ping's round trip.
const IDLE_ROUND_TRIPS: u64 = 3;
/// A follower stops probing if the leader has not repeated its survey for this many periods.
const SURVEY_PERIODS: u64 = 2;
/// The number of periods that a report covers. A lossy link is often quick for a second, but not for so long.
const REPORT_PERIODS: u64 = 8;
/// Limits the work that one survey can cause. Real clusters have far fewer voters.
const VOTERS_MAX: usize = 64;

#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(oneof = "Probe", tags = "1, 2, 3, 4")]
    probe: Option<Probe>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Probe {
    #[prost(message, tag = "1")]
    Survey(Survey),
    #[prost(message, tag = "2")]
    Report(Report),
    #[prost(message, tag = "3")]
    Ping(Ping),
    #[prost(message, tag = "4")]
    Pong(Ping),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Survey {
    /// The voters to ping.
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint32, tag = "2")]
    pub padding_bytes: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Report {
    #[prost(uint32, tag = "1")]
    pub disk_ms: u32,
    #[prost(uint32, tag = "2")]
    pub starved_ms: u32,
    #[prost(message, repeated, tag = "3")]
    pub links: Vec<ReportedLink>,
}

/// The round trips to one voter. A ping without a response counts as one period.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct ReportedLink {
    #[prost(uint64, tag = "1")]
    pub to: u64,
    /// The mean of the last period.
    #[prost(uint32, tag = "2")]
    pub recent_ms: u32,
    #[prost(uint32, tag = "3")]
    pub mean_ms: u32,
    #[prost(uint32, tag = "4")]
    pub highest_ms: u32,
    /// That voter's disk latency, as of its last response. It is passed on because the voter's own reports
    /// may not reach the leader.
    #[prost(uint32, optional, tag = "5")]
    pub disk_ms: Option<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Ping {
    /// The time on the sender's clock, which the response returns.
    #[prost(uint64, tag = "1")]
    sent_ms: u64,
    #[prost(bytes = "bytes", tag = "2")]
    padding: Bytes,
    /// In a response, the disk latency of the responding member.
    #[prost(uint32, tag = "3")]
    disk_ms: u32,
}

/// Whether `message` belongs to a survey, and not to raft.
pub(crate) fn is_probe(message: &Message) -> bool {
    matches!(message.r#type, PROBE_TYPE | PADDED_PROBE_TYPE)
}

impl Probe {
    /// Returns `None` if the message is malformed, or of a kind that a later release has added.
    pub(super) fn of(message: &Message) -> Option<Probe> {
        <Envelope as prost::Message>::decode(message.context.clone()?).ok()?.probe
    }

    pub(super) fn into_message(self, from: MemberId, to: MemberId) -> Message {
        let is_padded = matches!(&self, Probe::Ping(ping) | Probe::Pong(ping) if !ping.padding.is_empty());
        Message {
            r#type: if is_padded { PADDED_PROBE_TYPE } else { PROBE_TYPE },
            from: from.0,
            to: to.0,
            context: Some(prost::Message::encode_to_vec(&Envelope { probe: Some(self) }).into()),
            ..Message::default()
        }
    }
}

impl Ping {
    /// A leader does not return the padding, which would compete with its entries on a slow link.
    pub(super) fn response(self, disk_ms: u64, is_leader: bool) -> Probe {
        let padding = if is_leader { Bytes::new() } else { self.padding };
        Probe::Pong(Ping { sent_ms: self.sent_ms, padding, disk_ms: narrow(disk_ms) })
    }
}

impl Report {
    pub(super) fn link_to(&self, id: MemberId) -> Option<&ReportedLink> {
        self.links.iter().find(|link| link.to == id.0)
    }
}

#[derive(Default)]
struct ProbedLink {
    round_trips: Samples,
    /// When the ping was sent whose response is awaited.
    unanswered_ms: Option<u64>,
    next_ping_ms: u64,
    disk_ms: Option<u32>,
}

impl ProbedLink {
    fn record(&mut self, now_ms: u64, round_trip_ms: u64, padding_bytes: usize) {
        self.round_trips.push(now_ms, round_trip_ms);
        if padding_bytes >= LARGE_PADDING {
            self.next_ping_ms = self.next_ping_ms.max(now_ms + IDLE_ROUND_TRIPS * round_trip_ms);
        }
    }
}

/// Pings the other voters while the leader asks for that.
pub(super) struct Prober {
    config: HandoverConfig,
    until_ms: u64,
    padding_bytes: usize,
    links: BTreeMap<MemberId, ProbedLink>,
}

impl Prober {
    pub(super) fn new(config: HandoverConfig) -> Self {
        Prober { config, until_ms: 0, padding_bytes: 0, links: BTreeMap::new() }
    }

    pub(super) fn continue_survey(&mut self, now_ms: u64, own: MemberId, survey: &Survey) {
        self.until_ms = now_ms + SURVEY_PERIODS * self.config.period_ms;
        self.padding_bytes = u64::from(survey.padding_bytes).min(PADDING_MAX) as usize;

        let others = survey.voters.iter().take(VOTERS_MAX).map(|id| MemberId(*id)).filter(|id| *id != own);
        let mut before = std::mem::take(&mut self.links);
        self.links = others.map(|id| (id, before.remove(&id).unwrap_or_default())).collect();
    }

    /// Pings are sent at ticks, and not in response to the survey. A starved leader is running at the moment
    /// at which its message arrives, so it would seem quick.
    pub(super) fn tick(&mut self, now_ms: u64, outbox: &mut Vec<(MemberId, Probe)>) {
        if now_ms >= self.until_ms {
            self.links.clear();
        }
        let timeout_ms = self.config.period_ms;
        for (id, link) in &mut self.links {
            if link.unanswered_ms.take_if(|sent_ms| now_ms - *sent_ms >= timeout_ms).is_some() {
                link.record(now_ms, timeout_ms, self.padding_bytes);
            }
            if link.unanswered_ms.is_none() && now_ms >= link.next_ping_ms {
                link.unanswered_ms = Some(now_ms);
                link.next_ping_ms = now_ms + self.config.interval_ms();
                let ping = Ping { sent_ms: now_ms, padding: vec![0; self.padding_bytes].into(), disk_ms: 0 };
                outbox.push((*id, Probe::Ping(ping)));
            }
        }
    }

    pub(super) fn responded(&mut self, now_ms: u64, from: MemberId, pong: &Ping) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if let Some(sent_ms) = link.unanswered_ms.take_if(|sent_ms| *sent_ms == pong.sent_ms) {
            link.record(now_ms, (now_ms - sent_ms).min(self.config.period_ms), self.padding_bytes);
            link.disk_ms = Some(pong.disk_ms);
        }
    }

    /// The report leaves out links that have no result yet.
    pub(super) fn report(&self, now_ms: u64, local: &LocalTimes) -> Report {
        let period_ms = self.config.period_ms;
        let report_link = |(id, link): (&MemberId, &ProbedLink)| {
            let all = || link.round_trips.latest(REPORT_PERIODS * period_ms);
            let waiting_ms = link.unanswered_ms.map_or(0, |sent_ms| now_ms - sent_ms);
            Some(ReportedLink {
                to: id.0,
                recent_ms: narrow(mean(link.round_trips.latest(period_ms))),
                mean_ms: narrow(mean(all())),
                highest_ms: narrow(all().max()?.max(waiting_ms)),
                disk_ms: link.disk_ms,
            })
        };
        Report {
            disk_ms: narrow(local.disk_ms(now_ms)),
            starved_ms: narrow(local.starved_ms()),
            links: self.links.iter().filter_map(report_link).collect(),
        }
    }
}

fn narrow(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the share of 20 seconds, in percent, in which a ping with this padding is under way.
    fn busy_percent(padding_bytes: u64, round_trip_ms: u64) -> u64 {
        let (own, other) = (MemberId(1), MemberId(2));
        let survey = Survey { voters: vec![other.0], padding_bytes: narrow(padding_bytes) };
        let mut prober = Prober::new(HandoverConfig::new(1000));
        let mut pings = Vec::new();
        for now_ms in (0..20_000).step_by(100) {
            if let Some((_, Probe::Ping(ping))) = pings.last()
                && ping.sent_ms + round_trip_ms == now_ms
            {
                prober.responded(now_ms, other, ping);
            }
            prober.continue_survey(now_ms, own, &survey);
            prober.tick(now_ms, &mut pings);
        }
        pings.len() as u64 * round_trip_ms / 200
    }

    #[test]
    fn large_pings_leave_a_narrow_link_mostly_free() {
        assert_eq!(busy_percent(PADDING_MAX, 500), 25);
        assert_eq!(busy_percent(PADDING_MIN, 500), 100);
    }
}
