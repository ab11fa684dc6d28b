//! Random requests to a cluster of two etcd members and one of ours. All members have to apply them to the
//! same state.
//!
//! The requests have unknown fields, fields with the wrong wire type, names that are not UTF-8, and ranges in
//! any order. Most go to etcd members, which accept more than ours. Afterwards, all members must have the
//! same keys, users, roles and leases. This is repeated after our member has missed so many entries that it
//! receives a snapshot.
//!
//! `KEELSON_SEED` and `KEELSON_ROUNDS` select the seeds, each of which gets a new cluster.

use std::collections::VecDeque;

use bytes::Bytes;
use conformance::cluster::faults;
use conformance::trial::{Trial, TrialResult};
use prost::Message;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{CompactionRequest, LeaseLeasesResponse, RequestOp, TxnRequest};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use testkit::messages::message;
use testkit::raw_grpc::{call, framed};
use testkit::tools::Tools;
use testkit::{Cluster, eventually, seeds};

pub(crate) fn trials() -> Vec<Trial> {
    let name = "our_member_and_etcd_members_reach_the_same_state";
    vec![Trial::new(name, run).with_etcd()]
}

/// Requests while all members run, and while ours is stopped. The latter are more than the log keeps.
const REQUESTS_TO_ALL: usize = 500;
const REQUESTS_WHILE_STOPPED: usize = 1500;

/// The highest number of nested messages.
const DEPTH_MAX: usize = 4;

/// The number of last requests that an error contains.
const LAST_REQUESTS: usize = 20;

const ETCD: [usize; 2] = [0, 1];
const OURS: usize = 2;

/// RPCs with their requests. Transactions can contain most, so they are the most frequent.
const CALLS: [(&str, &str); 16] = [
    ("KV/Txn", "TxnRequest"),
    ("KV/Txn", "TxnRequest"),
    ("KV/Txn", "TxnRequest"),
    ("KV/Put", "PutRequest"),
    ("KV/DeleteRange", "DeleteRangeRequest"),
    ("KV/Compact", "CompactionRequest"),
    ("Lease/LeaseGrant", "LeaseGrantRequest"),
    ("Lease/LeaseRevoke", "LeaseRevokeRequest"),
    ("Auth/UserAdd", "AuthUserAddRequest"),
    ("Auth/UserDelete", "AuthUserDeleteRequest"),
    ("Auth/UserGrantRole", "AuthUserGrantRoleRequest"),
    ("Auth/UserRevokeRole", "AuthUserRevokeRoleRequest"),
    ("Auth/RoleAdd", "AuthRoleAddRequest"),
    ("Auth/RoleDelete", "AuthRoleDeleteRequest"),
    ("Auth/RoleGrantPermission", "AuthRoleGrantPermissionRequest"),
    ("Auth/RoleRevokePermission", "AuthRoleRevokePermissionRequest"),
];

/// Names of users and roles in random requests, except one that is not UTF-8, because our member can't be
/// asked for it.
const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"\0"];

async fn run(tools: &Tools) -> TrialResult {
    let binaries = [&*tools.reference, &tools.reference, &tools.ours];
    for seed in seeds::each([1]) {
        // After sending a snapshot, etcd does not compact its log for 30 seconds. In the same cluster, our
        // member could therefore catch up without a snapshot in the next round.
        let mut cluster = Cluster::start(&binaries, &faults::flags()).await?;
        cluster.leader().await?;
        let mut requests = Requests::new(seed);
        let done = round(&mut cluster, &mut requests).await;
        done.map_err(|error| format!("seed {seed}: {error}\nlast requests:\n{}", requests.last_requests()))?;
    }
    Ok(())
}

async fn round(cluster: &mut Cluster, requests: &mut Requests) -> Result<(), String> {
    for _ in 0..REQUESTS_TO_ALL {
        let to = [ETCD[0], ETCD[0], ETCD[1], OURS][requests.random.random_range(0..4)];
        requests.send(cluster, to).await?;
    }
    wait_for_equal_state(cluster).await?;
    cluster[OURS].stop().await?;
    for _ in 0..REQUESTS_WHILE_STOPPED {
        requests.send(cluster, ETCD[0]).await?;
    }
    cluster[OURS].launch().await?;
    wait_for_equal_state(cluster).await?;
    // This counts only snapshots since the member was started.
    match cluster[OURS].snapshots_received().await? {
        0 => Err("our member has caught up without a snapshot".to_owned()),
        _ => Ok(()),
    }
}

struct Requests {
    random: StdRng,
    messages: DescriptorPool,
    last: VecDeque<String>,
}

impl Requests {
    fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            messages: DescriptorPool::decode(proto::DESCRIPTORS).expect("they are ours"),
            last: VecDeque::new(),
        }
    }

    /// Sends a random request to a member.
    async fn send(&mut self, cluster: &Cluster, to: usize) -> Result<(), String> {
        let (path, bytes) = self.next();
        self.last.push_back(format!("m{} {path} {bytes:?}", to + 1));
        if self.last.len() > LAST_REQUESTS {
            self.last.pop_front();
        }
        let path = format!("/etcdserverpb.{path}");
        let message = [framed(0, &bytes)];
        // Any status is correct, but there must be a response.
        let response = call(cluster[to].address(), &path, &[], &message, false, usize::MAX).await;
        response.map(drop).map_err(|error| format!("m{}: {error}", to + 1))
    }

    fn next(&mut self) -> (&'static str, Bytes) {
        loop {
            let (path, name) = CALLS.choose(&mut self.random).expect("there are some");
            let descriptor = self.descriptor(name);
            let [clean, other] = message(&descriptor, DEPTH_MAX, &mut self.random);
            let is_deterministic = match *name {
                "TxnRequest" => {
                    TxnRequest::decode(&clean[..]).is_ok_and(|txn| TxnContent::of(&txn).is_deterministic())
                }
                // After a compaction to revision 0, etcd members return the hash of that revision for the
                // current one.
                "CompactionRequest" => CompactionRequest::decode(&clean[..]).is_ok_and(|it| it.revision != 0),
                _ => true,
            };
            if is_deterministic {
                // Members of 3.5 refuse most requests with a field of the wrong type, so they are less
                // frequent.
                let is_malformed = self.random.random_ratio(1, 3);
                return (path, if is_malformed { other } else { clean }.into());
            }
        }
    }

    fn descriptor(&self, name: &str) -> MessageDescriptor {
        let name = format!("etcdserverpb.{name}");
        self.messages.get_message_by_name(&name).expect("it is etcd's")
    }

    fn last_requests(&self) -> String {
        Vec::from(self.last.clone()).join("\n")
    }
}

/// The operations of a transaction, at any depth.
#[derive(Default)]
struct TxnContent {
    puts: bool,
    /// Puts that keep the value or the lease.
    ignores_fields: bool,
    deletes: bool,
    deletes_to_end: bool,
    has_nested_txn: bool,
    /// Ranges with a revision.
    reads_revision: bool,
}

impl TxnContent {
    fn of(txn: &TxnRequest) -> Self {
        let mut found = Self::default();
        found.add(txn);
        found
    }

    fn add(&mut self, txn: &TxnRequest) {
        for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
            match request {
                Some(Request::RequestPut(put)) => {
                    self.puts = true;
                    self.ignores_fields |= put.ignore_value || put.ignore_lease;
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    self.deletes = true;
                    self.deletes_to_end |= *delete.range_end == *b"\0";
                }
                Some(Request::RequestRange(range)) => self.reads_revision |= range.revision != 0,
                Some(Request::RequestTxn(nested)) => {
                    self.has_nested_txn = true;
                    self.add(nested);
                }
                None => {}
            }
        }
    }

    /// Whether etcd members neither crash nor diverge because of the transaction. Our members refuse
    /// transactions that cause this.
    fn is_deterministic(&self) -> bool {
        let writes_both = self.puts && self.deletes;
        let crashes_etcd = writes_both && self.ignores_fields;
        let diverges_after_restart = writes_both && (self.deletes_to_end || self.has_nested_txn);
        let may_fail_on_one_member = self.reads_revision && (self.puts || self.deletes);
        !crashes_etcd && !diverges_after_restart && !may_fail_on_one_member
    }
}

/// Waits until all members have the same keys, users, roles and leases.
async fn wait_for_equal_state(cluster: &Cluster) -> Result<(), String> {
    cluster.wait_for_equal_hashes().await?;
    let mut requests = vec![("Auth/UserList", vec![]), ("Auth/RoleList", vec![])];
    for name in NAMES {
        let name = testkit::messages::field(1, testkit::messages::SIZED, name);
        requests.push(("Auth/UserGet", name.clone()));
        requests.push(("Auth/RoleGet", name));
    }
    eventually("all members know the same users, roles and leases", async || {
        for (path, request) in &requests {
            let response = call_all(cluster, path, request).await?;
            let [one, two, ours] = response.map(|(status, message)| (status, elements(&message)));
            if one != ours || two != ours {
                return Err(format!("{path} {request:?}\n  - {one:?}\n  - {two:?}\n  + {ours:?}"));
            }
        }
        let leases = call_all(cluster, "Lease/LeaseLeases", &[]).await?;
        let ids = leases.map(|(_, message)| {
            let list = LeaseLeasesResponse::decode(&message[..]).unwrap_or_default();
            let mut ids: Vec<_> = list.leases.iter().map(|lease| lease.id).collect();
            ids.sort_unstable();
            ids
        });
        if ids.iter().all(|list| *list == ids[OURS]) { Ok(()) } else { Err(format!("leases: {ids:?}")) }
    })
    .await
}

/// The names in a response, without those that begin with an invalid byte: etcd leaves roles out that begin
/// with the byte 0xff, and we put a replacement character there.
fn elements(mut list: &[u8]) -> Vec<String> {
    let mut elements = Vec::new();
    while let [18, length, rest @ ..] = list {
        let (element, after) = rest.split_at(usize::from(*length));
        elements.push(String::from_utf8_lossy(element).into_owned());
        list = after;
    }
    elements.retain(|element| !element.starts_with(char::REPLACEMENT_CHARACTER));
    elements
}

/// Makes a call to each member. Returns the gRPC message and the response without its header, which has the
/// member's ID.
async fn call_all(cluster: &Cluster, path: &str, request: &[u8]) -> Result<[(String, Bytes); 3], String> {
    let path = format!("/etcdserverpb.{path}");
    let mut responses = [const { (String::new(), Bytes::new()) }; 3];
    for (number, entry) in responses.iter_mut().enumerate() {
        let at = cluster[number].address();
        let response = call(at, &path, &[], &[framed(0, request)], false, usize::MAX).await?;
        let message = response.messages.first().map(|(_, message)| message.clone());
        let mut message = message.unwrap_or_default();
        if let [10, length, ..] = message[..] {
            message = message.slice(2 + usize::from(length)..);
        }
        *entry = (response.grpc_status().1, message);
    }
    Ok(responses)
}
