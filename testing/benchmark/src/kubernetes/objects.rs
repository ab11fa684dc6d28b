//! The objects in the store, and the requests that create and change them.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request::RequestDeleteRange;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tonic::transport::Channel;

use super::mix::{self, Activity, Request, Resource};
use crate::values::Content;
use crate::workload::{conditional_put, txn_of_puts, update_key};
use crate::{Failure, Target};

/// The values are made in advance. They are too many for a compressor to see one twice.
const VALUES: u64 = 4_096;
/// No object is longer than this.
const VALUE_LEN: usize = 4_000;
/// The puts of a transaction that adds objects: the default of `--max-txn-ops`.
const FILL_PUTS: usize = 128;
/// The groups of nodes that are added at the same time.
const FILL_GROUPS: usize = 4;
/// The first events last at least this long, so that their lease does not expire while they are added.
const MIN_TTL_SECS: u64 = 30;
/// Objects that the load creates are numbered from here, apart from those that come with new nodes.
const FIRST_CREATED: u64 = 1 << 40;

pub(crate) struct Objects {
    /// By `Resource`.
    collections: Vec<Collection>,
    values: Vec<Bytes>,
    nodes: AtomicU64,
    /// Seeds the choices, and numbers the objects that the load creates.
    counter: AtomicU64,
    /// The lease for new events, and the number of events that may still use it.
    event_lease: tokio::sync::Mutex<(i64, u64)>,
}

/// The objects of one resource.
struct Collection {
    /// A connection to each member.
    channels: Vec<Channel>,
    /// Events are left out, because they are never written again.
    objects: Mutex<Vec<Arc<Object>>>,
    updates: AtomicU64,
    /// The revision of the load's last write.
    last_write: AtomicI64,
}

struct Object {
    key: Bytes,
    mod_revision: AtomicI64,
}

impl Object {
    fn new(key: Bytes, mod_revision: i64) -> Arc<Self> {
        let mod_revision = mod_revision.into();
        Arc::new(Object { key, mod_revision })
    }
}

impl Objects {
    /// Fails if the cluster has keys, because the load would compact their history or overwrite them.
    pub(crate) async fn connect(target: &Target) -> Result<Self, Failure> {
        let mut collections = Vec::new();
        for _ in Resource::ALL {
            collections.push(Collection {
                channels: target.tls.open_all(&target.endpoints).await?,
                objects: Mutex::default(),
                updates: 0.into(),
                last_write: 0.into(),
            });
        }
        let value = |number| Content::Objects.value(number, VALUE_LEN);
        let objects = Objects {
            collections,
            values: (0..VALUES).map(value).collect(),
            nodes: 0.into(),
            counter: FIRST_CREATED.into(),
            event_lease: Default::default(),
        };
        if objects.revision().await? > 1 {
            return Err("this load overwrites /registry and compacts; use a new cluster".into());
        }
        Ok(objects)
    }

    pub(crate) fn nodes(&self) -> u64 {
        self.nodes.load(Ordering::Relaxed)
    }

    pub(crate) fn last_write(&self, resource: Resource) -> i64 {
        self.collection(resource).last_write.load(Ordering::Relaxed)
    }

    /// The store's revision. Every member has applied the earlier writes when this returns.
    pub(crate) async fn revision(&self) -> Result<i64, Failure> {
        let mut revision = 0;
        for channel in &self.collection(Resource::Node).channels {
            revision = read(channel.clone(), "/registry".into()).await?;
        }
        Ok(revision)
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<(), Failure> {
        let request = CompactionRequest { revision, physical: false };
        KvClient::new(self.channel(Resource::Node)).compact(request).await?;
        Ok(())
    }

    /// Adds nodes with all their objects, until there are `nodes`.
    pub(crate) async fn grow(&self, nodes: u64) -> Result<(), Failure> {
        let groups = self.nodes.swap(nodes, Ordering::Relaxed) / mix::GROUP_NODES..nodes / mix::GROUP_NODES;
        let additions = stream::iter(groups).map(|group| self.add_group(group));
        additions.buffer_unordered(FILL_GROUPS).try_collect().await
    }

    async fn add_group(&self, group: u64) -> Result<(), Failure> {
        // The events have all ages, so that they expire as fast as new ones are created.
        let event_lease =
            self.grant(MIN_TTL_SECS + types::random::nth(0, group) % mix::EVENT_TTL_SECS).await?;
        for resource in Resource::ALL.into_iter().rev() {
            let lease = if resource == Resource::Event { event_lease } else { 0 };
            let numbers = group * resource.per_group()..(group + 1) * resource.per_group();
            let keys: Vec<_> = numbers.map(|number| resource.key(number)).collect();
            for keys in keys.chunks(FILL_PUTS) {
                let puts = keys.iter().map(|key| self.put(key, resource.value_len(), lease));
                let response = KvClient::new(self.channel(resource)).txn(txn_of_puts(puts)).await?;
                let revision = response.into_inner().header.map_or(0, |header| header.revision);
                if resource != Resource::Event {
                    let added = keys.iter().map(|key| Object::new(key.clone(), revision));
                    self.objects(resource).extend(added);
                }
            }
        }
        Ok(())
    }

    /// Begins activities at random times until `stop` resolves, and waits for their ends. Returns the
    /// writes that were due between `start` and then.
    pub(crate) async fn send_load(
        self: &Arc<Self>,
        start: Instant,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<Writes, Failure> {
        let rates = mix::rates(self.nodes(), self.collection(Resource::Node).channels.len());
        let gap = |rate: f64| {
            let uniform = ((self.random() >> 11) + 1) as f64 / (1u64 << 53) as f64;
            Duration::from_secs_f64(-uniform.ln() / rate)
        };
        let mut schedule = rates.map(|(activity, rate)| (Instant::now() + gap(rate), activity, rate));
        let (mut running, mut writes) = (JoinSet::new(), Vec::new());
        loop {
            let next = schedule.iter_mut().min_by_key(|(due, ..)| *due);
            let (due, activity, rate) = next.expect("there are activities");
            tokio::select! {
                _ = &mut stop => break,
                () = sleep_until((*due).into()) => {}
            }
            running.spawn(self.clone().perform(*activity, *due));
            *due += gap(*rate);
            while let Some(ended) = running.try_join_next() {
                writes.extend(ended??);
            }
        }
        let measured = start..Instant::now();
        while let Some(ended) = running.join_next().await {
            writes.extend(ended??);
        }
        writes.retain(|(due, _)| measured.contains(due));
        Ok(writes)
    }

    async fn perform(self: Arc<Self>, activity: Activity, due: Instant) -> Result<Writes, Failure> {
        match activity {
            Activity::Update(resource) => {
                self.update_next(resource).await?;
                return Ok(vec![(due, due.elapsed())]);
            }
            Activity::ReplacePod => return self.replace_pod(due).await,
            Activity::ReadRevision => {
                read(self.channel(Resource::Node), "/registry/other".into()).await?;
            }
            Activity::CountEvents => {
                let count = RangeRequest { count_only: true, ..mix::all_of(Resource::Event.name()) };
                KvClient::new(self.channel(Resource::Event)).range(count).await?;
            }
        }
        Ok(Writes::new())
    }

    async fn replace_pod(&self, mut due: Instant) -> Result<Writes, Failure> {
        let (mut pod, mut writes) = (self.new_object(Resource::Pod), Writes::new());
        for request in mix::REPLACEMENT {
            sleep_until(due.into()).await;
            match request {
                Request::WritePod(len) => self.write(Resource::Pod, &pod, len, 0).await?,
                Request::ReadPod => _ = read(self.channel(Resource::Pod), pod.key.clone()).await?,
                Request::DeletePod => self.delete_pod(&pod).await?,
                Request::SelectOldPod => {
                    let mut pods = self.objects(Resource::Pod);
                    let old = self.random() as usize % pods.len();
                    std::mem::swap(&mut pod, &mut pods[old]);
                }
                Request::CreateEvent => self.create_event().await?,
                Request::UpdateOwner(resource) => self.update_next(resource).await?,
            }
            if !matches!(request, Request::ReadPod | Request::SelectOldPod) {
                writes.push((due, due.elapsed()));
            }
            due += mix::REQUEST_GAP;
        }
        Ok(writes)
    }

    /// Updates the objects of a resource in turn.
    async fn update_next(&self, resource: Resource) -> Result<(), Failure> {
        let turn = self.collection(resource).updates.fetch_add(1, Ordering::Relaxed);
        let object = {
            let objects = self.objects(resource);
            objects[turn as usize % objects.len()].clone()
        };
        self.write(resource, &object, resource.value_len(), 0).await
    }

    async fn create_event(&self) -> Result<(), Failure> {
        let lease = {
            let mut shared = self.event_lease.lock().await;
            if shared.1 == 0 {
                *shared = (self.grant(mix::EVENT_TTL_SECS).await?, mix::EVENTS_PER_LEASE);
            }
            shared.1 -= 1;
            shared.0
        };
        let event = self.new_object(Resource::Event);
        self.write(Resource::Event, &event, Resource::Event.value_len(), lease).await
    }

    async fn write(
        &self,
        resource: Resource,
        object: &Object,
        len: usize,
        lease: i64,
    ) -> Result<(), Failure> {
        let put = self.put(&object.key, len, lease);
        update_key(self.channel(resource), &put, &object.mod_revision).await?;
        self.note_write(resource, object.mod_revision.load(Ordering::Relaxed));
        Ok(())
    }

    async fn delete_pod(&self, pod: &Object) -> Result<(), Failure> {
        let put = self.put(&pod.key, 0, 0);
        let mut txn = conditional_put(put, pod.mod_revision.load(Ordering::Relaxed));
        txn.success[0].request =
            Some(RequestDeleteRange(DeleteRangeRequest { key: pod.key.clone(), ..Default::default() }));
        let response = KvClient::new(self.channel(Resource::Pod)).txn(txn).await?.into_inner();
        if !response.succeeded {
            return Err("a pod has changed without a write".into());
        }
        self.note_write(Resource::Pod, response.header.map_or(0, |header| header.revision));
        Ok(())
    }

    async fn grant(&self, ttl_secs: u64) -> Result<i64, Failure> {
        let request = LeaseGrantRequest { ttl: ttl_secs.try_into()?, id: 0 };
        let response = LeaseClient::new(self.channel(Resource::Event)).lease_grant(request).await?;
        Ok(response.into_inner().id)
    }

    fn note_write(&self, resource: Resource, revision: i64) {
        self.collection(resource).last_write.fetch_max(revision, Ordering::Relaxed);
    }

    fn put(&self, key: &Bytes, len: usize, lease: i64) -> PutRequest {
        PutRequest {
            key: key.clone(),
            value: self.values[(self.random() % VALUES) as usize].slice(..len),
            lease,
            ..Default::default()
        }
    }

    fn new_object(&self, resource: Resource) -> Arc<Object> {
        Object::new(resource.key(self.counter.fetch_add(1, Ordering::Relaxed)), 0)
    }

    /// The connection of any of the API servers.
    fn channel(&self, resource: Resource) -> Channel {
        let channels = &self.collection(resource).channels;
        channels[self.random() as usize % channels.len()].clone()
    }

    fn objects(&self, resource: Resource) -> MutexGuard<'_, Vec<Arc<Object>>> {
        self.collection(resource).objects.lock().expect("no holder panics")
    }

    fn collection(&self, resource: Resource) -> &Collection {
        &self.collections[resource as usize]
    }

    fn random(&self) -> u64 {
        types::random::nth(1, self.counter.fetch_add(1, Ordering::Relaxed))
    }
}

/// When each write was due, and its latency.
pub(crate) type Writes = Vec<(Instant, Duration)>;

/// Reads a key, and returns the store's revision.
async fn read(channel: Channel, key: Bytes) -> Result<i64, Failure> {
    let request = RangeRequest { key, limit: 1, ..Default::default() };
    let response = KvClient::new(channel).range(request).await?.into_inner();
    Ok(response.header.map_or(0, |header| header.revision))
}
