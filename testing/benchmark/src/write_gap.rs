//! Measures how long the cluster accepts no writes after the leader has stopped.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::PutRequest;
use tokio::time::timeout;

use crate::Failure;
use crate::connect::{TlsFiles, leader};
use crate::process::ServerProcess;

/// Writes before the leader is stopped.
const WRITES_BEFORE: u64 = 500;

/// Writes after the leader was stopped.
const WRITES_AFTER: u64 = 500;

/// Timeout for one attempt to write. A member that knows no leader lets a write wait, and a write that was on
/// its way to the old leader gets no response. The result can be too high by this much.
const WRITE_TIMEOUT: Duration = Duration::from_millis(20);

/// Timeout for the whole measurement.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Stops the leader's process with a signal (`KILL` or `TERM`) while one client per member writes. Prints the
/// longest time between two acknowledged writes of any client, and the index of the leader's endpoint.
///
/// Each member has its own client, so that the result does not depend on how fast a client finds another
/// member.
pub(crate) async fn run(tls: &TlsFiles, endpoints: &[String], signal: &str) -> Result<(), Failure> {
    let members = tls.open_all(endpoints).await?;
    let leader = leader(&members).await?;
    let process =
        ServerProcess::find(None, &endpoints[leader]).ok_or("the leader is not running on this machine")?;
    let start = Instant::now();
    let (written, last, longest) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let write_until = |count: u64| {
        let (written, last, longest) = (&written, &last, &longest);
        let writers = members.iter().cloned().map(move |member| async move {
            let mut kv = KvClient::new(member);
            while written.load(Ordering::Relaxed) < count && start.elapsed() < TIMEOUT {
                let put = PutRequest { key: "gap".into(), ..PutRequest::default() };
                if let Ok(Ok(_)) = timeout(WRITE_TIMEOUT, kv.put(put)).await {
                    written.fetch_add(1, Ordering::Relaxed);
                    let now = start.elapsed().as_micros() as u64;
                    let before = last.swap(now, Ordering::Relaxed);
                    longest.fetch_max(now - before, Ordering::Relaxed);
                } else {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        });
        futures_util::future::join_all(writers)
    };
    write_until(WRITES_BEFORE).await;
    longest.store(0, Ordering::Relaxed);
    let written_before = written.load(Ordering::Relaxed);
    let signalled = std::process::Command::new("kill")
        .args([&format!("-{signal}"), &process.pid().to_string()])
        .status()?;
    if !signalled.success() {
        return Err("cannot send the signal to the leader".into());
    }
    write_until(written_before + WRITES_AFTER).await;
    if written.load(Ordering::Relaxed) < written_before + WRITES_AFTER {
        return Err("the cluster does not accept writes again".into());
    }
    let gap = Duration::from_micros(longest.load(Ordering::Relaxed));
    println!("gap {:.1} ms, leader {leader}", gap.as_secs_f64() * 1e3);
    Ok(())
}
