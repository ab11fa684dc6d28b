//! `v3lockpb.Lock`: locks that are released at the latest when their lease ends.

use std::sync::Arc;

use grpc::Reply;
use grpc::v3lockpb::lock_server;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response};

use crate::lock_steps::{AcquireOptions, InternalClient, LockSteps, acquire};

pub(crate) struct Lock(pub Arc<LockSteps>);

#[tonic::async_trait]
impl lock_server::Lock for Lock {
    async fn lock(&self, request: Request<LockRequest>) -> Reply<LockResponse> {
        let (client, LockRequest { name, lease }) = InternalClient::admit_write(&self.0, request)?;
        let options = AcquireOptions {
            name,
            lease,
            value: Default::default(),
            lost_error: "mutex: session is expired",
        };
        let locked =
            acquire(client, options, |grant, _| LockResponse { header: Some(grant.header), key: grant.key });
        locked.await.map(Response::new)
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        let (client, request) = InternalClient::admit_write(&self.0, request)?;
        let deleted = client.delete(request.key).await?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}
