//! One stream of lease renewals, which notices when its member stops responding.

use std::collections::HashMap;
use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use crate::call::{Reopen, Responses, next_message};
use crate::channel::Route;
use crate::hedge::SILENCE;
use crate::{Client, Error};

/// The capacity of the queue of renewals that wait to be sent on the stream.
const REQUESTS_MAX: usize = 64;
/// A member may be silent for a lease's TTL divided by this. The renewal is due after a third of the TTL, so
/// there is time for three more attempts.
const SILENCES_PER_TTL: u32 = 6;

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The responses on an abandoned stream, each with the time at which its renewal was sent.
pub(crate) type LateResponses = BoxStream<'static, (LeaseKeepAliveResponse, Instant)>;

pub(crate) struct RenewalStream {
    responses: Responses<LeaseKeepAliveResponse>,
    route: Route,
    /// The number of renewals without a response.
    unanswered: usize,
    /// The shortest TTL among the renewals since `unanswered` was 0.
    shortest_ttl: Duration,
    silent_since: Instant,
}

impl RenewalStream {
    /// Returns the queue of requests and the stream, which opens while it is read.
    pub(crate) fn open(client: Client, reopen: Reopen) -> (mpsc::Sender<LeaseKeepAliveRequest>, Self) {
        let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
        let route = Route::default();
        let stream = RenewalStream {
            responses: client.open(reopen, PATH, ReceiverStream::new(outgoing), Some(route.clone())),
            route,
            unanswered: 0,
            shortest_ttl: Duration::ZERO,
            silent_since: Instant::now() + reopen.wait,
        };
        (requests, stream)
    }

    /// Records that a lease with this TTL has been queued for renewal.
    pub(crate) fn sent(&mut self, ttl: Duration) {
        if self.unanswered == 0 {
            self.silent_since = self.silent_since.max(Instant::now());
            self.shortest_ttl = ttl;
        }
        self.shortest_ttl = self.shortest_ttl.min(ttl);
        self.unanswered += 1;
    }

    pub(crate) async fn next(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        let response = next_message(&mut self.responses).await?;
        self.unanswered = self.unanswered.saturating_sub(1);
        self.silent_since = Instant::now();
        Ok(response)
    }

    /// When to try another member, unless a response arrives before.
    pub(crate) fn overdue_at(&self) -> Option<Instant> {
        let silence_max = (self.shortest_ttl / SILENCES_PER_TTL).max(SILENCE);
        (self.unanswered > 0).then(|| self.silent_since + silence_max)
    }

    /// Takes the stream's connection out of use. The responses to the renewals in `sent` still count for one
    /// TTL, because no lease would survive otherwise in a cluster that is merely slow.
    pub(crate) fn abandon(self, mut sent: HashMap<i64, Instant>) -> LateResponses {
        self.route.retire();
        let with_time = move |response: Result<LeaseKeepAliveResponse, Error>| {
            ready(response.ok().and_then(|response| Some((response, sent.remove(&response.id)?))))
        };
        let awaited = self.responses.take(self.unanswered).take_until(sleep(self.shortest_ttl));
        awaited.filter_map(with_time).boxed()
    }
}
