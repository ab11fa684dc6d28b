//! Ends a stream when the member has lost the leader, if the client requires a leader (`hasleader`). The
//! client can then switch to another member instead of waiting for events that will not arrive here.
//!
//! Source: etcd's `server/etcdserver/api/v3rpc/interceptor.go`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use call_middleware::access::{CallHead, requires_leader};
use call_middleware::status;
use replica::Replica;
use tokio_stream::Stream;
use tonic::Status;
use types::ErrorKind;

/// The number of election timeouts without a leader after which the leader counts as lost. This allows for an
/// election that fails and is repeated.
const LOST_AFTER_ELECTIONS: u32 = 3;

/// Resolves when the leader is lost.
type Lost = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A stream of responses that ends with an error when the leader is lost.
pub(crate) struct RequireLeader<S> {
    responses: S,
    /// `None` if the client does not require a leader, or after the error was returned.
    lost: Option<Lost>,
}

impl<S> RequireLeader<S> {
    pub(crate) fn new(replica: &Arc<Replica>, head: &CallHead, responses: S) -> Self {
        let lost = requires_leader(head).then(|| -> Lost {
            let replica = replica.clone();
            Box::pin(async move {
                replica.status.wait_leaderless(LOST_AFTER_ELECTIONS * replica.election_timeout()).await
            })
        });
        RequireLeader { responses, lost }
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for RequireLeader<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let ready @ Poll::Ready(_) = Pin::new(&mut self.responses).poll_next(context) {
            return ready;
        }
        let lost = self.lost.as_mut();
        if lost.is_some_and(|lost| lost.as_mut().poll(context).is_ready()) {
            self.lost = None;
            return Poll::Ready(Some(Err(status(ErrorKind::NoLeader))));
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio_stream::StreamExt;

    use super::*;

    #[tokio::test]
    async fn require_leader_sends_pending_responses_before_the_error() {
        let (lose, lost) = oneshot::channel::<()>();
        let responses = tokio_stream::iter([Ok(1), Ok(2)]).chain(tokio_stream::pending());
        let mut stream = RequireLeader {
            responses: Box::pin(responses),
            lost: Some(Box::pin(async move {
                let _ = lost.await;
            })),
        };
        lose.send(()).unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), 1);
        assert_eq!(stream.next().await.unwrap().unwrap(), 2);
        let error = stream.next().await.unwrap().unwrap_err();
        assert_eq!(error.message(), "etcdserver: no leader");
        assert_eq!(error.code(), tonic::Code::Unavailable);
    }

    #[tokio::test]
    async fn require_leader_does_not_affect_other_streams() {
        let mut stream = RequireLeader { responses: Box::pin(tokio_stream::iter([Ok(1)])), lost: None };
        assert_eq!(stream.next().await.unwrap().unwrap(), 1);
        assert!(stream.next().await.is_none());
    }
}
