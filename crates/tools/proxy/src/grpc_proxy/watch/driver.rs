//! Carries out the effects of the [`Merger`], and tells it the results.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use client::{Client, Error};
use logging::Limit;
use parking_lot::Mutex;
use proto::etcdserverpb::WatchCreateRequest;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::Status;

use super::merger::{Caller, Effect, Merger, SourceId, StreamId};
use super::progress_order::ProgressOrder;
use super::responses::Queued;
use crate::grpc_proxy::calls::for_caller;

static WATCHERS: Limit = Limit::new("watchers of a stream", "cancel unused watchers, or use several streams");
/// The interval of [`Merger::tick`].
const TICK: Duration = Duration::from_millis(500);
/// A check fails after this time. A member that has just lost its quorum would let the read wait.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Watches {
    client: Client,
    progress_order: ProgressOrder,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    merger: Merger,
    sources: HashMap<SourceId, (JoinHandle<()>, Arc<SourceRequests>)>,
    /// The streams that wait for a response.
    wakers: HashMap<StreamId, Waker>,
}

/// The requests for the task of a source.
#[derive(Default)]
struct SourceRequests {
    progress: Notify,
    member_check: Notify,
}

impl Watches {
    pub(crate) fn start(client: Client) -> Arc<Self> {
        let progress_order = ProgressOrder::default();
        let watches = Arc::new(Watches { client, progress_order, state: Mutex::default() });
        let ticking = watches.clone();
        tasks::spawn(async move {
            loop {
                sleep(TICK).await;
                ticking.update(Merger::tick);
            }
        });
        watches
    }

    pub(crate) fn savings(&self) -> (u64, usize) {
        self.state.lock().merger.savings()
    }

    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Merger) -> T) -> T {
        let state = &mut *self.state.lock();
        let result = change(&mut state.merger);
        self.carry_out(state);
        result
    }

    pub(super) fn poll_response(
        self: &Arc<Self>,
        stream: StreamId,
        waker: &Waker,
    ) -> Poll<Option<Result<Queued, Status>>> {
        let state = &mut *self.state.lock();
        let response = state.merger.next_response(stream);
        if response.is_pending() {
            state.wakers.insert(stream, waker.clone());
        }
        self.carry_out(state);
        response
    }

    fn carry_out(self: &Arc<Self>, State { merger, sources, wakers }: &mut State) {
        for effect in merger.effects.drain(..) {
            match effect {
                Effect::Wake(stream) => wakers.remove(&stream).into_iter().for_each(Waker::wake),
                Effect::LogWatcherLimit => WATCHERS.reached(None),
                Effect::Check { check, caller, request } => {
                    let client =
                        for_caller(&self.client, caller.token.clone(), true).with_timeout(CHECK_TIMEOUT);
                    let watches = self.clone();
                    tasks::spawn(async move {
                        let header = client.range(request).await.ok().and_then(|found| found.header);
                        watches.update(|merger| merger.checked(check, header));
                    });
                }
                Effect::Open { source, caller, request, needs_quorum } => {
                    let requests = Arc::<SourceRequests>::default();
                    let (watches, received) = (self.clone(), requests.clone());
                    let task = tasks::spawn(async move {
                        let error =
                            watches.run_source(source, &caller, request, needs_quorum, &received).await;
                        watches.update(|merger| merger.failed(source, &error));
                    });
                    sources.insert(source, (task, requests));
                }
                Effect::RequestProgress(source) => sources[&source].1.progress.notify_one(),
                Effect::CheckMember(source) => sources[&source].1.member_check.notify_one(),
                Effect::Close(source) => sources.remove(&source).iter().for_each(|(task, _)| task.abort()),
            }
        }
    }

    /// Runs a watcher in the cluster, and returns the error that ends it.
    async fn run_source(
        self: &Arc<Self>,
        source: SourceId,
        caller: &Caller,
        request: WatchCreateRequest,
        needs_quorum: bool,
        requests: &SourceRequests,
    ) -> Error {
        // A listener is called in the order of the member's stream, which the clients' streams so preserve.
        let watches = self.clone();
        let listener = Box::new(move |response| watches.update(|merger| merger.received(source, response)));
        let client = for_caller(&self.client, caller.token.clone(), caller.requires_leader);
        let mut watcher = match client.watch_with_listener(request, needs_quorum, listener).await {
            Ok(watcher) => watcher,
            Err(error) => return error,
        };
        // A request fails only if the watcher has ended, which `next` then reports.
        loop {
            tokio::select! {
                end = watcher.next() => return end.and_then(Result::err).unwrap_or(Error::Closed),
                () = requests.member_check.notified() => drop(watcher.check_member().await),
                () = requests.progress.notified() => {
                    if self.progress_order.is_reliable(&self.client).await {
                        drop(watcher.request_progress().await);
                    }
                }
            }
        }
    }
}
