//! `etcdserverpb.Maintenance`.

use std::pin::Pin;

use grpc::etcdserverpb::maintenance_server;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    InternalRaftRequest, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use state_machine::{Outcome, check};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{ErrorKind, MemberId};

use super::{blocking, status, unexpected_outcome};
use crate::access;
use crate::audit;
use crate::node::Node;
use cluster::{corruption, versions};
use replica::pending::Done;
use replica::snapshot_stream::{Aborted, send_piece};
use settings::VERSION;

/// Pieces of a backup that may wait for a client that reads slowly.
const SNAPSHOT_QUEUE: usize = 8;
/// etcd's default quota, which `Status` reports if none is configured.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
/// The metadata of a response to `Status` with one of the member's [`notices`]. Crate `client` reads it.
const NOTICE_KEY: &str = "keelson-notice";

pub struct Maintenance(pub Node);

#[tonic::async_trait]
impl maintenance_server::Maintenance for Maintenance {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let node = &self.0;
        let (head, mut alarm) = audit::split(request);
        node.admit(&head)?;
        let identity = match alarm.action == AlarmAction::Get as i32 {
            true => node.require_user(&head).await,
            false => node.require_root(&head).await,
        }
        .map_err(status)?;
        if AlarmAction::try_from(alarm.action).is_err() {
            return Ok(Response::new(AlarmResponse {
                header: Some(node.header(0)),
                alarms: Vec::new(),
            }));
        }
        check::alarm(&alarm).map_err(status)?;
        if alarm.action == AlarmAction::Get as i32 {
            // Listing ignores the ID, and one ID would make all members compare their contents.
            alarm.member_id = 0;
        }
        match node
            .propose_witnessed(
                identity,
                InternalRaftRequest {
                    alarm: Some(alarm),
                    ..Default::default()
                },
                audit::witness(&head),
            )
            .await
        {
            Ok(Done {
                outcome: Outcome::Alarm(alarms),
                revision,
                ..
            }) => Ok(Response::new(AlarmResponse {
                header: Some(node.header(revision)),
                alarms,
            })),
            Ok(other) => Err(unexpected_outcome(other)),
            Err(error) => Err(status(error)),
        }
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let (head, _) = access::split(request);
        let node = &self.0;
        node.admit_on_learner(&head)?;
        node.require_user(&head).await.map_err(status)?;
        let (raft, replicated) = (node.status.raft(), node.status.replicated());
        let downgrade = replicated.versions.downgrade();
        // k3s and other operators take a member with any entry here for unhealthy.
        let mut errors = Vec::new();
        if raft.leader.is_none() {
            errors.push(ErrorKind::NoLeader.text().to_owned());
        }
        if raft.contradicted {
            errors.push(ErrorKind::LogsContradict.text().to_owned());
        }
        errors.extend(
            node.status
                .stall()
                .map(|stall| ErrorKind::from(stall).to_string()),
        );
        errors.extend(cluster::meetings::notice(node).filter(|_| !can_serve(node)));
        errors.extend(cluster::damage::notice(node));
        errors.extend(node.comparisons.difference());
        errors.extend(replicated.alarms.iter().map(alarm_text));
        let mut response = Response::new(StatusResponse {
            header: Some(node.header(0)),
            version: VERSION.to_owned(),
            db_size: node.store.size() as i64,
            leader: raft.leader.map_or(0, |id| id.0),
            raft_index: raft.committed,
            raft_term: raft.term,
            raft_applied_index: node.status.applied(),
            errors,
            db_size_in_use: node.store.size_in_use() as i64,
            is_learner: raft.learner,
            storage_version: node.storage_version().unwrap_or_default(),
            db_size_quota: node
                .config
                .quota_bytes
                .map_or(DEFAULT_QUOTA_BYTES, |quota| quota as i64),
            downgrade_info: Some(DowngradeInfo {
                enabled: downgrade.enabled,
                target_version: downgrade.target_version.clone(),
            }),
        });
        for notice in notices(node).filter_map(|notice| notice.parse().ok()) {
            response.metadata_mut().append(NOTICE_KEY, notice);
        }
        Ok(response)
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let (head, _) = access::split(request);
        let node = self.0.clone();
        node.admit_on_learner(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let turn = node.defragmentation_lock.clone().lock_owned().await;
        // This continues even if the client disconnects.
        let outcome = blocking(move || {
            let injected =
                failpoint::error("defragOpenFileError").or_else(|| failpoint::error("defragdbFail"));
            let outcome = match injected {
                Some(error) => Err(error),
                None => defragment(&node).map_err(|error| error.to_string()),
            };
            drop(turn);
            outcome
        })
        .await?;
        outcome.map_err(Status::unknown)?;
        Ok(Response::new(DefragmentResponse::default()))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let (head, _) = access::split(request);
        let node = self.0.clone();
        node.admit(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let (header, began) = (Some(node.header(0)), std::time::Instant::now());
        let hash = blocking({
            let node = node.clone();
            move || {
                let finished = node.compactions.finished();
                node.paced_snapshot()
                    .map_err(|error| error.to_string())
                    .and_then(|snapshot| {
                        snapshot_db::hash(&snapshot, finished).map_err(|error| error.to_string())
                    })
            }
        })
        .await?;
        node.metrics
            .mvcc_hash_duration_seconds
            .observe_duration(began.elapsed());
        Ok(Response::new(HashResponse {
            header,
            hash: hash.map_err(Status::unknown)?,
        }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        let (head, request) = access::split(request);
        let node = self.0.clone();
        node.admit(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let revision = request.revision;
        let hashed = corruption::own_hash(&node, revision).await;
        let hashed = hashed.map_err(|error| node.range_failed(error))?;
        Ok(Response::new(HashKvResponse {
            header: Some(node.header(0)),
            hash: hashed.hash,
            compact_revision: hashed.compact_revision,
            hash_revision: hashed.revision,
        }))
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (head, _) = access::split(request);
        let node = self.0.clone();
        node.admit_on_learner(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let version = node.storage_version().unwrap_or_default();
        let (pieces, stream) = mpsc::channel(SNAPSHOT_QUEUE);
        drop(tasks::run_blocking(move || {
            let started = std::time::Instant::now();
            if let Err(status) = send_backup(&node, &version, &pieces) {
                tracing::error!(
                    error = status.message(),
                    "failed to send a database snapshot to the client"
                );
                let _ = pieces.blocking_send(Err(status));
            }
            node.metrics
                .disk_backend_snapshot_duration_seconds
                .observe(started.elapsed().as_secs_f64());
        }));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let (head, request) = audit::split(request);
        let node = &self.0;
        node.admit(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let target = MemberId(request.target_id);
        node.transfer_leader(target).await.map_err(status)?;
        Ok(Response::new(MoveLeaderResponse::default()))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let (head, request) = audit::split(request);
        let node = &self.0;
        node.admit(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let DowngradeRequest { action, version } = request;
        let version = versions::downgrade(node, action, &version)
            .await
            .map_err(status)?;
        Ok(Response::new(DowngradeResponse {
            header: Some(node.header(0)),
            version,
        }))
    }
}

/// Notices for operators that are not errors of this member. The texts are ASCII.
fn notices(node: &Node) -> impl Iterator<Item = String> {
    let progress = node.received.progress(node.mvcc.current());
    let own = progress.map(|progress| format!("receiving missing changes: {progress}"));
    let meeting = cluster::meetings::notice(node).filter(|_| can_serve(node));
    own.into_iter().chain(node.transfers.describe()).chain(meeting)
}

fn can_serve(node: &Node) -> bool {
    node.leader().is_some() && !node.status.is_halted()
}

/// Blocks until the backup is sent, or the client is gone.
fn send_backup(
    node: &Node,
    version: &str,
    pieces: &mpsc::Sender<Result<SnapshotResponse, Status>>,
) -> Result<(), Status> {
    let finished = node.compactions.finished();
    let snapshot = node
        .paced_snapshot()
        .map_err(|error| Status::unknown(error.to_string()))?;
    let mut sent = Ok(());
    let send = |remaining_bytes, blob| {
        let piece = SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: version.to_owned(),
        };
        sent = send_piece(&node.store, pieces, Ok(piece));
        sent.is_ok()
    };
    let history = node.lineages.identity().lineage().map(|history| history.id);
    snapshot_db::backup(snapshot, finished, history, send)
        .map_err(|error| Status::unknown(error.to_string()))?;
    match sent {
        Ok(()) | Err(Aborted::ReceiverGone) => Ok(()),
        Err(error @ Aborted::DiskFull) => Err(Status::resource_exhausted(error.to_string())),
    }
}

/// Rewrites the store, and reports the progress in metrics and to `keelson.v1.Progress`.
fn defragment(node: &Node) -> Result<(), store::RewriteError> {
    let (started, job) = (std::time::Instant::now(), &node.defragmentation);
    node.metrics.disk_defrag_inflight.set(1);
    failpoint::hit("defragBeforeCopy");
    let outcome = node.store.rewrite_all(|done, total| job.report(done, total));
    failpoint::hit("defragBeforeRename");
    node.metrics.disk_defrag_inflight.set(0);
    job.finish();
    node.metrics
        .disk_backend_defrag_duration_seconds
        .observe_duration(started.elapsed());
    outcome.inspect_err(|error| tracing::error!(error = %error, "failed to rewrite the store"))
}

/// An alarm in Go's text format for protobuf messages.
fn alarm_text(alarm: &proto::etcdserverpb::AlarmMember) -> String {
    let name = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name());
    format!("memberID:{} alarm:{name} ", alarm.member_id)
}
