//! Compares everything that this member holds with the others: once a day, and after it has installed a snapshot.
//! `docs/formats/comparison.md` describes it, and [`cluster_policy::comparison`] has the rules.
//!
//! Each member judges only itself. No alarm is raised, so the cluster goes on writing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_policy::comparison::{self, Verdict, judge};
use http::StatusCode;
use peer::LINEAGE_HEADER;
use replica::comparisons::{Digest, Requested};
use replica::pacer::Pacer;
use replica::request_ids::random_seed;
use serde::{Deserialize, Serialize};
use state_machine::Member;
use state_transfer::{Contents, ContentsError};
use tasks::join_all;
use tokio::time::{Instant, sleep, sleep_until};
use types::{Index, MemberId};

use crate::member_client::MemberClient;
use crate::refetch::FetchStore;
use crate::response::{self, HttpResponse};
use cluster_policy::comparison_schedule::Schedule;
use replica::Replica;

/// Returns the digests at an entry. Members in Go and older releases respond with 404.
pub const CONTENTS_PATH: &str = "/keelson/contents";

/// The first and the longest pause between two requests for the digests of members that are still reading.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(100);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Time after which a member that still has no digests counts as unavailable.
const POLL_TIMEOUT: Duration = Duration::from_secs(3600);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after each step of reading. It limits a comparison to some 50 MB/s, also while no client writes.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The body of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Digests {
    changes: u64,
    index: u64,
    tables: u64,
}

impl From<Contents> for Digests {
    fn from(contents: Contents) -> Self {
        Digests {
            changes: contents.changes,
            index: contents.index,
            tables: contents.tables,
        }
    }
}

/// The response of another member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Done(Digests),
    Pending,
    /// The request has failed, or it could not do this comparison. It may do the next.
    Unavailable,
    /// It does not know the path, or one of the two has no identity.
    Absent,
}

/// The result of a comparison for this member.
enum Outcome {
    Finished,
    Repeat,
    Differs(FetchStore),
}

/// Requests and does comparisons. Returns only if the contents of this member differ from those of a majority.
pub async fn wait_for_difference(replica: &Replica, client: &MemberClient) -> FetchStore {
    let mut schedule = Schedule::new(replica.started.elapsed(), random_seed());
    loop {
        // In this order, so that a comparison that was requested before an installation does not stand for the one after it.
        tokio::select! {
            biased;
            requested = replica.comparisons.next() => match compare(replica, client, requested).await {
                Outcome::Differs(order) => return order,
                Outcome::Finished => schedule.on_result(replica.started.elapsed(), random_seed()),
                Outcome::Repeat => schedule.on_no_result(replica.started.elapsed(), random_seed()),
            },
            () = replica.comparisons.wait_for_install() => schedule.on_install(replica.started.elapsed()),
            () = sleep_until((replica.started + schedule.due()).into()) => {
                // The barrier keeps a member that lags or has no leader from filling the log with requests.
                if replica.read_barrier().await.is_ok() && !replica.comparisons.has_next() {
                    let _ = replica.propose(comparison::request()).await;
                }
                schedule.on_request(replica.started.elapsed());
            }
        }
    }
}

async fn compare(replica: &Replica, client: &MemberClient, requested: Requested) -> Outcome {
    let index = requested.index;
    let read = read_contents(replica, requested).await;
    replica.comparisons.finish(
        index,
        read.as_ref().map_or(Digest::Unavailable, |it| Digest::Done(*it)),
    );
    let own = match read {
        Ok(own) => own,
        Err(error) => {
            tracing::info!("applied-index" = index, %error, "postponed the comparison of contents");
            return Outcome::Repeat;
        }
    };
    if !own.is_index_consistent {
        tracing::error!(
            "applied-index" = index,
            "the key index of this member does not match its records"
        );
    }
    let (own, mut pause) = (Digests::from(own), POLL_PAUSE_MIN);
    let deadline = Instant::now() + POLL_TIMEOUT;
    loop {
        let mut voters = replica.members();
        voters.retain(|member| !member.is_learner);
        let requests = voters.iter().map(async |member| match member.id == replica.id {
            true => Reply::Done(own),
            false => request_digests(replica, client, member, index).await,
        });
        let replies = join_all(requests).await;
        let digests = voters
            .iter()
            .zip(&replies)
            .filter_map(|(member, reply)| match reply {
                Reply::Done(digests) => Some((member.id, *digests)),
                _ => None,
            });
        let digests: Vec<(MemberId, Digests)> = digests.collect();
        let is_confirmed = digests.iter().filter(|(_, it)| *it == own).count() > voters.len() / 2;
        let may_wait = !is_confirmed && !replica.comparisons.has_next() && Instant::now() < deadline;
        match judge(&own, &digests, voters.len()) {
            Verdict::Wrong(majority) => {
                voters.retain(|member| majority.contains(&member.id));
                let reason =
                    format!("the contents of this member at entry {index} differ from those of a majority");
                tracing::error!(
                    "applied-index" = index,
                    ?own,
                    ?digests,
                    "the contents of this member differ from those of a majority; it stops serving"
                );
                let donors = Some(voters.into_iter().flat_map(|member| member.peer_urls).collect());
                return Outcome::Differs(FetchStore { reason, donors });
            }
            _ if may_wait && replies.contains(&Reply::Pending) => {}
            Verdict::Undecided => {
                tracing::error!(
                    "applied-index" = index,
                    ?own,
                    ?digests,
                    "the contents of members differ, and no majority agrees"
                );
                return Outcome::Repeat;
            }
            Verdict::Right => {
                match digests.iter().filter(|(id, _)| *id != replica.id).count() {
                    0 => tracing::info!(
                        "applied-index" = index,
                        "found no member to compare the contents with"
                    ),
                    others => tracing::info!(
                        "applied-index" = index,
                        "number-of-peers-checked" = others,
                        "compared the contents with other members"
                    ),
                }
                let may_confirm = |reply: &Reply| matches!(reply, Reply::Pending | Reply::Unavailable);
                return match !is_confirmed && replies.iter().any(may_confirm) {
                    true => Outcome::Repeat,
                    false => Outcome::Finished,
                };
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(POLL_PAUSE_MAX);
    }
}

async fn read_contents(replica: &Replica, requested: Requested) -> Result<Contents, ContentsError> {
    let snapshot = requested.snapshot.ok_or(ContentsError::Compacted)?;
    let (replica, is_awaited) = (replica.clone(), Arc::new(()));
    let awaited = Arc::downgrade(&is_awaited);
    let read = tasks::run_blocking(move || {
        let pacer = Pacer::new(&replica.status);
        Contents::of(&snapshot, &replica.mvcc, &|| {
            pacer.pause();
            std::thread::sleep(STEP_PAUSE);
            // The snapshot keeps rewritten segments from being freed.
            let takes_space =
                replica.store.removed_files().bytes_in_use() > 0 && replica.store.is_disk_nearly_full();
            awaited.strong_count() > 0 && !takes_space
        })
    });
    read.await.unwrap_or(Err(ContentsError::Interrupted))
}

async fn request_digests(replica: &Replica, client: &MemberClient, member: &Member, index: Index) -> Reply {
    let body = Bytes::from(index.to_string());
    let response = client
        .fetch(&member.peer_urls, CONTENTS_PATH, body, RESPONSE_TIMEOUT)
        .await;
    let Ok(response) = response else {
        return Reply::Unavailable;
    };
    if !replica.lineages.is_same(response.headers().get(LINEAGE_HEADER)) {
        return Reply::Absent;
    }
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body()).map_or(Reply::Absent, Reply::Done),
        StatusCode::ACCEPTED => Reply::Pending,
        _ => Reply::Unavailable,
    }
}

/// Serves [`CONTENTS_PATH`]. The body is the index of the entry, as decimal text.
pub fn contents(replica: &Replica, body: &[u8]) -> HttpResponse {
    let Some(index) = std::str::from_utf8(body).ok().and_then(|text| text.parse().ok()) else {
        return response::text(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
    };
    let may_follow = replica.status.applied() < index;
    let mut response = match replica.comparisons.digest(index) {
        Digest::Done(contents) => {
            let body = serde_json::to_vec(&Digests::from(contents)).expect("numbers are JSON");
            response::typed(StatusCode::OK, "application/json", body)
        }
        Digest::Unavailable if !may_follow => response::text(StatusCode::GONE, "no digest at this entry\n"),
        Digest::Unavailable | Digest::Pending => response::text(StatusCode::ACCEPTED, "not yet\n"),
    };
    if let Some(lineage) = replica.lineages.header() {
        response.headers_mut().insert(LINEAGE_HEADER, lineage);
    }
    response::with_cluster_id(response, replica.cluster_id)
}
