//! A client's watcher, which moves between its own watcher in the cluster and the source of its range.
//!
//! The follower knows the next revision that it has to send, and skips all earlier events. It can therefore
//! move to any feed that has yet to deliver that revision.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error};
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::event::EventType;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::responses::{Disconnected, Responses, ended};
use super::source::{ClusterWatcher, Members, SourceKey, Sources, Subscription, last_revision};

/// A follower's own watcher counts as caught up when it has been silent for this long. A wrong guess can only
/// delay events. A progress request would give certainty, but members drop it while any watcher of the stream
/// is catching up, and old releases of etcd answer it ahead of pending events.
const CAUGHT_UP_AFTER_SILENCE: Duration = Duration::from_millis(500);
/// The longest wait between two probes; see [`Feed::probe`].
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// A new follower waits this long before it asks its member for a progress report, so that one report from a
/// source serves many new followers.
const MEMBER_PROBE_DELAY: Duration = Duration::from_millis(500);
/// A new follower leaves a member that has not shown by this time after the request that it is up to date.
const MEMBER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client's watcher.
pub(super) struct Follower {
    pub id: i64,
    pub client: Client,
    pub create: WatchCreateRequest,
    pub key: SourceKey,
    pub sources: Arc<Sources>,
    pub responses: Responses,
    /// The first revision that has not been sent.
    pub next: i64,
    /// The store's revision when the watcher was created.
    pub created_at: i64,
    /// Publishes this watcher's latest progress report, from which the progress of the whole stream is
    /// computed.
    pub latest_progress: watch::Sender<Progress>,
    /// Notified when the client requests the progress.
    pub progress_requested: Arc<Notify>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The number of reports so far.
    pub reports: u64,
    /// All events up to this revision have been sent; 0 for a watcher whose start revision is in the future.
    pub revision: i64,
}

/// The origin of a follower's events.
pub(super) struct Feed {
    current: Origin,
    /// A subscription that takes over once the follower has passed the revision at which it begins. It
    /// collects events meanwhile, because a follower of a busy range might never draw level with the source.
    successor: Option<Subscription>,
    /// The revision that the follower's own watcher had reached when it chose the successor. A source that
    /// lacks this revision may be at a member that is cut off, so the follower does not move there.
    known_revision: i64,
    /// Whether a progress report was requested and has not arrived yet.
    is_progress_pending: bool,
    /// Whether the next progress report is the response to a probe, which the client has not asked for.
    is_probing: bool,
    /// The time without a response after which the follower's own watcher counts as silent.
    silence: Duration,
}

enum Origin {
    Source(Subscription),
    Own(ClusterWatcher),
}

enum Next {
    Response(WatchResponse),
    Failed(Error),
    /// The follower's own watcher is silent.
    Silence,
    /// The source is too far ahead, or has ended.
    SourceLost,
    /// The feed's member has not reached the revision that the cluster had when the follower was created.
    MemberLags,
}

/// The next step in checking that a new follower's member is not cut off. The follower subscribes to a source
/// before this is known, because a burst of new clients would otherwise open a watcher each.
#[derive(Clone, Copy, PartialEq)]
enum MemberCheck {
    Probe,
    Leave,
    Done,
}

impl Feed {
    fn new(current: Origin) -> Self {
        Feed {
            current,
            successor: None,
            known_revision: 0,
            is_progress_pending: false,
            is_probing: false,
            silence: CAUGHT_UP_AFTER_SILENCE,
        }
    }

    async fn next(&mut self) -> Next {
        match &mut self.current {
            Origin::Source(subscription) => match subscription.next().await {
                Some(response) => Next::Response(WatchResponse::clone(&response)),
                None => Next::SourceLost,
            },
            Origin::Own(watcher) => tokio::select! {
                biased;
                next = watcher.next() => next.map_or_else(Next::Failed, Next::Response),
                () = sleep(self.silence) => Next::Silence,
            },
        }
    }

    /// Whether the member that sends the events is known to have `revision`.
    fn has_reached(&self, revision: i64) -> bool {
        match &self.current {
            Origin::Source(subscription) => subscription.has_reached(revision),
            Origin::Own(watcher) => watcher.reached >= revision,
        }
    }

    async fn request_progress(&mut self) {
        self.is_progress_pending = true;
        self.send_progress_request().await;
    }

    async fn send_progress_request(&self) {
        match &self.current {
            Origin::Source(subscription) => subscription.request_progress(),
            Origin::Own(watcher) => watcher.request_progress().await,
        }
    }

    /// Requests the progress reports that the move to the successor needs. On a quiet range, only they can
    /// show that there are no events in between, and that the source keeps up with the cluster. A member may
    /// drop a request, so it is repeated after each silence.
    async fn probe(&mut self, sources: &Sources, client: &Client) {
        if let (Origin::Own(watcher), Some(successor)) = (&self.current, &self.successor) {
            if sources.progress_order.is_reliable(client).await == Some(true) {
                if !successor.has_reached(self.known_revision) {
                    successor.request_progress();
                }
                watcher.request_progress().await;
                self.is_probing = true;
            }
            self.silence = (2 * self.silence).min(PROBE_INTERVAL_MAX);
        }
    }

    /// Continues with `subscription`. A pending progress report would have arrived on the old origin, so it
    /// is requested again.
    fn move_to(subscription: Subscription, is_progress_pending: bool) -> Self {
        if is_progress_pending {
            subscription.request_progress();
        }
        Feed { is_progress_pending, ..Feed::new(Origin::Source(subscription)) }
    }
}

impl Follower {
    /// Opens the first feed. For a watcher without a start revision, this also settles where it starts.
    pub(super) async fn first_feed(&mut self) -> Result<Feed, Error> {
        if self.create.start_revision != 0 {
            return self.open_feed().await;
        }
        let (seen, origin) = match self.sources.subscribe(&self.key) {
            Some(subscription) => (subscription.seen, Origin::Source(subscription)),
            None => {
                let watcher = ClusterWatcher::open(&self.client, Members::Any, &self.key, 0).await?;
                (watcher.seen, Origin::Own(watcher))
            }
        };
        // The origin may have passed events that are newer than the permission check, so start after those.
        self.next = self.next.max(seen + 1);
        Ok(self.merge(Feed::new(origin), false))
    }

    /// Opens a feed that delivers the events from revision `next` on.
    async fn open_feed(&self) -> Result<Feed, Error> {
        // A start in the past always needs a watcher of its own, because only a member knows whether the
        // revision is compacted.
        if self.next > self.created_at {
            match self.sources.subscribe(&self.key) {
                Some(subscription) if subscription.seen < self.next => {
                    return Ok(Feed::new(Origin::Source(subscription)));
                }
                Some(_) => {}
                None => return self.open_near_present(Members::Any).await,
            }
        }
        self.open_at_next(Members::Any).await
    }

    /// Opens a watcher of its own. It avoids a start revision in the future, for which a member would drop
    /// the progress requests of all watchers on the stream.
    async fn open_near_present(&self, members: Members) -> Result<Feed, Error> {
        let watcher = ClusterWatcher::open(&self.client, members, &self.key, 0).await?;
        if watcher.seen < self.next {
            return Ok(self.merge(Feed::new(Origin::Own(watcher)), false));
        }
        self.open_at_next(members).await
    }

    async fn open_at_next(&self, members: Members) -> Result<Feed, Error> {
        let watcher = ClusterWatcher::open(&self.client, members, &self.key, self.next).await?;
        Ok(Feed::new(Origin::Own(watcher)))
    }

    pub(super) async fn run(mut self, mut feed: Feed) {
        let progress_requested = self.progress_requested.clone();
        // A client that has listed the keys starts after the revision of its list, which the member that
        // checked the permission may not have.
        let present = self.created_at.max(self.next.saturating_sub(1));
        let (mut check, mut check_at) = (MemberCheck::Probe, Instant::now() + MEMBER_PROBE_DELAY);
        let error = loop {
            let must_check = check != MemberCheck::Done && !feed.has_reached(present);
            let next = tokio::select! {
                next = feed.next() => next,
                () = progress_requested.notified() => {
                    // A report that overtakes events would make the followers skip them.
                    if self.sources.progress_order.is_reliable(&self.client).await != Some(false) {
                        feed.request_progress().await;
                    }
                    continue;
                }
                () = sleep_until(check_at), if must_check => {
                    if check == MemberCheck::Probe {
                        check = self.probe_member(&mut feed, present).await;
                        check_at = Instant::now() + MEMBER_PROBE_TIMEOUT;
                        continue;
                    }
                    check = MemberCheck::Done;
                    if feed.has_reached(present) {
                        continue;
                    }
                    Next::MemberLags
                }
            };
            let is_silent = matches!(next, Next::Silence);
            match next {
                Next::Response(response) => {
                    let is_progress = response.events.is_empty();
                    feed.is_progress_pending &= !is_progress;
                    let is_probe = is_progress && mem::take(&mut feed.is_probing);
                    if self.send(response, is_probe).await.is_err() {
                        return;
                    }
                }
                Next::Failed(error) => break error,
                Next::Silence => {}
                Next::SourceLost | Next::MemberLags => {
                    let was_progress_pending = feed.is_progress_pending;
                    let opened = match next {
                        Next::MemberLags => self.open_near_present(Members::WithLeader).await,
                        _ => self.open_feed().await,
                    };
                    feed = match opened {
                        Ok(feed) => feed,
                        Err(error) => break error,
                    };
                    if was_progress_pending {
                        feed.request_progress().await;
                    }
                }
            }
            feed = self.merge(feed, is_silent);
            if is_silent {
                feed.probe(&self.sources, &self.client).await;
            }
        };
        // Sending fails only if the client has disconnected.
        let _ = self.responses.send(ended(self.id, error)).await;
    }

    /// Asks for a report that shows whether the feed's member has `revision`, and returns the next step.
    async fn probe_member(&self, feed: &mut Feed, revision: i64) -> MemberCheck {
        if feed.has_reached(revision)
            || self.sources.progress_order.is_reliable(&self.client).await != Some(true)
        {
            return MemberCheck::Done;
        }
        feed.send_progress_request().await;
        feed.is_probing = true;
        MemberCheck::Leave
    }

    /// Moves to the source of the range if that is possible now, or else prepares the move.
    fn merge(&self, mut feed: Feed, is_silent: bool) -> Feed {
        if feed.successor.as_ref().is_some_and(Subscription::has_overflowed) {
            feed.successor = self.sources.subscribe(&self.key);
        }

        feed.current = match feed.current {
            // A watcher that is still reading history must not become a source, which would delay others.
            Origin::Own(own) if feed.successor.is_none() && (is_silent || own.has_caught_up()) => {
                match self.sources.merge(&self.key, own) {
                    (subscription, None) => Origin::Source(subscription),
                    (subscription, Some(own)) => {
                        feed.successor = Some(subscription);
                        feed.known_revision = own.reached;
                        Origin::Own(own)
                    }
                }
            }
            current => current,
        };

        let known_revision = feed.known_revision;
        match feed.successor.take_if(|it| it.seen < self.next && it.has_reached(known_revision)) {
            Some(successor) => Feed::move_to(successor, feed.is_progress_pending),
            None => feed,
        }
    }

    /// Filters `response` by this watcher's next revision and options, and sends what remains to the client.
    async fn send(&mut self, mut response: WatchResponse, is_probe: bool) -> Result<(), Disconnected> {
        let is_progress = response.events.is_empty();
        let seen = last_revision(&response);
        response.events.retain(|event| {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let unwanted = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            revision >= self.next && !self.create.filters.contains(&unwanted.into())
        });
        if !self.create.prev_kv {
            for event in &mut response.events {
                event.prev_kv = None;
            }
        }
        let is_wanted = if is_progress {
            self.create.progress_notify && !is_probe && seen + 1 >= self.next
        } else {
            !response.events.is_empty()
        };
        if is_wanted {
            response.watch_id = self.id;
            // Set the header to the last revision that this response covers. With a long backlog, etcd puts a
            // later revision there, whose events are still to come.
            if let Some(header) = &mut response.header {
                header.revision = seen;
            }
            if is_progress {
                self.responses.send_progress(response).await?;
            } else if self.create.fragment {
                self.responses.send_in_fragments(response).await?;
            } else {
                self.responses.send(Ok(response)).await?;
            }
        }

        self.next = self.next.max(seen + 1);
        // Report `sent`, because after a move, `seen` may come from a member that lags behind.
        let sent = self.next - 1;
        self.latest_progress.send_if_modified(|latest_progress| {
            latest_progress.reports += u64::from(is_progress);
            latest_progress.revision = if sent >= self.create.start_revision { sent } else { 0 };
            is_progress
        });
        Ok(())
    }
}
