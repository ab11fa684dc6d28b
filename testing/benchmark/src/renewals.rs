//! Renews many leases on one stream, without waiting for the response about one before renewing the next.

use grpc::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Failure;
use crate::load::{Clients, Load};

type Reply = oneshot::Sender<LeaseKeepAliveResponse>;

pub(crate) async fn run(load: &Load, clients: &Clients, total: u64) -> Result<(), Failure> {
    let mut client = LeaseClient::new(clients.channel(0));
    let mut leases = Vec::new();
    for _ in 0..clients.callers() {
        let granted = client.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await?;
        leases.push(granted.into_inner().id);
    }
    // Each caller has one renewal in progress, so these channels are never full.
    let (renewals, requests) = mpsc::channel::<(i64, Reply)>(leases.len());
    let (sent, mut replies) = mpsc::channel(leases.len());
    let requests = ReceiverStream::new(requests).map(move |(id, reply)| {
        let _ = sent.try_send(reply);
        LeaseKeepAliveRequest { id }
    });
    // If this task ends, it drops the replies, and the callers fail.
    tokio::spawn(async move {
        let mut responses = client.lease_keep_alive(requests).await.ok()?.into_inner();
        while let Some(response) = responses.message().await.ok()? {
            replies.recv().await?.send(response).ok()?;
        }
        Some(())
    });
    let caller = |number: usize| {
        let (id, renewals) = (leases[number], renewals.clone());
        move |_| renew(renewals.clone(), id)
    };
    load.run(clients, total, 0, caller).await?.print("keepalive", &load.servers);
    Ok(())
}

async fn renew(renewals: mpsc::Sender<(i64, Reply)>, id: i64) -> Result<(), Status> {
    let (reply, response) = oneshot::channel();
    let _ = renewals.send((id, reply)).await;
    match response.await {
        Ok(response) if response.id == id && response.ttl > 0 => Ok(()),
        Ok(response) => Err(Status::internal(format!("the response about lease {id} is {response:?}"))),
        Err(_) => Err(Status::unavailable("the keep-alive stream ended")),
    }
}
