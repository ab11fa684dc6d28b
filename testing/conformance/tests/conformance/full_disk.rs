//! Background work gives way to a full disk. The member runs on a small file system, which the trial fills.

use std::fs::{self, File};
use std::path::PathBuf;

use conformance::grpc_client::{channel, with_timeout};
use conformance::small_disk::with_small_disk;
use conformance::trial::{self, Trial, TrialError};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{CompactionRequest, PutRequest, SnapshotRequest, SnapshotResponse, StatusRequest};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;
use testkit::eventually;
use testkit::server::Server;
use testkit::tools::Tools;
use tonic::{Code, Status, Streaming};

const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        Trial::new("stalled_backup_is_aborted_to_free_its_space", |tools| {
            trial::runtime()?.block_on(stalled_backup(tools))
        }),
        Trial::new("compaction_makes_room_for_the_next_log_file", |tools| {
            trial::runtime()?.block_on(next_log_file(tools))
        }),
    ]
}

async fn stalled_backup(tools: &Tools) -> Result<(), TrialError> {
    let member = Member::start(tools).await?;
    let revision = member.put_mib(48, 4).await?;
    let mut stalled = member.backup().await?;
    stalled.message().await.map_err(text)?;
    member.compact(revision).await?;
    eventually("the store is rewritten", async || {
        let mut client = MaintenanceClient::new(channel(member.server.address()));
        let status = with_timeout(client.status(StatusRequest {}))
            .await
            .map_err(text)?;
        ensure(
            status.db_size < 16 * MIB as i64,
            format!("{} bytes", status.db_size),
        )
    })
    .await?;
    let is_aborted = member.server.has_logged("the snapshot was aborted");
    ensure(!is_aborted, "the backup was aborted although the disk has room")?;

    member.leave_free(8 * MIB)?;
    eventually("the space is freed", async || {
        let free = member.free_bytes()?;
        ensure(free > 32 * MIB, format!("{free} bytes"))
    })
    .await?;
    let end = read_to_end(stalled).await.map_err(|status| status.code());
    ensure(
        end == Err(Code::ResourceExhausted),
        format!("the backup ended with {end:?}"),
    )?;
    member.put_mib(12, 4).await?;
    Ok(read_to_end(member.backup().await?).await.map_err(text)?)
}

/// A log file has 64 MB, and the next one is created ahead of time.
async fn next_log_file(tools: &Tools) -> Result<(), TrialError> {
    let member = Member::start(tools).await?;
    let is_prepared = async || ensure(member.log_files(".tmp")? == 1, "there is none");
    eventually("the second log file is prepared", is_prepared).await?;
    member.leave_free(100 * MIB)?;
    let revision = member.put_mib(70, 4).await?;
    let files = (member.log_files(".wal")?, member.log_files(".tmp")?);
    ensure(files == (2, 0), format!("used and prepared log files: {files:?}"))?;

    wait_for_warnings(&member).await?;
    member.compact(revision).await?;
    Ok(eventually("the third log file is prepared", is_prepared).await?)
}

async fn wait_for_warnings(member: &Member) -> Result<(), String> {
    for warning in [
        "the disk is nearly full",
        "the disk has no room for the next log file",
    ] {
        eventually(warning, async || {
            ensure(member.server.has_logged(warning), "not logged")
        })
        .await?;
    }
    Ok(())
}

struct Member {
    server: Server,
    /// The member's file system, as seen from outside its namespace.
    disk: PathBuf,
    _directory: TempDir,
}

impl Member {
    async fn start(tools: &Tools) -> Result<Self, TrialError> {
        let directory = tempfile::tempdir().map_err(text)?;
        let disk = directory.path().join("disk");
        let binary = with_small_disk(&tools.ours, &disk)?;
        let server = Server::start(&binary, &[format!("--data-dir={}/data", disk.display())]).await?;
        let pid = server.pid().ok_or_else(|| text("the member has stopped"))?;
        Ok(Member {
            server,
            disk: format!("/proc/{pid}/root{}", disk.display()).into(),
            _directory: directory,
        })
    }

    /// Puts values of 1 MiB that do not compress, to some keys in turn. Returns the last revision.
    async fn put_mib(&self, count: u64, keys: u64) -> Result<i64, String> {
        let mut client = KvClient::new(channel(self.server.address()));
        let (mut value, mut revision) = (vec![0; MIB as usize], 0);
        StdRng::seed_from_u64(1).fill_bytes(&mut value);
        for number in 0..count {
            let put = PutRequest {
                key: format!("key{}", number % keys).into(),
                value: value.clone().into(),
                ..PutRequest::default()
            };
            let response = with_timeout(client.put(put)).await;
            let response =
                response.map_err(|status| format!("put {number}: {status}\n{}", self.server.log_end()))?;
            revision = response.header.unwrap_or_default().revision;
        }
        Ok(revision)
    }

    async fn compact(&self, revision: i64) -> Result<(), String> {
        let mut client = KvClient::new(channel(self.server.address()));
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        with_timeout(client.compact(request))
            .await
            .map(drop)
            .map_err(text)
    }

    async fn backup(&self) -> Result<Streaming<SnapshotResponse>, String> {
        let mut client = MaintenanceClient::new(channel(self.server.address()));
        with_timeout(client.snapshot(SnapshotRequest {}))
            .await
            .map_err(text)
    }

    fn free_bytes(&self) -> Result<u64, String> {
        let system = statvfs(&self.disk).map_err(text)?;
        Ok(system.f_bavail * system.f_frsize)
    }

    fn leave_free(&self, bytes: u64) -> Result<(), String> {
        let filler = File::create_new(self.disk.join("filler")).map_err(text)?;
        fallocate(filler, FallocateFlags::empty(), 0, self.free_bytes()? - bytes).map_err(text)
    }

    fn log_files(&self, ending: &str) -> Result<usize, String> {
        let entries = fs::read_dir(self.disk.join("data/member/wal")).map_err(text)?;
        // A file gets its length when its space is reserved.
        let files = entries
            .flatten()
            .filter(|file| file.metadata().is_ok_and(|file| file.len() > 0));
        Ok(files
            .filter(|file| file.file_name().to_string_lossy().ends_with(ending))
            .count())
    }
}

async fn read_to_end(mut backup: Streaming<SnapshotResponse>) -> Result<(), Status> {
    while backup.message().await?.is_some() {}
    Ok(())
}

fn ensure(holds: bool, otherwise: impl Into<String>) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| otherwise.into())
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
