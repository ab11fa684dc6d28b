//! `keelson.v1.Repair`: an operator's decisions about the data of this member. etcd has no such service.

use cluster::{meetings, refetch};
use grpc::keelson::v1::repair_server;
use proto::keelson::v1::{KeepRequest, KeepResponse, RefetchRequest, RefetchResponse};
use tonic::{Request, Response, Status};
use types::MemberId;

use super::status;
use crate::audit;
use crate::node::Node;

pub struct Repair(pub Node);

#[tonic::async_trait]
impl repair_server::Repair for Repair {
    async fn refetch(&self, request: Request<RefetchRequest>) -> Result<Response<RefetchResponse>, Status> {
        let node = &self.0;
        let (head, request) = audit::split(request);
        node.admit_on_learner(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let order = refetch::order(node, MemberId(request.donor)).await;
        let order = order.map_err(|reason| Status::failed_precondition(format!("keelson: {reason}")))?;
        node.refetch_order.give(order);
        Ok(Response::new(RefetchResponse {}))
    }

    async fn keep(&self, request: Request<KeepRequest>) -> Result<Response<KeepResponse>, Status> {
        let node = self.0.clone();
        let (head, _) = crate::access::split(request);
        node.admit_on_learner(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let kept = tasks::run_blocking(move || meetings::keep(&node)).await;
        let kept = kept.map_err(|_| status(types::ErrorKind::Stopped))?;
        let dismissed =
            kept.map_err(|error| Status::unknown(format!("keelson: cannot store the decision: {error}")))?;
        let dismissed = dismissed.iter().map(|id| id.0).collect();
        Ok(Response::new(KeepResponse { dismissed }))
    }
}
