//! Finds out what leases hold, and who renews them.
//!
//! The time left and the keys come from etcd's API, with the user's permissions. Each Keelson member reports
//! the renewals that it has served, to those who may see its callers in `top`.

use bytes::Bytes;
use client::Client;
use doctor::leases::{LastRenewal, LeaseReport, last_renewal, query};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::StatusCode;
use proto::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest};

use crate::run::context::Context;
use crate::run::{http, members};

const PATH: &str = "/keelson/leases";

/// The number of calls of `LeaseTimeToLive` that are in progress at the same time.
const CALLS_MAX: usize = 16;

pub struct HeldLease {
    pub id: i64,
    pub ttl_secs: i64,
    pub remaining_secs: i64,
    pub key_count: usize,
    /// The first keys, in order.
    pub keys: Vec<Bytes>,
    pub renewal: Option<LastRenewal>,
}

/// Why a member does not report its renewals.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    NeedsRoot,
    /// The member runs etcd, or a release of Keelson before 0.8.0.
    Unsupported,
    NoResponse,
}

/// Describes leases with the help of all members.
pub struct Holders<'a> {
    context: &'a Context,
    client: &'a Client,
    /// The name and the endpoint of each member that is asked.
    members: Vec<(String, String)>,
    /// The members that are not asked any more, by name.
    pub silent: Vec<(String, Silence)>,
}

/// Returns the IDs of all leases in ascending order.
pub async fn sorted_ids(client: &Client) -> Result<Vec<i64>, client::Error> {
    let listed = client.lease_leases(LeaseLeasesRequest {}).await?;
    let mut ids = Vec::from_iter(listed.leases.iter().map(|lease| lease.id));
    ids.sort_unstable();
    Ok(ids)
}

impl<'a> Holders<'a> {
    pub async fn find(context: &'a Context, client: &'a Client) -> Result<Self, client::Error> {
        let mut holders = Holders { context, client, members: Vec::new(), silent: Vec::new() };
        let (found, _) = members::find(client).await?;
        // Learners refuse renewals.
        for voter in found.into_iter().filter(|found| !found.member.is_learner) {
            match voter.found {
                Ok(responding) => holders.members.push((voter.member.name, responding.endpoint)),
                Err(_) => holders.silent.push((voter.member.name, Silence::NoResponse)),
            }
        }
        Ok(holders)
    }

    /// Describes those of `ids` that still exist, each with at most `keys_max` keys. `ids` must not have more
    /// than [`doctor::leases::REQUESTED_MAX`] leases.
    pub async fn describe(&mut self, ids: &[i64], keys_max: usize) -> Result<Vec<HeldLease>, client::Error> {
        let client = self.client;
        let calls = stream::iter(ids).map(|id| read(client, *id, keys_max)).buffered(CALLS_MAX);
        let leases: Vec<Option<HeldLease>> = calls.try_collect().await?;
        let mut leases = Vec::from_iter(leases.into_iter().flatten());
        if leases.is_empty() {
            return Ok(leases);
        }

        // This comes second, because the calls above have replaced an outdated token.
        let reports = self.reports(ids).await;
        for lease in &mut leases {
            lease.renewal = last_renewal(lease.id, &reports);
        }
        Ok(leases)
    }

    async fn reports(&mut self, ids: &[i64]) -> Vec<LeaseReport> {
        let path = format!("{PATH}?{}", query(ids.iter().copied()));
        let token = self.client.current_token();
        let members = std::mem::take(&mut self.members);
        let requests =
            members.iter().map(|(_, endpoint)| request(self.context, endpoint, &path, token.as_deref()));
        let responses = join_all(requests).await;

        let mut reports = Vec::new();
        for ((name, endpoint), response) in members.into_iter().zip(responses) {
            match response {
                Ok(more) => {
                    reports.extend(more);
                    self.members.push((name, endpoint));
                }
                Err(silence) => self.silent.push((name, silence)),
            }
        }
        reports
    }
}

/// Returns `None` if the lease has ended.
async fn read(client: &Client, id: i64, keys_max: usize) -> Result<Option<HeldLease>, client::Error> {
    let mut response = client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await?;
    if response.granted_ttl == 0 {
        return Ok(None);
    }

    // etcd returns the keys in any order.
    response.keys.sort_unstable();
    Ok(Some(HeldLease {
        id,
        ttl_secs: response.granted_ttl,
        remaining_secs: response.ttl,
        key_count: response.keys.len(),
        // Copy the keys, so that a few of them do not keep a large response in memory.
        keys: response.keys.iter().take(keys_max).map(|key| Bytes::copy_from_slice(key)).collect(),
        renewal: None,
    }))
}

async fn request(
    context: &Context,
    endpoint: &str,
    path: &str,
    token: Option<&str>,
) -> Result<Vec<LeaseReport>, Silence> {
    let response = http::get(context, endpoint, path, token).await.map_err(|_| Silence::NoResponse)?;
    match response.status {
        StatusCode::OK => serde_json::from_str(&response.body).map_err(|_| Silence::Unsupported),
        StatusCode::NOT_FOUND => Err(Silence::Unsupported),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Silence::NeedsRoot),
        _ => Err(Silence::NoResponse),
    }
}
