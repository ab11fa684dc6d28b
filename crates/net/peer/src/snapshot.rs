//! Transfers of databases: a MsgSnap, followed by the database.
//!
//! A transfer and its response have no timeout. A follower with a slow disk may sync for minutes after the
//! last byte, and a sender that gave up would only have to send everything again. A transfer ends when its
//! connection breaks, which the kernel detects by TCP keepalive.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use disk::Disk;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use proto::raftpb::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::codec::put_block;
use crate::peer::Peer;
use crate::{Incoming, PeerMetrics, STREAM_TIMEOUT, SnapshotOutcome};

/// The size limit for a response body, which is only one line of text.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// While a database is being received, its file is synced after every `SYNC_BYTES`, so that the final sync is
/// short.
const SYNC_BYTES: u64 = 64 << 20;
/// The maximum number of received pieces of a database that wait to be written to disk.
const PORTIONS: usize = 16;

/// The body of a request that sends a database.
struct Database {
    /// The encoded MsgSnap that precedes the database. `None` once it has been sent.
    envelope: Option<Bytes>,
    body: mpsc::Receiver<Bytes>,
    /// Bytes of the database that have not been sent.
    left: u64,
}

impl Body for Database {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if let Some(envelope) = self.envelope.take() {
            return Poll::Ready(Some(Ok(Frame::data(envelope))));
        }
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let portion = ready!(self.body.poll_recv(context));
        let left = portion.as_ref().and_then(|portion| self.left.checked_sub(portion.len() as u64));
        Poll::Ready(Some(match (portion, left) {
            (Some(portion), Some(left)) => {
                self.left = left;
                Ok(Frame::data(portion))
            }
            (Some(_), None) => Err(io::Error::other("the database is longer than announced")),
            (None, _) => Err(ErrorKind::UnexpectedEof.into()),
        }))
    }

    fn size_hint(&self) -> SizeHint {
        let envelope = self.envelope.as_ref().map_or(0, Bytes::len);
        SizeHint::with_exact(envelope as u64 + self.left)
    }
}

/// Sends a MsgSnap and its database to `peer`, and reports the result through `Incoming::snapshot_sent`.
pub(crate) async fn send(peer: Arc<Peer>, message: Message, len: u64, body: mpsc::Receiver<Bytes>) {
    let index = snapshot_index(&message);
    let began = Instant::now();
    tracing::info!(
        "snapshot-index" = index,
        "remote-peer-id" = %peer.id,
        bytes = len,
        "sending database snapshot"
    );
    let mut tracker = SendTracker::new(&peer);
    let result = post(&peer, &message, len, body).await;
    let took = began.elapsed();
    match &result {
        Ok(()) => {
            tracker.end(SnapshotOutcome::Done(took));
            tracing::info!(
                "snapshot-index" = index,
                "remote-peer-id" = %peer.id,
                bytes = len,
                took = %types::go::duration(took),
                "sent database snapshot"
            );
        }
        Err(reason) => {
            tracker.end(SnapshotOutcome::Failed);
            peer.metrics.send_failed();
            tracing::warn!(
                "snapshot-index" = index,
                "remote-peer-id" = %peer.id,
                bytes = len,
                error = reason.as_str(),
                "failed to send database snapshot"
            );
            peer.shared.incoming.unreachable(peer.id);
        }
    }
    peer.shared.incoming.snapshot_sent(peer.id, result.is_ok());
}

/// Records the sending of a snapshot in the metrics. If it is dropped without a call to `end`, for example
/// because the peer was removed, the transfer counts as failed.
pub(crate) struct SendTracker(Option<Arc<Peer>>);

impl SendTracker {
    pub(crate) fn new(peer: &Arc<Peer>) -> Self {
        peer.metrics.snapshot_send_began();
        SendTracker(Some(Arc::clone(peer)))
    }

    pub(crate) fn end(&mut self, outcome: SnapshotOutcome) {
        if let Some(peer) = self.0.take() {
            peer.metrics.snapshot_send_ended(outcome);
        }
    }
}

impl Drop for SendTracker {
    fn drop(&mut self) {
        self.end(SnapshotOutcome::Failed);
    }
}

async fn post(peer: &Peer, message: &Message, len: u64, body: mpsc::Receiver<Bytes>) -> Result<(), String> {
    let mut envelope = BytesMut::new();
    put_block(message, &mut envelope);
    let sent = envelope.len();
    let database = Database { envelope: Some(envelope.freeze()), body, left: len };
    let url = peer.url().ok_or("the peer has no URL")?;
    let request = peer.request("/raft/snapshot", "application/octet-stream", database.boxed_unsync());
    let exchange = async {
        let response = peer.shared.client.send(&url, request).await?;
        let (head, body) = response.into_parts();
        let body = timeout(STREAM_TIMEOUT, Limited::new(body, RESPONSE_BYTES_MAX).collect())
            .await
            .map_err(|_| "the response was incomplete")?
            .map_err(|error| error.to_string())?
            .to_bytes();
        peer.check_response(&http::Response::from_parts(head, body))
    };
    let result = exchange.await;
    match &result {
        Ok(()) => peer.metrics.sent(usize::try_from(len).unwrap_or(usize::MAX).saturating_add(sent)),
        Err(_) => peer.switch_url(&url),
    }
    result
}

/// The raft index of the snapshot in a MsgSnap; 0 if the message has no snapshot metadata.
pub fn snapshot_index(message: &Message) -> u64 {
    let snapshot = message.snapshot.as_ref();
    let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, |metadata| metadata.index)
}

/// A piece of a received database.
enum Portion {
    Bytes(Bytes),
    /// The database is complete.
    End,
}

/// Saves received databases to disk.
pub(crate) struct Receiver {
    pub disk: Arc<dyn Disk>,
    pub incoming: Arc<dyn Incoming>,
    pub metrics: Arc<dyn PeerMetrics>,
}

/// A counter that makes the names of this process's temporary files unique.
static FILES: AtomicU64 = AtomicU64::new(0);

impl Receiver {
    /// Receives the database that comes with `message`. `first` holds the bytes that have already arrived.
    /// Returns the MsgSnap to deliver, the file's path and its length.
    ///
    /// The file gets its final name only after it is complete, durable and accepted by [`Incoming::inspect`].
    /// A failed transfer leaves no file behind, even if this future is dropped.
    pub(crate) async fn save<B>(
        self,
        message: Message,
        first: Bytes,
        mut body: B,
    ) -> Result<(Message, PathBuf, u64), String>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let (portions, received) = mpsc::channel(PORTIONS);
        // The file is written in a separate task, which cleans up even if the request is aborted.
        let writer = tasks::run_blocking(move || self.write(message, received));
        let mut next = Portion::Bytes(first);
        loop {
            let is_end = matches!(next, Portion::End);
            if portions.send(next).await.is_err() || is_end {
                break;
            }
            next = match body.frame().await {
                Some(Err(_)) => return Err("unexpected EOF".to_owned()),
                None => Portion::End,
                Some(Ok(frame)) => Portion::Bytes(frame.into_data().unwrap_or_default()),
            };
        }
        writer.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn write(
        &self,
        message: Message,
        received: mpsc::Receiver<Portion>,
    ) -> io::Result<(Message, PathBuf, u64)> {
        let began = Instant::now();
        let number = FILES.fetch_add(1, Relaxed);
        let announced = self.incoming.snapshot_path(&message);
        let temporary = disk::with_suffix(&announced, &format!(".{number}.tmp"));
        let written =
            write_file(&*self.disk, &temporary, received, &*self.metrics).and_then(|(file, len)| {
                let message = self.incoming.inspect(message, &temporary).map_err(io::Error::other)?;
                let path = self.incoming.snapshot_path(&message);
                disk::publish(&*self.disk, &*file, &temporary, &path, disk::IfTaken::Replace)?;
                self.metrics.database_saved(began.elapsed());
                Ok((message, path, len))
            });
        if written.is_err() {
            // Ignore errors: the file may not exist yet, and a leftover file is removed at the next start.
            let _ = self.disk.remove(&temporary);
        }
        written.map_err(disk::error_at(&announced))
    }
}

fn write_file(
    disk: &dyn Disk,
    path: &Path,
    mut received: mpsc::Receiver<Portion>,
    metrics: &dyn PeerMetrics,
) -> io::Result<(Arc<dyn disk::File>, u64)> {
    disk::recreate_dir(disk, disk::parent(path))?;
    let file = disk.create(path)?;
    let sync = || {
        let began = Instant::now();
        file.sync_data()?;
        metrics.database_synced(began.elapsed());
        io::Result::Ok(())
    };
    let (mut len, mut synced) = (0, 0);
    loop {
        match received.blocking_recv() {
            None => return Err(ErrorKind::UnexpectedEof.into()),
            Some(Portion::Bytes(bytes)) => {
                file.write_at(&[IoSlice::new(&bytes)], len)?;
                len += bytes.len() as u64;
            }
            Some(Portion::End) => {
                sync()?;
                return Ok((file, len));
            }
        }
        if len - synced >= SYNC_BYTES {
            sync()?;
            synced = len;
        }
    }
}
