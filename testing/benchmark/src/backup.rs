//! Reads a backup of a server and drops it, so that only the server's disk matters.

use std::time::Instant;

use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::SnapshotRequest;

use crate::Failure;
use crate::load::Clients;

pub(crate) async fn run(clients: &Clients) -> Result<(), Failure> {
    let mut maintenance = MaintenanceClient::new(clients.channel(0)).max_decoding_message_size(usize::MAX);
    let began = Instant::now();
    let mut pieces = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(piece) = pieces.message().await? {
        bytes += piece.blob.len() as u64;
    }
    println!("{:<24}{bytes}", "bytes");
    println!("{:<24}{:.3} s", "elapsed", began.elapsed().as_secs_f64());
    Ok(())
}
