//! Sends a lagging member the changes that it lacks, instead of a whole database.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mvcc::ReadError;
use peer::{ChangesError, ChangesSender, Transport};
use proto::raftpb::Message;
use snapshot_db::v2store;
use state_transfer::{TransferSource, decode_position};
use store::Store;
use tokio::time::{Instant, timeout_at};
use tracing::info;
use types::{MemberId, Revision};

use crate::compactions::Compactions;
use crate::lineages::Lineages;
use crate::outgoing_transfers::{Content, OutgoingTransfers};

/// The transfer takes a new snapshot of the store after this time, because an open snapshot keeps rewritten
/// segments on the disk.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(10);

/// The components needed to send this member's state to a peer.
#[derive(Clone)]
pub(crate) struct ChangeSources {
    pub store: Arc<Store>,
    pub compactions: Arc<Compactions>,
    pub transfers: OutgoingTransfers,
    pub lineages: Arc<Lineages>,
    pub part_bytes_max: u64,
}

/// Sends changes until the recipient has the whole state. Then sends `message`, a `MsgSnap`, updated to match
/// that state.
pub(crate) async fn send(
    sources: &ChangeSources,
    transport: &Transport,
    message: &Message,
) -> Result<(), ChangesError> {
    let ChangeSources { store, compactions, transfers, lineages, part_bytes_max } = sources;
    let to = MemberId(message.to);
    let sender = transport.changes_sender(to).ok_or_else(|| failed("the member is unknown"))?;
    let mut position = exchange(&sender, Bytes::new()).await?;
    info!("remote-peer-id" = %to, "from-revision" = position.main, "sending changes instead of a database");
    let compares = position.main > Revision::FIRST + 1 && lineages.needs_comparison(to);
    let (transfer, mut bytes) = (transfers.begin(to, Content::Changes), 0);
    loop {
        let finished = compactions.finished();
        let snapshot = blocking(store, Store::snapshot).await?;
        let source =
            TransferSource::new(snapshot).within_budget(*part_bytes_max).with_finished_compaction(finished);
        let expires = Instant::now() + SNAPSHOT_AGE_MAX;
        let mut reading = Some(start_reading(source, position));
        while let Some(read) = reading.take().filter(|_| Instant::now() < expires) {
            let PartRead { source, from, part } = read.await.map_err(failed)?.map_err(failed)?;
            if from != position {
                // The part that was read ahead starts at the wrong position, because the recipient has
                // received some changes from elsewhere.
                reading = Some(start_reading(source, position));
                continue;
            }
            let part_len = part.as_ref().map_or(0, Bytes::len) as u64;
            transfer.report(bytes, bytes + part_len + source.bytes_left());
            let Some(part) = part else {
                let compacted = source.snapshot().commit().compact_revision;
                if finished < compacted {
                    drop(source);
                    // The transfer must not end during a compaction, because the final list of live changes
                    // would include some that the member may have dropped already.
                    compactions.wait(compacted).await;
                    break;
                }
                let mut message = message.clone();
                let end = blocking(store, move |_| {
                    let snapshot = v2store::raft_snapshot(source.snapshot());
                    message.snapshot = Some(snapshot.map_err(|error| error.to_string())?);
                    if compares {
                        source.end_with_contents(message).map_err(|error| error.to_string())
                    } else {
                        Ok(source.end(message))
                    }
                });
                exchange(&sender, end.await?).await?;
                sender.finish();
                info!("remote-peer-id" = %to, bytes, "sent changes instead of a database");
                // Also write etcd's log line, because tools wait for it.
                info!("remote-peer-id" = %to, bytes, "sent database snapshot");
                return Ok(());
            };
            let after = source.position();
            let ahead = start_reading(source, after);
            let mut sending = pin!(exchange(&sender, part));
            let next = match timeout_at(expires, &mut sending).await {
                Ok(next) => {
                    reading = Some(ahead);
                    next?
                }
                Err(_) => {
                    drop(ahead);
                    sending.await?
                }
            };
            if next <= position {
                return Err(failed("the member does not accept the changes"));
            }
            position = next;
            bytes += part_len;
        }
    }
}

/// A part that was read from a snapshot of the store.
struct PartRead {
    source: TransferSource,
    from: Revision,
    /// `None` if the snapshot has no changes at or after `from`.
    part: Option<Bytes>,
}

/// Reads the next part on another thread, while the previous one is sent.
fn start_reading(
    mut source: TransferSource,
    from: Revision,
) -> impl Future<Output = Result<Result<PartRead, ReadError>, tasks::Stopped>> {
    tasks::run_blocking(move || {
        let part = source.part(from)?;
        Ok(PartRead { source, from, part })
    })
}

async fn exchange(sender: &ChangesSender, request: Bytes) -> Result<Revision, ChangesError> {
    let response = sender.send(request).await?;
    // A response that can't be decoded may have a newer format, so the sender falls back to a whole database.
    decode_position(response).map_err(|error| ChangesError::NeedsDatabase(error.to_string()))
}

async fn blocking<T: Send + 'static, E: Display + Send + 'static>(
    store: &Arc<Store>,
    work: impl FnOnce(&Store) -> Result<T, E> + Send + 'static,
) -> Result<T, ChangesError> {
    let store = Arc::clone(store);
    tasks::run_blocking(move || work(&store)).await.map_err(failed)?.map_err(failed)
}

fn failed(error: impl Display) -> ChangesError {
    ChangesError::Failed(error.to_string())
}
