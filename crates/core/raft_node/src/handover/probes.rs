//! The messages of a survey, and each voter's part in it. docs/formats/peer.md describes the format.
//!
//! While the leader repeats its [`Survey`], all voters ping each other, and each follower responds with a
//! [`Report`]. Pings are padded, and use the stream for appends. So they suffer from low bandwidth and from
//! the loss of large packets just as entries would, and they never hold up a heartbeat or a vote.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::raftpb::Message;
use proto::{PADDED_PROBE_TYPE, PROBE_TYPE};
use types::MemberId;

use super::HandoverConfig;
use super::constants::{CLIENT_PERIODS, DISK_WRITES, JUMBO_PING_BYTES, OUTAGE_PINGS, SURVEY_PINGS};
use super::local::LocalTimes;
use super::samples::percentile;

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
    /// The median time of a sync.
    #[prost(uint32, tag = "1")]
    pub disk_ms: u32,
    // Tags 2 and 3 are reserved.
    #[prost(message, repeated, tag = "4")]
    pub links: Vec<Link>,
    /// The recent requests of this member's clients.
    #[prost(uint32, tag = "5")]
    pub requests: u32,
}

/// The results of the pings to one voter.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Link {
    #[prost(uint64, tag = "1")]
    pub to: u64,
    /// Two thirds of the round trips took at least this long. `None` if there were too few pings.
    #[prost(uint32, optional, tag = "2")]
    pub fast_ms: Option<u32>,
    /// Three quarters took at most this long.
    #[prost(uint32, optional, tag = "3")]
    pub slow_ms: Option<u32>,
    /// Whether the latest pings were all answered, or all lost. `None` if neither holds.
    #[prost(bool, optional, tag = "4")]
    pub works: Option<bool>,
    /// Whether that voter has said in each of these answers that it hears no leader.
    #[prost(bool, tag = "5")]
    pub hears_no_leader: bool,
    /// The fastest round trip. `None` if no ping was answered.
    #[prost(uint32, optional, tag = "6")]
    pub best_ms: Option<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Ping {
    /// The time on the sender's clock, which the response returns.
    #[prost(uint64, tag = "1")]
    sent_ms: u64,
    #[prost(bytes = "bytes", tag = "2")]
    padding: Bytes,
    /// Set only in a response.
    #[prost(bool, tag = "4")]
    hears_no_leader: bool,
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
}

#[derive(Default)]
struct SentPing {
    sent_ms: u64,
    round_trip_ms: Option<u64>,
    hears_no_leader: bool,
}

/// Pings the other voters during a survey, and answers their pings.
pub(crate) struct Prober {
    id: MemberId,
    config: HandoverConfig,
    until_ms: u64,
    next_ping_ms: u64,
    padding_bytes: u32,
    /// The latest ping comes first.
    pings: BTreeMap<MemberId, VecDeque<SentPing>>,
    /// The messages that the driver has not taken yet.
    pub outbox: Vec<Message>,
}

impl Prober {
    pub(super) fn new(id: MemberId, config: HandoverConfig) -> Self {
        let pings = BTreeMap::new();
        Prober { id, config, until_ms: 0, next_ping_ms: 0, padding_bytes: 0, pings, outbox: Vec::new() }
    }

    pub(super) fn send(&mut self, to: MemberId, probe: Probe) {
        self.outbox.push(Message {
            r#type: if matches!(probe, Probe::Ping(_)) { PADDED_PROBE_TYPE } else { PROBE_TYPE },
            from: self.id.0,
            to: to.0,
            context: Some(prost::Message::encode_to_vec(&Envelope { probe: Some(probe) }).into()),
            ..Message::default()
        });
    }

    pub(super) fn continue_survey(&mut self, now_ms: u64, survey: &Survey) {
        self.until_ms = now_ms + self.config.patience_ms();
        self.padding_bytes = survey.padding_bytes.min(JUMBO_PING_BYTES);
        for id in survey.voters.iter().filter(|id| **id != self.id.0) {
            self.pings.entry(MemberId(*id)).or_default();
        }
    }

    /// Pings are sent at ticks, and not in response to the survey. A starved leader is running at the moment
    /// at which its message arrives, so it would seem quick.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if now_ms >= self.until_ms {
            self.pings.clear();
        } else if now_ms >= self.next_ping_ms {
            self.next_ping_ms = (now_ms + 1).next_multiple_of(self.config.interval_ms());
            for pings in self.pings.values_mut() {
                pings.truncate(SURVEY_PINGS - 1);
                pings.push_front(SentPing { sent_ms: now_ms, ..SentPing::default() });
            }
            let padding = Bytes::from(vec![0; self.padding_bytes as usize]);
            let ping = Ping { sent_ms: now_ms, padding, hears_no_leader: false };
            for to in Vec::from_iter(self.pings.keys().copied()) {
                self.send(to, Probe::Ping(ping.clone()));
            }
        }
    }

    pub(super) fn respond(&mut self, to: MemberId, ping: &Ping, hears_no_leader: bool) {
        self.send(to, Probe::Pong(Ping { sent_ms: ping.sent_ms, padding: Bytes::new(), hears_no_leader }));
    }

    pub(super) fn responded(&mut self, now_ms: u64, from: MemberId, pong: &Ping) {
        let mut pings = self.pings.get_mut(&from).into_iter().flatten();
        if let Some(ping) = pings.find(|ping| ping.sent_ms == pong.sent_ms) {
            ping.round_trip_ms.get_or_insert(now_ms - ping.sent_ms);
            ping.hears_no_leader = pong.hears_no_leader;
        }
    }

    pub(super) fn report(&self, now_ms: u64, local: &LocalTimes) -> Report {
        let requests = local.requests.within(now_ms, CLIENT_PERIODS * self.config.period_ms);
        Report {
            disk_ms: narrow(percentile(local.syncs.latest(DISK_WRITES), 50).unwrap_or(0)),
            links: self.pings.iter().map(|(to, pings)| self.summarize(now_ms, *to, pings)).collect(),
            requests: narrow(requests.sum()),
        }
    }

    /// A ping without a response counts once it is a period old, with the time that it has waited.
    fn summarize(&self, now_ms: u64, to: MemberId, pings: &VecDeque<SentPing>) -> Link {
        let has_result =
            |ping: &&SentPing| ping.round_trip_ms.is_some() || now_ms - ping.sent_ms >= self.config.period_ms;
        let pings = Vec::from_iter(pings.iter().filter(has_result));

        let are_enough = 4 * pings.len() >= 3 * SURVEY_PINGS;
        let times = || pings.iter().map(|ping| ping.round_trip_ms.unwrap_or(now_ms - ping.sent_ms));
        let time_ms = |percent| if are_enough { percentile(times(), percent).map(narrow) } else { None };

        let latest_all = |holds: fn(&SentPing) -> bool| {
            pings.get(..OUTAGE_PINGS).is_some_and(|latest| latest.iter().all(|ping| holds(ping)))
        };
        let are_answered = latest_all(|ping| ping.round_trip_ms.is_some());
        let are_lost = latest_all(|ping| ping.round_trip_ms.is_none());
        Link {
            to: to.0,
            fast_ms: time_ms(33),
            slow_ms: time_ms(75),
            works: (are_answered || are_lost).then_some(are_answered),
            hears_no_leader: latest_all(|ping| ping.hears_no_leader),
            best_ms: pings.iter().filter_map(|ping| ping.round_trip_ms).min().map(narrow),
        }
    }
}

fn narrow(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
