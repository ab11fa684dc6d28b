//! `keelson.v1.Times` and `keelson.v1.Archive`. etcd has neither.

use std::pin::Pin;
use std::time::Duration;

use archive::Error;
use futures_util::{StreamExt, stream};
use grpc::keelson::v1::{archive_server, times_server};
use proto::keelson::v1::{
    ArchiveCheck, ArchiveCheckRequest, ArchiveReadRequest, ArchiveReadResponse, ArchiveStatusRequest,
    ArchiveStatusResponse, Mark, TimesRequest, TimesResponse,
};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{ErrorKind, KeyRange};

use super::{blocking, status};
use crate::access;
use crate::archiver::{Archiver, contained};
use crate::node::Node;

/// Messages that may wait for a client that reads slowly.
const READ_QUEUE: usize = 4;
/// A client that takes no message for this time loses its turn.
const READ_STALL_MAX: Duration = Duration::from_secs(30);

pub struct Past(pub Node);

#[tonic::async_trait]
impl times_server::Times for Past {
    async fn get(&self, request: Request<TimesRequest>) -> Result<Response<TimesResponse>, Status> {
        let (node, (head, _)) = (&self.0, access::split(request));
        node.admit_on_learner(&head)?;
        node.require_user(&head).await.map_err(status)?;
        let timeline = node.times.timeline.lock();
        let marks = timeline.marks().map(|mark| Mark {
            secs: mark.secs,
            revision: mark.revision,
        });
        Ok(Response::new(TimesResponse {
            marks: marks.collect(),
        }))
    }
}

#[tonic::async_trait]
impl archive_server::Archive for Past {
    type ReadStream = Pin<Box<dyn Stream<Item = Result<ArchiveReadResponse, Status>> + Send>>;

    async fn status(
        &self,
        request: Request<ArchiveStatusRequest>,
    ) -> Result<Response<ArchiveStatusResponse>, Status> {
        let (node, (head, _), runtime) = (self.0.clone(), access::split(request), Handle::current());
        node.require_root(&head).await.map_err(status)?;
        blocking(move || Ok(Response::new(archiver(&node)?.status(&node, &runtime)))).await?
    }

    async fn check(&self, request: Request<ArchiveCheckRequest>) -> Result<Response<ArchiveCheck>, Status> {
        let (node, (head, _), runtime) = (self.0.clone(), access::split(request), Handle::current());
        node.require_root(&head).await.map_err(status)?;
        let turn = archiver(&node)?.reading.clone().lock_owned().await;
        let check = move || {
            let _turn = turn;
            archiver(&node)?
                .check(&node, &runtime)
                .map(Response::new)
                .map_err(|error| refusal(&error, true))
        };
        blocking(check).await?
    }

    async fn read(&self, request: Request<ArchiveReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let (node, (head, request)) = (self.0.clone(), access::split(request));
        node.admit_on_learner(&head)?;
        if request.key.is_empty() {
            return Err(status(ErrorKind::EmptyKey));
        }
        // A member that is cut off may not know that a permission was revoked.
        node.read_barrier().await.map_err(status)?;
        let identity = node.identify(&head).await.map_err(status)?;
        let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        node.may_read(&identity, &range).map_err(status)?;
        let is_root = node.status.auth().require_root(&identity).is_ok();
        let member = node.clone();
        let find_history = move || {
            archiver(&member)?
                .history()
                .map_err(|error| refusal(&error, is_root))
        };
        let history = blocking(find_history).await??;
        let turn = archiver(&node)?.reading.clone().lock_owned().await;
        let (sender, receiver) = mpsc::channel(READ_QUEUE);
        let runtime = Handle::current();
        let reader = tasks::run_blocking(move || {
            let _turn = turn;
            let send = |message| runtime.block_on(sender.send_timeout(Ok(message), READ_STALL_MAX));
            contained(|| history.send_changes(&request, &mut |message| send(message).is_ok()))
        });
        let failure = stream::once(reader).flat_map(move |result| {
            let error = result.unwrap_or(Err(Error::Interrupted)).err();
            stream::iter(error.map(|error| Err(refusal(&error, is_root))))
        });
        let still_permitted = move |message| {
            let current = node.status.auth().identity(&identity.user);
            node.may_read(&current, &range).map_err(status).and(message)
        };
        Ok(Response::new(Box::pin(
            ReceiverStream::new(receiver).chain(failure).map(still_permitted),
        )))
    }
}

fn archiver(node: &Node) -> Result<&Archiver, Status> {
    let none =
        || Status::failed_precondition("keelson: this member has no archive; start it with --archive-url");
    node.archiver.as_ref().ok_or_else(none)
}

/// Addresses and paths are only for root.
fn refusal(error: &Error, is_root: bool) -> Status {
    match error {
        Error::Outside { .. } | Error::Elsewhere { .. } | Error::RepeatedTime { .. } | Error::NoBase => {
            Status::out_of_range(error.to_string())
        }
        _ if is_root => Status::aborted(error.to_string()),
        _ => Status::aborted("this member cannot read its archive; `etcdctl archive status` shows root why"),
    }
}
