//! Checks whether all members have the same data, and which ones are wrong if not.
//!
//! | check | when | compares |
//! |---|---|---|
//! | initial | before a restarted member serves clients, with gate `InitialCorruptCheck` | `HashKV` at this member's revision |
//! | periodic | every `--corrupt-check-time`, on the leader | `HashKV` at the leader's revision |
//! | compaction | every `--compact-hash-check-time`, on the leader, with gate `CompactHashCheck` | the hashes that members computed at compactions |
//! | rolling | every two seconds, on the leader | hashes of the changes that entries made, see [`cluster_policy::state_hash`] |
//!
//! The first three are etcd's, and include members in Go. The last one only works between Keelson members,
//! and costs next to nothing. It stops no cluster that etcd would run: unless the periodic or the compaction
//! check is on, it only reports, through a [comparison of contents](crate::comparison).
//!
//! Otherwise a mismatch raises alarm CORRUPT for the members that differ from a quorum, which may include the leader.
//! If no quorum agrees, the alarm has member ID 0, which stands for the whole cluster. The members' IDs come
//! from the membership, not from their responses.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_policy::state_hash::{PartialSum, Verdict, Window, compare_members};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use http::header::USER_AGENT;
use http::{HeaderMap, Response, StatusCode};
use mvcc::{HashKv, RangeError};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use replica::{Replica, alarm_request};
use serde::{Deserialize, Serialize};
use settings::Gate;
use state_machine::Member;
use tasks::join_all;
use types::{ErrorKind, Index, MemberId};

use crate::member_client::{MemberClient, Unanswered};
use crate::response;

/// Returns marks of the rolling hash. Members in Go respond with 404.
pub const STATE_HASH_PATH: &str = "/keelson/statehash";
/// Returns `HashKV` on the peer port.
pub const HASH_KV_PATH: &str = "/members/hashkv";
/// Interval of the rolling check.
const ROLLING_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two reports of the rolling check, because members that differ once differ at most entries.
const REPORT_INTERVAL: Duration = Duration::from_secs(3600);
/// Rounds in which a member without [`STATE_HASH_PATH`] is skipped. It may be replaced by a Keelson member
/// later.
const SKIPPED_ROUNDS: u32 = 30;
/// Rounds in which a mismatch without a quorum is checked again before the alarm is raised. Members that did
/// not respond or that lag may still complete a quorum.
const UNDECIDED_ROUNDS_MAX: u32 = 3;
/// Pause between these rounds in the periodic check, whose own interval is long.
const UNDECIDED_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
struct HashRequest {
    #[serde(default)]
    revision: i64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct HashResponse {
    header: HashHeader,
    #[serde(skip_serializing_if = "is_zero")]
    hash: u32,
    #[serde(skip_serializing_if = "is_zero")]
    compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    hash_revision: i64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct HashHeader {
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Serves `GET /members/hashkv`.
///
/// Only some Keelson members of a cluster may have the [row of `--bump-revision`](mvcc::BUMP_ROW), so they compare their
/// hashes without it. Unlike members in Go, no release of Keelson sends a `User-Agent`.
pub async fn hash_kv(replica: &Replica, headers: &HeaderMap, body: &[u8]) -> Response<Bytes> {
    let cluster = headers.get(response::CLUSTER_ID).and_then(|id| id.to_str().ok());
    if cluster.is_some_and(|cluster| cluster != replica.cluster_id.to_string()) {
        return response::text(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n");
    }
    let Ok(request) = serde_json::from_slice::<HashRequest>(body) else {
        return response::malformed_request();
    };
    match own_hash(replica, request.revision).await {
        Ok(hash) => {
            let response = HashResponse {
                header: HashHeader {
                    revision: replica.mvcc.current(),
                },
                hash: if headers.contains_key(USER_AGENT) {
                    hash.hash
                } else {
                    hash.without_bump_row
                },
                compact_revision: hash.compact_revision,
                hash_revision: hash.revision,
            };
            response::json(replica, &response)
        }
        Err(error) => response::text(StatusCode::BAD_REQUEST, format!("{}\n", hash_error(&error))),
    }
}

/// The error text on the peer port. Other members compare it.
fn hash_error(error: &RangeError) -> String {
    match error.kind() {
        Some(ErrorKind::Compacted) => "mvcc: required revision has been compacted".into(),
        Some(ErrorKind::FutureRev) => "mvcc: required revision is a future revision".into(),
        _ => error.to_string(),
    }
}

/// This member's hash of all keys at `revision`. 0 stands for the current one.
pub fn own_hash(replica: &Replica, revision: i64) -> BoxFuture<'_, Result<HashKv, RangeError>> {
    Box::pin(async move {
        let began = Instant::now();
        let mvcc = replica.mvcc.clone();
        let hash = tasks::run_blocking(move || mvcc.hash_kv(revision)).await;
        replica
            .metrics
            .mvcc_hash_rev_duration_seconds
            .observe_duration(began.elapsed());
        hash.unwrap_or_else(|error| Err(mvcc::ReadError::Damaged(error.to_string()).into()))
    })
}

/// Requests the hashes of all other members.
async fn peer_hashes(
    replica: &Replica,
    client: &MemberClient,
    revision: i64,
) -> Vec<(MemberId, Option<HashResponse>)> {
    let request = serde_json::to_vec(&HashRequest { revision }).expect("a number is JSON");
    let request = Bytes::from(request);
    let members = replica.other_members();
    let requests = members.iter().map(async |member| {
        let response = client.get(&member.peer_urls, HASH_KV_PATH, request.clone()).await;
        let response = response.and_then(|(status, body)| match status {
            StatusCode::OK => serde_json::from_slice(&body).map_err(|error| error.to_string()),
            _ => Err(String::from_utf8_lossy(&body).trim().to_owned()),
        });
        let id = member.id;
        let response = response.inspect_err(|error| {
            tracing::warn!("remote-peer-id" = %id, "requested-revision" = revision, error, "failed hash kv request");
        });
        (id, response.ok())
    });
    join_all(requests).await
}

/// The hashes that cover the same history as this member's. An equivalent hash is replaced by this member's
/// own.
fn comparable_hashes(
    own: (MemberId, HashKv),
    peers: &[(MemberId, Option<HashResponse>)],
) -> Vec<(MemberId, u32)> {
    let (id, own) = own;
    let same = peers.iter().filter_map(|(id, response)| {
        let response = response.as_ref()?;
        let hash = if own.agrees_with(response.hash) {
            own.hash
        } else {
            response.hash
        };
        (response.compact_revision == own.compact_revision).then_some((*id, hash))
    });
    [(id, own.hash)].into_iter().chain(same).collect()
}

/// Runs the initial check of a restarted member. Fails if its data differs from that of others, unless a
/// quorum has the same data.
pub fn check_at_start<'a>(
    replica: &'a Replica,
    client: &'a MemberClient,
) -> LocalBoxFuture<'a, Result<(), String>> {
    Box::pin(async move {
        tracing::info!("local-member-id" = %replica.id, "starting initial corruption check");
        let own = own_hash(replica, 0).await;
        let own = own.map_err(|error| format!("{} failed to fetch hash ({error})", replica.id))?;
        let peers = peer_hashes(replica, client, own.revision).await;
        let inconsistent = match compare_members(
            &comparable_hashes((replica.id, own), &peers),
            peers.len() + 1,
        ) {
            Verdict::Equal => false,
            Verdict::Undecided => true,
            Verdict::Wrong(wrong) => {
                tracing::warn!(members = %list(&wrong), revision = own.revision, "found different hash values");
                wrong.contains(&replica.id)
            }
        };
        if inconsistent {
            return Err(format!("{} found data inconsistency with peers", replica.id));
        }
        tracing::info!("local-member-id" = %replica.id, "initial corruption checking passed; no corruption");
        Ok(())
    })
}

fn periodic_interval(replica: &Replica) -> Option<Duration> {
    replica.config.corrupt_check_time.filter(|it| !it.is_zero())
}

/// Runs the periodic check, if it is enabled.
pub async fn check_periodically(replica: Arc<Replica>, client: MemberClient) {
    let Some(interval) = periodic_interval(&replica) else {
        return;
    };
    loop {
        tokio::time::sleep(interval).await;
        let mut undecided = 0;
        while replica.status.raft().leads {
            match compare_with_peers(&replica, &client, undecided).await {
                Ok(true) => break,
                Ok(false) => {
                    undecided += 1;
                    tokio::time::sleep(UNDECIDED_PAUSE).await;
                }
                Err(error) => {
                    tracing::warn!(error, "failed to check hash KV");
                    break;
                }
            }
        }
    }
}

/// Whether a mismatch without a quorum should be checked again, because members whose hash is unknown may
/// complete one.
fn is_undecided(verdict: &Verdict, known: usize, members: usize, undecided: u32) -> bool {
    *verdict == Verdict::Undecided && known < members && undecided < UNDECIDED_ROUNDS_MAX
}

/// Runs one round of the periodic check. Returns false if the result is not clear yet and another round is
/// needed. `undecided` is the number of such rounds before this one.
async fn compare_with_peers(
    replica: &Replica,
    client: &MemberClient,
    undecided: u32,
) -> Result<bool, String> {
    let own = own_hash(replica, 0).await.map_err(|error| error.to_string())?;
    let peers = peer_hashes(replica, client, own.revision).await;
    // After this barrier, this member has applied everything that the others had when they responded.
    replica.read_barrier().await.map_err(|error| error.to_string())?;
    let (revision, compacted) = (replica.mvcc.current(), replica.mvcc.compacted());
    let is_ahead = |it: &HashResponse| it.header.revision > revision || it.compact_revision > compacted;
    let theirs = peers
        .iter()
        .filter_map(|(id, it)| Some((*id, is_ahead(it.as_ref()?))));
    let positions: Vec<_> = theirs.chain([(replica.id, false)]).collect();
    let hashes = comparable_hashes((replica.id, own), &peers);
    let members = peers.len() + 1;
    let (ahead, differ) = (
        compare_members(&positions, members),
        compare_members(&hashes, members),
    );
    if is_undecided(&ahead, positions.len(), members, undecided)
        || is_undecided(&differ, hashes.len(), members, undecided)
    {
        return Ok(false);
    }
    raise_alarm(replica, "a member is ahead of its leader", ahead).await;
    raise_alarm(replica, "found hash mismatch", differ).await;
    tracing::info!(
        "number-of-peers-checked" = hashes.len() - 1,
        "finished peer corruption check"
    );
    Ok(true)
}

/// Runs the compaction check, if its gate is enabled.
pub async fn check_compactions(replica: Arc<Replica>, client: MemberClient) {
    if !replica.config.feature_gates.enabled(Gate::CompactHashCheck) {
        return;
    }
    let (mut checked, mut undecided) = (0, 0);
    loop {
        tokio::time::sleep(replica.config.compact_hash_check_time).await;
        if !replica.status.raft().leads {
            continue;
        }
        let hashes = replica.mvcc.compaction_hashes();
        let mut compared = 0;
        for own in hashes.into_iter().take_while(|hash| hash.revision > checked) {
            compared += 1;
            let peers = peer_hashes(&replica, &client, own.revision).await;
            let hashes = comparable_hashes((replica.id, own), &peers);
            let verdict = compare_members(&hashes, peers.len() + 1);
            if is_undecided(&verdict, hashes.len(), peers.len() + 1, undecided) {
                undecided += 1;
                break;
            }
            undecided = 0;
            let differs = verdict != Verdict::Equal;
            raise_alarm(&replica, "Detected compaction hash mismatch", verdict).await;
            if differs || hashes.len() == peers.len() + 1 {
                checked = own.revision;
                break;
            }
        }
        tracing::info!(
            "number-of-hashes-checked" = compared,
            "finished compaction hash check"
        );
    }
}

/// Raises alarm CORRUPT for the members that are wrong, unless it is already raised for them.
async fn raise_alarm(replica: &Replica, what: &str, verdict: Verdict) {
    let (wrong, cure) = match verdict {
        Verdict::Equal => return,
        Verdict::Wrong(wrong) => (
            wrong,
            "replace the member whose data differs, then run `etcdctl alarm disarm`",
        ),
        Verdict::Undecided => (
            vec![MemberId(0)],
            "no quorum of members agrees: stop all, and compare their data with `etcdutl recover`",
        ),
    };
    for member in wrong {
        let raised = AlarmMember {
            member_id: member.0,
            alarm: AlarmType::Corrupt.into(),
        };
        if replica.alarms().contains(&raised) {
            continue;
        }
        tracing::error!(
            "corrupt-member-id" = %member,
            cure,
            "{what}; raising alarm CORRUPT"
        );
        if let Err(error) = replica
            .propose(alarm_request(AlarmAction::Activate, raised))
            .await
        {
            tracing::warn!(error = %error, "failed to raise alarm CORRUPT");
        }
    }
}

fn list(members: &[MemberId]) -> String {
    members
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Serves [`STATE_HASH_PATH`]. The body is the first index to return, as decimal text.
pub fn state_hash(replica: &Replica, body: &[u8]) -> Response<Bytes> {
    let Ok(from) = serde_json::from_slice(body) else {
        return response::malformed_request();
    };
    let marks = replica.state_hashes.lock().marks(from);
    response::json(replica, &marks)
}

/// The leader's state of the rolling check of another member.
#[derive(Default)]
struct Peer {
    /// The last index up to which the hashes have been compared.
    compared: Index,
    /// Rounds in which the member is still skipped.
    skip_rounds: u32,
}

/// Runs the rolling check.
pub async fn check_state_hashes(replica: Arc<Replica>, client: MemberClient) {
    let mut peers: HashMap<MemberId, Peer> = HashMap::new();
    let (mut undecided, mut report_at) = (0, Instant::now());
    let raises_alarm =
        periodic_interval(&replica).is_some() || replica.config.feature_gates.enabled(Gate::CompactHashCheck);
    loop {
        tokio::time::sleep(ROLLING_INTERVAL).await;
        if !replica.status.raft().leads {
            peers.clear();
            continue;
        }
        let marks = peer_marks(&replica, &client, &mut peers).await;
        let Some(window) = first_difference(&replica, &marks) else {
            undecided = 0;
            record_compared(&replica, &mut peers, &marks);
            continue;
        };
        if !raises_alarm {
            if report_at <= Instant::now() {
                report_at = Instant::now() + REPORT_INTERVAL;
                log_difference(window);
                replica.comparisons.make_due();
            }
            record_compared(&replica, &mut peers, &marks);
            continue;
        }
        let members = replica.status.replicated().members.len();
        let sums = window_sums(&replica, &client, window).await;
        let verdict = match compare_members(&sums, members) {
            // The member that differs no longer has the marks of this window.
            Verdict::Equal => Verdict::Undecided,
            verdict => verdict,
        };
        // Members that lag may still complete a quorum.
        if is_undecided(&verdict, sums.len(), members, undecided) {
            undecided += 1;
            continue;
        }
        log_difference(window);
        raise_alarm(&replica, "the state hashes of members differ", verdict).await;
        undecided = 0;
        // If the proposal has failed, the next round finds the difference again.
        if replica.alarms().iter().any(|it| it.alarm() == AlarmType::Corrupt) {
            record_compared(&replica, &mut peers, &marks);
        }
    }
}

fn log_difference(Window { after, upto }: Window) {
    tracing::error!(after, upto, "members applied these entries differently");
}

type Marks = Vec<(MemberId, Vec<PartialSum>)>;

async fn peer_marks(replica: &Replica, client: &MemberClient, peers: &mut HashMap<MemberId, Peer>) -> Marks {
    let members = replica.other_members();
    peers.retain(|id, _| members.iter().any(|member| member.id == *id));
    let mut due = Vec::new();
    for member in &members {
        let peer = peers.entry(member.id).or_default();
        match peer.skip_rounds {
            0 => due.push((member, peer.compared)),
            _ => peer.skip_rounds -= 1,
        }
    }
    let requests = due
        .into_iter()
        .map(async |(member, from)| (member.id, fetch_marks(client, member, from).await));
    let mut marks = Vec::new();
    for (id, response) in join_all(requests).await {
        match response {
            Ok(theirs) => marks.push((id, theirs)),
            Err(Unanswered::NoSuchPath) => peers.entry(id).or_default().skip_rounds = SKIPPED_ROUNDS,
            Err(Unanswered::Failed | Unanswered::Unreachable) => {}
        }
    }
    marks
}

async fn fetch_marks(
    client: &MemberClient,
    member: &Member,
    from: Index,
) -> Result<Vec<PartialSum>, Unanswered> {
    client
        .get_json(member, STATE_HASH_PATH, from.to_string().into())
        .await
}

fn first_difference(replica: &Replica, marks: &Marks) -> Option<Window> {
    let state_hashes = replica.state_hashes.lock();
    let windows = marks
        .iter()
        .filter_map(|(_, theirs)| state_hashes.compare(theirs)?.1);
    windows.min_by_key(|window| window.upto)
}

/// The hashes of the entries in a window, from all members that still have the marks at both ends. The marks
/// are requested again, because the responses in `peer_marks` may contain marks at different indexes.
async fn window_sums(replica: &Replica, client: &MemberClient, window: Window) -> Vec<(MemberId, u64)> {
    let members = replica.other_members();
    let requests = members.iter().map(async |member| {
        let at = async |index| {
            let marks = fetch_marks(client, member, index).await.ok()?;
            marks.into_iter().find(|mark| mark.index == index)
        };
        let sum = sum_between(at(window.after).await, at(window.upto).await)?;
        Some((member.id, sum))
    });
    let theirs = join_all(requests).await;
    let own = {
        let state_hashes = replica.state_hashes.lock();
        sum_between(state_hashes.mark(window.after), state_hashes.mark(window.upto))
    };
    let own = own.map(|sum| (replica.id, sum));
    own.into_iter().chain(theirs.into_iter().flatten()).collect()
}

fn sum_between(after: Option<PartialSum>, upto: Option<PartialSum>) -> Option<u64> {
    Some(upto?.sum.wrapping_sub(after?.sum))
}

fn record_compared(replica: &Replica, peers: &mut HashMap<MemberId, Peer>, marks: &Marks) {
    let state_hashes = replica.state_hashes.lock();
    for (id, theirs) in marks {
        if let Some((last, _)) = state_hashes.compare(theirs) {
            peers.entry(*id).or_default().compared = last;
        }
    }
}

/// Logs the cure for an alarm CORRUPT that was raised before this process started.
pub fn warn_about_alarm(replica: &Replica) {
    for alarm in replica
        .alarms()
        .iter()
        .filter(|it| it.alarm() == AlarmType::Corrupt)
    {
        tracing::error!(
            "corrupt-member-id" = %MemberId(alarm.member_id),
            cure = "replace that member if the cluster still has it, then run `etcdctl alarm disarm`",
            "alarm CORRUPT is still active"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_kv_has_the_json_format_of_go_members() {
        let response = HashResponse {
            header: HashHeader { revision: 9 },
            hash: 123,
            compact_revision: -1,
            hash_revision: 9,
        };
        let text = r#"{"header":{"revision":9},"hash":123,"compact_revision":-1,"hash_revision":9}"#;
        assert_eq!(serde_json::to_string(&response).unwrap(), text);
        let older: HashResponse =
            serde_json::from_str(r#"{"header":{"revision":9},"compact_revision":-1}"#).unwrap();
        assert_eq!((older.hash, older.hash_revision), (0, 0));
        assert_eq!(
            serde_json::to_string(&HashRequest { revision: 7 }).unwrap(),
            r#"{"revision":7}"#
        );
    }

    #[test]
    fn corruption_check_repeats_undecided_rounds_up_to_a_limit() {
        assert!(is_undecided(&Verdict::Undecided, 2, 3, 0));
        assert!(!is_undecided(&Verdict::Undecided, 2, 3, UNDECIDED_ROUNDS_MAX));
        assert!(
            !is_undecided(&Verdict::Undecided, 2, 2, 0),
            "nobody else can decide"
        );
        assert!(!is_undecided(&Verdict::Wrong(vec![MemberId(3)]), 2, 3, 0));
        assert!(!is_undecided(&Verdict::Equal, 1, 3, 0));
    }

    #[test]
    fn corruption_check_compares_only_hashes_of_the_same_history() {
        let own = HashKv {
            hash: 1,
            revision: 9,
            compact_revision: 5,
            alternative: Some(7),
            without_bump_row: 8,
        };
        let response = |hash, compact_revision| {
            Some(HashResponse {
                hash,
                compact_revision,
                ..Default::default()
            })
        };
        let peers = [
            (MemberId(2), response(2, 5)),
            (MemberId(3), response(3, 4)),
            (MemberId(4), None),
            (MemberId(5), response(7, 5)),
            (MemberId(6), response(8, 5)),
        ];
        assert_eq!(
            comparable_hashes((MemberId(1), own), &peers),
            [
                (MemberId(1), 1),
                (MemberId(2), 2),
                (MemberId(5), 1),
                (MemberId(6), 1)
            ]
        );
    }
}
