//! Keeps leases alive, across lost connections.
//!
//! All leases of a client share one stream. Each lease is renewed after a third of its time to live (TTL).
//! The client counts the TTL from the moment it sent the renewal. The server starts counting later, so a
//! lease that the client considers alive is alive on the server too.
//!
//! If a member does not respond to a renewal, the leases move to a new stream long before they expire. Pings
//! would notice a vanished member too late for that, and one that is cut off from its leader not at all.
//!
//! A refused renewal is repeated, because a permission may be granted again in time. Each refusal ends the
//! stream for all leases, so the refused leases take turns, with a pause in between.
//!
//! If no renewal is confirmed for a whole TTL, for whatever reason, the lease counts as expired. Its
//! [`KeepAlive`] then returns an error, because the holder of a lock must know when it may have lost the
//! lock.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, SelectAll};
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::info;
use types::ErrorKind;

use crate::call::Reopen;
use crate::renewal_stream::{LateResponses, RenewalStream};
use crate::{Client, Error, next_or_close};

/// The maximum number of unread confirmations for one `KeepAlive`. Further ones are dropped, since later
/// confirmations carry the same information.
const UNREAD_MAX: usize = 16;
/// The capacity of the queue that passes new leases to the task that renews them. Callers wait while the
/// queue is full.
const COMMANDS_MAX: usize = 64;
/// The wait before a failed stream is reopened, and before the next refused lease is tried again.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest time between two renewals, for leases with a very long time to live.
const RENEWAL_MAX: Duration = Duration::from_hours(24);
/// Added to the dial timeout to get the timeout for a lease's first confirmation.
const FIRST_CONFIRMATION_EXTRA: Duration = Duration::from_secs(1);
/// The timeout for a lease's first confirmation if there is no dial timeout, as in etcd's Go client.
const FIRST_CONFIRMATION_DEFAULT: Duration = Duration::from_secs(5);

/// The response to a renewal, and the time at which the lease expires.
type Confirmation = Result<(LeaseKeepAliveResponse, Instant), Error>;

/// Keeps a lease alive until this value is dropped.
#[derive(Debug)]
#[must_use = "the lease is renewed only until this value is dropped"]
pub struct KeepAlive {
    lease: i64,
    confirmations: mpsc::Receiver<Confirmation>,
    until: Option<Instant>,
    is_over: bool,
}

impl KeepAlive {
    /// The ID of the lease.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits for the next confirmation that the lease is alive. When the lease has ended, fails with
    /// [`Error::LeaseGone`], [`Error::LeaseSilent`], or the refusal of its last renewal. Returns `None` after
    /// an error. The lease is kept alive even if `next` is never called.
    pub async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse, Error>> {
        if self.is_over {
            return None;
        }
        let next = self.confirmations.recv().await;
        self.is_over = !matches!(next, Some(Ok(_)));
        self.until = next.as_ref().and_then(|next| next.as_ref().ok().map(|(_, until)| *until));
        next.map(|next| next.map(|(response, _)| response))
    }

    /// When the lease expires, according to the last confirmation that was read.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }
}

/// A lease as the cluster has granted it.
#[derive(Clone, Copy)]
pub(crate) struct Granted {
    pub ttl: Duration,
    pub expires_at: Instant,
}

impl Client {
    /// Keeps a lease alive until the returned value is dropped.
    pub async fn keep_alive(&self, lease: i64) -> Result<KeepAlive, Error> {
        Ok(self.renew(lease, None, OnRefusal::Repeat).await)
    }

    /// Renews a lease once.
    pub async fn keep_alive_once(&self, lease: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let mut kept = self.renew(lease, None, OnRefusal::Fail).await;
        self.within_timeout(async { kept.next().await.unwrap_or(Err(Error::Closed)) }).await
    }

    /// Begins to renew a lease. If it has just been `granted`, that counts as its first confirmation.
    pub(crate) async fn renew(
        &self,
        lease: i64,
        granted: Option<Granted>,
        on_refusal: OnRefusal,
    ) -> KeepAlive {
        // The last slot is reserved for the final error.
        let (sender, confirmations) = mpsc::channel(UNREAD_MAX + 1);
        let mut command = Command { lease, granted, reader: Reader { sender, on_refusal } };
        while let Err(mpsc::error::SendError(unsent)) = self.keeper().send(command).await {
            // The task that renews leases has just ended. The next iteration starts a new one.
            command = unsent;
        }
        KeepAlive { lease, confirmations, until: granted.map(|granted| granted.expires_at), is_over: false }
    }

    fn keeper(&self) -> mpsc::Sender<Command> {
        // Require a leader, because a member that is disconnected from the others can't renew leases.
        let client = self.requiring_leader();
        let start = |commands| drop(tasks::spawn(Keeper::new(client.clone(), commands).run()));
        self.core.lease_keepers.get_or_start(&client, COMMANDS_MAX, start)
    }
}

/// A lease to keep alive, and where to send its confirmations.
pub(crate) struct Command {
    lease: i64,
    granted: Option<Granted>,
    reader: Reader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnRefusal {
    Repeat,
    Fail,
}

struct Reader {
    sender: mpsc::Sender<Confirmation>,
    on_refusal: OnRefusal,
}

impl Reader {
    fn end(self, error: &Error) {
        // The queue's last slot is reserved for this error, so sending fails only if the reader is gone.
        let _ = self.sender.try_send(Err(error.clone()));
    }
}

/// The state of a lease that is kept alive.
struct Lease {
    readers: Vec<Reader>,
    /// The lease's TTL, or the timeout for its first confirmation until that has arrived.
    ttl: Duration,
    /// When the lease expires, unless it is renewed.
    expires_at: Instant,
    /// The time under which this lease is listed in `Keeper::agenda`: its next renewal, or its expiry.
    agenda_time: Instant,
    /// When the last renewal was sent, if it is not confirmed yet.
    renewal_sent: Option<Instant>,
    /// Why a renewal was refused, if none has been confirmed since.
    refusal: Option<Error>,
}

impl Lease {
    /// Extends the lease by a renewal that was sent at `sent`, and tells its readers.
    fn confirm(&mut self, response: LeaseKeepAliveResponse, sent: Instant) {
        let ttl = Duration::from_secs(response.ttl.unsigned_abs());
        // Servers grant no TTL that is long enough to overflow `Instant`. On overflow, keep the old expiry.
        if let Some(expires_at) = sent.checked_add(ttl) {
            self.ttl = ttl;
            self.expires_at = expires_at;
        }
        self.refusal = None;
        for reader in self.readers.iter().filter(|reader| reader.sender.capacity() > 1) {
            // Sending fails only if the reader is gone, which `Keeper::dropped` handles.
            let _ = reader.sender.try_send(Ok((response, self.expires_at)));
        }
    }
}

/// Why a stream is no longer used.
enum StreamEnd {
    /// No leases are left.
    Idle,
    Silent,
    Failed(Error),
}

struct Keeper {
    client: Client,
    commands: mpsc::Receiver<Command>,
    leases: HashMap<i64, Lease>,
    /// All leases, sorted by the time of their next renewal or expiry.
    agenda: BTreeSet<(Instant, i64)>,
    /// Leases that have to be renewed now.
    due: VecDeque<i64>,
    /// Leases whose renewal was refused, and that wait for their turn to be tried again.
    refused: VecDeque<i64>,
    /// When the first lease in `refused` is retried.
    next_turn: Instant,
    /// Futures that each yield the ID of a lease when one of its `KeepAlive` handles is dropped.
    dropped: FuturesUnordered<BoxFuture<'static, i64>>,
    /// Whether to wait for each confirmation before sending the next renewal. A refused renewal ends the
    /// stream for all leases, so only renewing one lease at a time reveals which lease was refused.
    one_at_a_time: bool,
    reopen: Reopen,
    /// The streams that were abandoned as silent.
    late: SelectAll<LateResponses>,
}

impl Keeper {
    fn new(client: Client, commands: mpsc::Receiver<Command>) -> Self {
        Keeper {
            client,
            commands,
            leases: HashMap::new(),
            agenda: BTreeSet::new(),
            due: VecDeque::new(),
            refused: VecDeque::new(),
            next_turn: Instant::now(),
            dropped: FuturesUnordered::new(),
            one_at_a_time: false,
            reopen: Reopen::default(),
            late: SelectAll::new(),
        }
    }

    async fn run(mut self) {
        loop {
            match self.stream().await {
                StreamEnd::Idle => return,
                StreamEnd::Silent => info!(leases = self.leases.len(), "keep-alive stream is silent"),
                StreamEnd::Failed(error) => self.recover(&error),
            }
        }
    }

    /// Opens a stream and renews leases on it.
    async fn stream(&mut self) -> StreamEnd {
        self.reschedule_unconfirmed();
        let reopen = std::mem::take(&mut self.reopen);
        let (requests, mut stream) = RenewalStream::open(self.client.clone(), reopen);
        loop {
            if self.leases.is_empty() {
                match next_or_close(&mut self.commands).await {
                    Some(command) => self.accept(command),
                    None => return StreamEnd::Idle,
                }
            }
            let next = self.agenda.first().map(|(time, _)| *time);
            let next_turn = (!self.refused.is_empty()).then_some(self.next_turn);
            tokio::select! {
                Some(command) = self.commands.recv() => self.accept(command),
                Some(lease) = self.dropped.next() => self.remove_dropped(lease),
                () = wait_until(next) => self.process_agenda(),
                () = wait_until(next_turn) => self.retry_refused(),
                Ok(permit) = requests.reserve(), if self.can_renew() => {
                    if let Some((request, ttl)) = self.next_renewal() {
                        permit.send(request);
                        stream.sent(ttl);
                    }
                }
                () = wait_until(stream.overdue_at()) => break,
                response = stream.next() => match response {
                    Ok(response) => self.receive(response),
                    Err(error) => return StreamEnd::Failed(error),
                },
                Some((response, sent)) = self.late.next() => self.receive_late(response, sent),
            }
        }

        let unconfirmed = self.leases.iter().filter_map(|(id, lease)| Some((*id, lease.renewal_sent?)));
        self.late.push(stream.abandon(unconfirmed.collect()));
        StreamEnd::Silent
    }

    /// Queues again the renewals that were sent on the previous stream but not confirmed.
    fn reschedule_unconfirmed(&mut self) {
        let unconfirmed =
            self.leases.iter_mut().filter_map(|(id, lease)| lease.renewal_sent.take().map(|_| *id));
        self.due.extend(unconfirmed);
    }

    /// Adds a lease. Its first renewal is due now.
    fn accept(&mut self, Command { lease: id, granted, reader }: Command) {
        let closed = reader.sender.clone();
        self.dropped.push(Box::pin(async move {
            closed.closed().await;
            id
        }));
        let now = Instant::now();
        let Granted { ttl, expires_at } = granted.unwrap_or_else(|| {
            let ttl = first_confirmation_max(self.client.core.config.dial_timeout);
            Granted { ttl, expires_at: now + ttl }
        });
        let lease = self.leases.entry(id).or_insert_with(|| Lease {
            readers: vec![],
            ttl,
            expires_at,
            agenda_time: expires_at,
            renewal_sent: None,
            refusal: None,
        });
        lease.readers.push(reader);
        if lease.renewal_sent.is_none() {
            self.schedule(id, now);
        }
    }

    fn remove_dropped(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.readers.retain(|reader| !reader.sender.is_closed());
            if lease.readers.is_empty() {
                self.remove(id);
            }
        }
    }

    fn remove(&mut self, id: i64) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.agenda.remove(&(lease.agenda_time, id));
        Some(lease)
    }

    /// Sets the time of a lease's next renewal or expiry in `agenda`.
    fn schedule(&mut self, id: i64, time: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            self.agenda.remove(&(lease.agenda_time, id));
            lease.agenda_time = time;
            self.agenda.insert((time, id));
        }
    }

    /// Processes all renewals that are due, and all leases that have expired.
    fn process_agenda(&mut self) {
        let now = Instant::now();
        while let Some(&(time, id)) = self.agenda.first()
            && time <= now
        {
            match self.leases.get(&id).map(|lease| lease.expires_at) {
                Some(end) if end > now => {
                    self.due.push_back(id);
                    self.schedule(id, end);
                }
                _ => {
                    let refusal = self.leases.get_mut(&id).and_then(|lease| lease.refusal.take());
                    self.end(id, &refusal.unwrap_or(Error::LeaseSilent { lease: id }));
                }
            }
        }
    }

    /// Gives the next refused lease its turn.
    fn retry_refused(&mut self) {
        while let Some(id) = self.refused.pop_front() {
            if self.leases.get(&id).is_some_and(|lease| lease.refusal.is_some()) {
                self.due.push_back(id);
                self.next_turn = Instant::now() + PAUSE;
                return;
            }
        }
    }

    fn can_renew(&self) -> bool {
        let is_unconfirmed = || self.leases.values().any(|lease| lease.renewal_sent.is_some());
        !(self.due.is_empty() || self.one_at_a_time && is_unconfirmed())
    }

    /// Returns the next request, and its lease's TTL. A lease has one renewal on the stream at a time,
    /// because a response does not say which one it confirms.
    fn next_renewal(&mut self) -> Option<(LeaseKeepAliveRequest, Duration)> {
        let id = self.due.pop_front()?;
        let lease = self.leases.get_mut(&id).filter(|lease| lease.renewal_sent.is_none())?;
        lease.renewal_sent = Some(Instant::now());
        Some((LeaseKeepAliveRequest { id }, lease.ttl))
    }

    fn receive(&mut self, response: LeaseKeepAliveResponse) {
        let id = response.id;
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        if response.ttl <= 0 {
            return self.end(id, &Error::LeaseGone { lease: id });
        }
        let Some(sent) = lease.renewal_sent.take() else {
            return;
        };
        if lease.refusal.is_some() {
            // The other refused leases have probably regained their permission too.
            self.next_turn = Instant::now();
        }
        lease.confirm(response, sent);
        let interval = (lease.ttl / 3).min(RENEWAL_MAX);
        self.schedule(id, sent + interval);
        if self.due.is_empty() {
            self.one_at_a_time = false;
        }
    }

    /// Processes a response on an abandoned stream. It counts unless a later renewal is confirmed already.
    fn receive_late(&mut self, response: LeaseKeepAliveResponse, sent: Instant) {
        let id = response.id;
        let is_newest = |lease: &&mut Lease| sent + lease.ttl >= lease.expires_at;
        let Some(lease) = self.leases.get_mut(&id).filter(is_newest) else {
            return;
        };
        if response.ttl <= 0 {
            return self.end(id, &Error::LeaseGone { lease: id });
        }
        lease.confirm(response, sent);

        // The first confirmation may show that the lease expires sooner than was assumed.
        let time = lease.agenda_time.min(lease.expires_at);
        self.schedule(id, time);
    }

    fn end(&mut self, id: i64, error: &Error) {
        for reader in self.remove(id).into_iter().flat_map(|lease| lease.readers) {
            reader.end(error);
        }
    }

    /// Handles the failure of a stream: sets up the reconnection, and finds out which lease was refused.
    fn recover(&mut self, error: &Error) {
        info!(%error, leases = self.leases.len(), "keep-alive stream lost");
        self.reopen.wait = PAUSE;
        if self.client.may_renew(error.kind()) {
            self.reopen.renew_token = true;
            return;
        }
        if error.is_transient() || self.client.may_avoid_learner(error.kind()) {
            return;
        }
        if error.kind() == Some(ErrorKind::AuthFailed) {
            // A refused login concerns all leases, so each ends with this error unless it is renewed in time.
            for lease in self.leases.values_mut() {
                lease.refusal = Some(error.clone());
            }
        }
        let unconfirmed = self.leases.iter().filter(|(_, lease)| lease.renewal_sent.is_some());
        match unconfirmed.map(|(id, _)| *id).collect::<Vec<_>>()[..] {
            [culprit] if matches!(error, Error::Server { .. }) => self.set_aside(culprit, error),
            [culprit] => self.end(culprit, error),
            [] => self.one_at_a_time = true,
            [_, _, ..] => {
                self.one_at_a_time = true;
                self.reopen.wait = Duration::ZERO;
            }
        }
    }

    /// Queues a refused lease for a later retry. The other leases are renewed without a pause.
    fn set_aside(&mut self, id: i64, error: &Error) {
        self.reopen.wait = Duration::ZERO;
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        for reader in lease.readers.extract_if(.., |reader| reader.on_refusal == OnRefusal::Fail) {
            reader.end(error);
        }
        if lease.readers.is_empty() {
            self.remove(id);
            return;
        }

        lease.renewal_sent = None;
        lease.refusal = Some(error.clone());
        if !self.refused.contains(&id) {
            self.refused.push_back(id);
        }
        self.next_turn = Instant::now() + PAUSE;
    }
}

/// Returns the timeout for a lease's first confirmation. Before that confirmation, the lease's TTL is
/// unknown.
fn first_confirmation_max(dial_timeout: Duration) -> Duration {
    match dial_timeout {
        Duration::ZERO => FIRST_CONFIRMATION_DEFAULT,
        // Cap the timeout, so that adding it to an `Instant` can't overflow.
        dial_timeout => dial_timeout.min(RENEWAL_MAX) + FIRST_CONFIRMATION_EXTRA,
    }
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_confirmation_may_take_longer_than_a_connection() {
        for (dial_timeout, max) in [(0, 5), (1, 2), (5, 6), (u64::MAX, 24 * 3600 + 1)] {
            let max = Duration::from_secs(max);
            assert_eq!(first_confirmation_max(Duration::from_secs(dial_timeout)), max);
        }
    }
}
