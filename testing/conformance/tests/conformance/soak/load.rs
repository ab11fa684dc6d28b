//! A steady load in which keys, prefixes, leases, watches, logins and connections come and go.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use conformance::callers::Connector;
use conformance::trial::TrialResult;
use futures_util::stream;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use testkit::Server;
use testkit::login::User;
use tls::{Settings, Trust};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

const ROUNDS_PER_SEC: u32 = 5;
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
const KEYS_PER_ROUND: usize = 60;
/// Every so many rounds has a new connection and a new login.
const ROUNDS_PER_VISITOR: usize = 4;
/// A busy machine may cause an election, in which requests fail.
const FAILED_PERCENT_MAX: usize = 2;

pub(super) struct Load {
    members: Vec<Connector>,
    lifetime_secs: usize,
    rounds: Cell<usize>,
    failed: Cell<usize>,
    /// The revision of the last event that the watch of all keys has received.
    watched_revision: Cell<i64>,
}

impl Load {
    pub(super) fn new(members: &[Server], authority: PathBuf, lifetime_secs: u64) -> TrialResult<Self> {
        let settings = Settings { trust: Trust::Authorities(authority), ..Settings::default() };
        let client = tls::Client::new(&settings, tls::HTTP2)?;
        let connector = |member: &Server| Connector { client: client.clone(), at: member.address() };
        Ok(Load {
            members: members.iter().map(connector).collect(),
            lifetime_secs: lifetime_secs as usize,
            rounds: Cell::new(0),
            failed: Cell::new(0),
            watched_revision: Cell::new(1),
        })
    }

    /// Runs until it is dropped, or returns what went wrong.
    pub(super) async fn run(&self) -> String {
        tokio::select! {
            never = self.repeat_rounds() => never,
            ended = self.watch_all_keys() => format!("the watch of all keys has ended: {ended:?}"),
        }
    }

    /// Fails unless the load has really run, because nothing grows in an idle cluster either.
    pub(super) fn check(&self) -> TrialResult {
        let rounds = self.rounds.get();
        let failed = self.failed.get();
        let revision = self.watched_revision.get();
        let summary = format!("{failed} of {rounds} rounds failed, and the watch is at revision {revision}");
        println!("{summary}");

        // Each round makes one revision, and the expiry of its lease another.
        let has_run = failed * 100 < rounds * FAILED_PERCENT_MAX && revision as usize > rounds * 3 / 2;
        assert!(has_run, "{summary}");
        Ok(())
    }

    fn connect(&self, turn: usize) -> Channel {
        let connector = self.members[turn % self.members.len()].clone();
        Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
    }

    async fn watch_all_keys(&self) -> Result<(), Status> {
        let member = self.connect(0);
        let root = User::root();
        root.log_in(member.clone()).await?;

        let all = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: 1,
            ..Default::default()
        };
        let mut responses = watch(&member, &root, all).await?;
        while let Some(response) = responses.message().await?.filter(|response| !response.canceled) {
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                let last = self.watched_revision.replace(kv.mod_revision);
                if !(last..=last + 1).contains(&kv.mod_revision) {
                    return Err(Status::data_loss(format!("revision {} follows {last}", kv.mod_revision)));
                }
            }
        }
        Ok(())
    }

    async fn repeat_rounds(&self) -> ! {
        let new_client = |turn| (self.connect(turn), User::root());
        let residents: Vec<_> = (0..self.members.len()).map(new_client).collect();
        let mut ticks = interval(Duration::from_secs(1) / ROUNDS_PER_SEC);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            let number = self.rounds.replace(self.rounds.get() + 1);
            let visitor = number.is_multiple_of(ROUNDS_PER_VISITOR).then(|| new_client(number));
            let (member, user) = visitor.as_ref().unwrap_or(&residents[number % residents.len()]);

            let outcome = timeout(ROUND_TIMEOUT, self.round(member, user, number)).await;
            if !matches!(outcome, Ok(Ok(()))) {
                println!("round {number}: {outcome:?}");
                self.failed.set(self.failed.get() + 1);
            }
        }
    }

    /// Lists some keys, watches a new prefix, and fills it with keys that expire.
    async fn round(&self, member: &Channel, user: &User, number: usize) -> Result<(), Status> {
        let some = RangeRequest { key: "/".into(), range_end: "0".into(), limit: 100, ..Default::default() };
        user.call(member.clone(), some, async |at, request| KvClient::new(at).range(request).await).await?;

        let prefix = WatchCreateRequest {
            key: format!("/{number}/").into(),
            range_end: format!("/{number}0").into(),
            ..Default::default()
        };
        let mut responses = watch(member, user, prefix).await?;

        let ttl = self.lifetime_secs - number % (self.lifetime_secs / 2);
        let grant = LeaseGrantRequest { ttl: ttl as i64, id: 0 };
        let lease = LeaseClient::new(member.clone()).lease_grant(user.request(grant)).await?.into_inner().id;
        KvClient::new(member.clone()).txn(user.request(self.puts(number, lease))).await?;

        match responses.message().await? {
            Some(response) if response.events.len() >= KEYS_PER_ROUND => Ok(()),
            other => Err(Status::data_loss(format!("the watch got {other:?}"))),
        }
    }

    fn puts(&self, number: usize, lease: i64) -> TxnRequest {
        let put = |key: String, words, lease| {
            let value = format!("{number:016x}").repeat(words);
            let put = PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
            RequestOp { request: Some(Operation::RequestPut(put)) }
        };
        let leased = (1..=KEYS_PER_ROUND).map(|key| put(format!("/{number}/{key}"), key, lease));

        // One key outlives the others, so that segments are rewritten instead of dying as a whole.
        let lasting_keys = 4 * self.lifetime_secs * ROUNDS_PER_SEC as usize;
        let lasting = put(format!("/lasting/{}", number % lasting_keys), 1, 0);
        TxnRequest { success: leased.chain([lasting]).collect(), ..Default::default() }
    }
}

/// Returns when the watcher exists. Dropping the result ends its stream.
async fn watch(
    member: &Channel,
    user: &User,
    create: WatchCreateRequest,
) -> Result<Streaming<WatchResponse>, Status> {
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(member.clone()).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(user.request(stream::iter([request]))).await?.into_inner();

    match responses.message().await? {
        Some(response) if response.created && !response.canceled => Ok(responses),
        other => Err(Status::aborted(format!("the watch was not created: {other:?}"))),
    }
}
