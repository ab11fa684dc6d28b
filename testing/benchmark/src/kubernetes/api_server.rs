//! The watch caches of an API server: each watches a resource, and lists it to check its content.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::transport::Channel;

use super::mix::{self, Resource};
use super::objects::Objects;
use crate::Failure;
use crate::connect::TlsFiles;

/// The time in which all watches must be created.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which a watch must deliver the last write. A consistent read from the cache waits this long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Dropping it closes its connections.
pub(crate) struct ApiServer {
    runtime: Handle,
    caches: Vec<Arc<Cache>>,
    tasks: JoinSet<Result<(), Failure>>,
}

struct Cache {
    /// `None` for the many resources that do not change.
    resource: Option<Resource>,
    range: RangeRequest,
    channel: Channel,
    /// The revision that the cache has reached; 0 until its watch is created.
    revision: AtomicI64,
}

impl ApiServer {
    /// Returns when all watches are created. They begin after `revision`.
    pub(crate) async fn start(
        runtime: &Handle,
        tls: &TlsFiles,
        endpoint: &str,
        revision: i64,
    ) -> Result<Self, Failure> {
        let mut changing = Resource::ALL.into_iter().filter(|resource| *resource != Resource::Event);
        let (mut caches, mut tasks) = (Vec::new(), JoinSet::new());
        for number in 0..mix::WATCHES {
            let resource = changing.next();
            let name = resource.map_or(format!("other-{number}"), |resource| resource.name().into());

            // A connection's work runs on the runtime that has opened it.
            let tls = tls.clone();
            let endpoint = endpoint.to_owned();
            let channel = runtime.spawn(async move { tls.open(&endpoint).await }).await??;

            let range = mix::all_of(&name);
            let cache = Arc::new(Cache { resource, range, channel, revision: AtomicI64::new(0) });
            caches.push(cache.clone());
            tasks.spawn_on(async move { cache.watch(revision).await }, runtime);
        }
        let mut api_server = ApiServer { runtime: runtime.clone(), caches, tasks };
        api_server.reach("start", START_TIMEOUT, |_| 1).await?;
        Ok(api_server)
    }

    /// Lists all resources. With `streams`, it uses `RangeStream` instead of pages.
    pub(crate) async fn list_all(&self, streams: bool) -> Result<(), Failure> {
        let mut lists = JoinSet::new();
        for cache in &self.caches {
            let channel = cache.channel.clone();
            let range = cache.range.clone();
            let read = async move {
                if streams { stream(channel, range).await } else { list(channel, range).await }
            };
            lists.spawn_on(read, &self.runtime);
        }
        lists.join_all().await.into_iter().collect()
    }

    /// Waits until each watch has delivered the last write of its resource.
    pub(crate) async fn catch_up(&mut self, objects: &Objects) -> Result<(), Failure> {
        let last_write = |cache: &Cache| cache.resource.map_or(0, |resource| objects.last_write(resource));
        self.reach("catch up", CATCH_UP_TIMEOUT, last_write).await
    }

    /// Waits until each cache has the revision that `wanted` returns for it.
    async fn reach(
        &mut self,
        goal: &str,
        timeout: Duration,
        wanted: impl Fn(&Cache) -> i64,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(ended) = self.tasks.try_join_next() {
                ended??;
            }
            if (self.caches.iter()).all(|cache| cache.revision.load(Ordering::Relaxed) >= wanted(cache)) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("an API server did not {goal} in {timeout:?}").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Cache {
    /// Follows the changes after `revision`. It returns only with an error.
    async fn watch(&self, revision: i64) -> Result<(), Failure> {
        let create = WatchCreateRequest {
            key: self.range.key.clone(),
            range_end: self.range.range_end.clone(),
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut client = WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if response.canceled {
                return Err(format!("a watch was canceled: {response:?}").into());
            }
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let reached = last.map_or(revision, |kv| kv.mod_revision);
            self.revision.fetch_max(reached, Ordering::Relaxed);
        }
        Err("a watch has ended".into())
    }
}

/// Reads all pages of a range at one revision.
async fn list(channel: Channel, mut range: RangeRequest) -> Result<(), Failure> {
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    range.limit = mix::PAGE_KEYS;
    loop {
        let page = kv.range(range.clone()).await?.into_inner();
        if range.revision == 0 {
            range.revision = page.header.map_or(0, |header| header.revision);
        }
        match page.kvs.last() {
            Some(last) if page.more => range.key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(()),
        }
    }
}

async fn stream(channel: Channel, range: RangeRequest) -> Result<(), Failure> {
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut chunks = kv.range_stream(range).await?.into_inner();
    while chunks.message().await?.is_some() {}
    Ok(())
}
