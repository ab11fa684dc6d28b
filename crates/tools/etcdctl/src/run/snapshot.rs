//! The `snapshot` commands. A backup file holds a member's database, followed by the SHA-256 of that
//! database.

mod source;

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use cli::progress::{Progress, Unit};
use client::Client;
use disk::{IfTaken, TempFile};
use rustix::fs::{fstat, stat};
use rustix::io::Errno;
use tokio::task::{JoinHandle, spawn_blocking};

use super::context::{self, Context, one_argument};
use super::moved;
use crate::arguments::{Command, Snapshot};
use crate::failure::{ExitReason, Failure};
use crate::notes;

/// Length of the SHA-256 at the end of a backup.
const CHECKSUM_BYTES: usize = 32;

/// The default time that `snapshot save` waits for a server that is down; long enough for a restart. Waiting
/// forever, as etcd's etcdctl does, would keep a scheduled backup job from reporting its failure.
const SERVER_WAIT: Duration = Duration::from_secs(60);

pub async fn run(context: &Context, snapshot: Snapshot) -> Result<(), Failure> {
    match snapshot {
        Snapshot::Save(arguments) => {
            let path = one_argument(&arguments.words, "snapshot save expects one argument <filename>")?;
            save(context, Path::new(path)).await
        }
        Snapshot::Status(arguments) => {
            Err(moved::snapshot_status(&arguments.words, &context.global.write_out))
        }
        Snapshot::Restore(restore) => Err(moved::snapshot_restore(*restore)),
    }
}

/// Whether the command writes a backup to standard output.
pub fn prints_backup(command: &Command) -> bool {
    if let Command::Snapshot(snapshot) = command
        && let Snapshot::Save(arguments) = &snapshot.command
        && let [path] = &arguments.words[..]
    {
        return matches!(Target::of(Path::new(path)), Ok(Target::Stdout));
    }
    false
}

async fn save(context: &Context, path: &Path) -> Result<(), Failure> {
    let target = Target::of(path)?;
    if matches!(target, Target::Stdout) {
        context.read_piped_password()?;
    }

    let client = match &context.endpoints().await?[..] {
        [only] => context.connect_for_repair(only, context.long_job_timeout().is_some(), SERVER_WAIT).await?,
        _ => source::choose(context, SERVER_WAIT).await?,
    };
    let limit = context.long_job_timeout().unwrap_or(Duration::MAX);
    let version = tokio::time::timeout(limit, receive(&client, &target))
        .await
        .unwrap_or_else(|_| Err(interrupted("context deadline exceeded")))?;
    context::print_log_line("info", "saved", ("path", &path.to_string_lossy()));
    let mut text = format!("Snapshot saved at {}\n", path.display());
    if !version.is_empty() {
        text += &format!("Server version {version}\n");
    }
    match target {
        Target::Stdout => notes::print(text.trim_end().to_owned()),
        _ => context::print(text)?,
    }
    Ok(())
}

/// The destination of a backup.
#[derive(Clone)]
enum Target {
    /// A regular file. The backup is written to a temporary file, which is renamed when it is complete.
    File(PathBuf),
    /// A FIFO or a device, which is written directly because it must not be replaced.
    Special(PathBuf),
    /// Standard output: `-`, or a path such as `/dev/stdout`.
    Stdout,
}

impl Target {
    fn of(path: &Path) -> Result<Self, Failure> {
        // Do not duplicate the descriptor here: closing the duplicate would end an upload to `rclone mount`.
        let is_same_as_stdout = match (stat(path), fstat(io::stdout())) {
            (Ok(named), Ok(stdout)) => (named.st_dev, named.st_ino) == (stdout.st_dev, stdout.st_ino),
            _ => false,
        };
        // A path counts as standard output only if it is a symbolic link or a FIFO. A regular file is
        // replaced as usual, even if standard output is redirected to that file.
        let is_stdout =
            |found: &Metadata| is_same_as_stdout && (path.is_symlink() || found.file_type().is_fifo());
        let target = match path.metadata() {
            _ if path == Path::new("-") => Target::Stdout,
            Ok(found) if is_stdout(&found) => Target::Stdout,
            Ok(found) if found.is_dir() => {
                let failure = interrupted(format!("{} is a directory", path.display()));
                return Err(failure.advice("Give the path of a new file."));
            }
            Ok(found) if !found.is_file() => Target::Special(path.to_owned()),
            _ if path.as_os_str().is_empty() => return Err(interrupted("the name of the file is empty")),
            _ => Target::File(path.to_owned()),
        };
        match target {
            Target::Stdout if io::stdout().is_terminal() => Err(interrupted("standard output is a terminal")
                .advice("Redirect it, or give the path of a file.")),
            target => Ok(target),
        }
    }

    /// Returns the file to write. For a regular file, also returns the temporary file to publish afterwards.
    fn open(&self) -> io::Result<(File, Option<TempFile>)> {
        match self {
            Target::File(path) => {
                let temporary = TempFile::create_in(disk::parent(path))?;
                Ok((temporary.file().try_clone()?, Some(temporary)))
            }
            Target::Special(path) => Ok((OpenOptions::new().write(true).open(path)?, None)),
            Target::Stdout => Ok((stdout()?, None)),
        }
    }

    /// Converts a write error into a failure. `bytes` is the size of the backup, if already known.
    fn failure(&self, error: &io::Error, bytes: Option<u64>) -> Failure {
        match self {
            Target::File(path) => write_failure(path, error, bytes),
            Target::Special(path) => write_failure(path, error, None),
            Target::Stdout => interrupted(format!("cannot write to standard output: {error}")),
        }
    }
}

/// Standard output without a buffer.
fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Runs `work` on another thread, so that the connection and the timeout keep working while a write blocks on
/// a full pipe.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}

fn interrupted(text: impl std::fmt::Display) -> Failure {
    Failure::new(ExitReason::Interrupted, text)
}

fn write_failure(path: &Path, error: &io::Error, bytes: Option<u64>) -> Failure {
    let failure = interrupted(format!("cannot write {}: {error}", path.display()));
    match (error.kind(), bytes) {
        (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, Some(bytes)) => failure.advice(format!(
            "The incomplete file was deleted. The backup needs {}.",
            types::print::size(bytes)
        )),
        // FUSE and network file systems report most failures of their storage with these two errors.
        _ if matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::SPIPE)) => failure.advice(
            "If this is mounted remote storage, check that it has room, and look for the cause in the \
             mount's log.",
        ),
        _ => failure,
    }
}

/// Pieces are collected up to this size, because each write costs two switches between threads.
const WRITE_BYTES: usize = 1 << 20;

/// A local file is synced after this many bytes. The disk begins to write them earlier, so this bounds how
/// much a sync of a member on the same disk may have to wait for.
const SYNC_BYTES: u64 = 8 << 20;

/// Writes one buffer on another thread while the next one is received.
struct BackgroundWriter {
    file: Arc<File>,
    /// Whether to sync while writing. A single sync at the end would stall a member on the same disk. Remote
    /// storage is synced only at the end, because s3fs, for example, uploads the whole file for each sync.
    syncs: bool,
    /// Bytes of all writes that were started.
    written: u64,
    /// The write in progress, which returns its buffer empty.
    running: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl BackgroundWriter {
    /// Starts to write `buffer` once the previous write has ended. Returns an empty buffer.
    async fn start(&mut self, mut buffer: Vec<u8>) -> io::Result<Vec<u8>> {
        let empty = self.wait().await?;

        let file = self.file.clone();
        let syncs = self.syncs;
        let (offset, len) = (self.written, buffer.len() as u64);
        self.written += len;
        let is_sync_due = offset / SYNC_BYTES < self.written / SYNC_BYTES;
        self.running = Some(spawn_blocking(move || {
            cli::pipe::Blocking(&*file).write_all(&buffer)?;
            if syncs && is_sync_due {
                file.sync_data()?;
                // Reusing these pages is cheaper than getting new ones, and leaves a member its cached data.
                disk::evict_from_cache(&file);
            } else if syncs && len > 0 {
                disk::start_writeback(&file, offset, len);
            }
            buffer.clear();
            Ok(buffer)
        }));
        Ok(empty)
    }

    async fn wait(&mut self) -> io::Result<Vec<u8>> {
        match self.running.take() {
            Some(write) => write.await?,
            None => Ok(Vec::new()),
        }
    }
}

/// Writes the backup to `target` and checks its SHA-256. Returns the version of the server.
async fn receive(client: &Client, target: &Target) -> Result<String, Failure> {
    let broken = |error: client::Error| Failure { status: ExitReason::Interrupted as u8, ..error.into() };
    let write = |bytes| move |error: io::Error| target.failure(&error, bytes);
    let to_open = target.clone();
    let (file, temporary) = blocking(move || to_open.open()).await.map_err(write(None))?;
    let file = Arc::new(file);
    let syncs = temporary.as_ref().is_some_and(TempFile::is_local);
    let mut writer = BackgroundWriter { file: file.clone(), syncs, written: 0, running: None };

    let mut sum = Checksum::default();
    let mut progress: Option<Progress> = None;
    let (mut received, mut version) = (0, String::new());
    let mut unwritten = Vec::new();

    let mut pieces = client.snapshot();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(broken)?;
        received += piece.blob.len() as u64;
        let total = received + piece.remaining_bytes;

        unwritten.extend_from_slice(&piece.blob);
        if unwritten.len() >= WRITE_BYTES {
            unwritten = writer.start(unwritten).await.map_err(write(Some(total)))?;
        }

        if !notes::are_held() {
            progress.get_or_insert_with(|| Progress::new("saving", Unit::Bytes, total)).set_done(received);
        }
        sum.add(&piece.blob);
        version = piece.version;
    }
    writer.start(unwritten).await.map_err(write(Some(received)))?;
    writer.wait().await.map_err(write(Some(received)))?;
    drop(progress);

    if received % 512 != CHECKSUM_BYTES as u64 || !sum.is_valid() {
        return Err(interrupted(format!("the backup is damaged: wrong SHA-256 after {received} bytes")));
    }

    if let (Target::File(path), Some(temporary)) = (target, temporary) {
        // `file` must stay open until it is published, because only the first close reports a failed upload.
        temporary.publish(path, IfTaken::Replace).map_err(write(Some(received)))?;
        return Ok(version);
    }

    match file.sync_all() {
        // Pipes and most devices have nothing to sync.
        Err(error) if error.kind() == ErrorKind::InvalidInput => {}
        synced => synced.map_err(write(Some(received)))?,
    }
    disk::check_close(&*file).map_err(write(Some(received)))?;

    let has_other_bytes = |found: Metadata| found.is_file() && found.len() > received;
    if matches!(target, Target::Stdout) && file.metadata().is_ok_and(has_other_bytes) {
        let failure = interrupted("the file at standard output has other bytes besides the backup");
        return Err(failure.advice("Redirect with > instead of >>, and send all messages to another file."));
    }
    Ok(version)
}

/// Verifies a backup as it streams in: hashes all bytes but the last 32, which hold the expected SHA-256.
struct Checksum {
    hash: digest::Context,
    last: Vec<u8>,
}

impl Default for Checksum {
    fn default() -> Self {
        Checksum { hash: digest::Context::new(&SHA256), last: Vec::new() }
    }
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let body_bytes = (self.last.len() + bytes.len()).saturating_sub(CHECKSUM_BYTES);
        let from_last = body_bytes.min(self.last.len());
        let (body, rest) = bytes.split_at(body_bytes - from_last);

        self.hash.update(self.last.drain(..from_last).as_slice());
        self.hash.update(body);
        self.last.extend_from_slice(rest);
    }

    fn is_valid(&self) -> bool {
        self.hash.clone().finish().as_ref() == self.last
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn snapshot_save_on_a_full_disk_names_the_size_of_the_backup() {
        let failure = write_failure(Path::new("b.db"), &ErrorKind::StorageFull.into(), Some(2_500_000));
        assert!(failure.advice.unwrap().ends_with("The backup needs 2.5 MB."));
    }

    #[test]
    fn snapshot_checksum_is_verified_for_any_chunk_size() {
        let body = b"a database, as it were".repeat(20);
        let mut whole = body.clone();
        whole.extend_from_slice(&Sha256::digest(&body));
        for step in [1, 31, 32, 33, 1000] {
            let mut sum = Checksum::default();
            whole.chunks(step).for_each(|piece| sum.add(piece));
            assert!(sum.is_valid(), "{step}");
        }
        whole[3] ^= 1;
        let mut sum = Checksum::default();
        sum.add(&whole);
        assert!(!sum.is_valid());
    }
}
