//! `archive`: restores, lists and verifies an archive without a cluster.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use archive::{Archive, Error, History, Span, Target};
use bytes::Bytes;
use data_dir::restore::{Restore, Workspace};
use data_dir::{DataDir, Storage};
use disk::{Disk, RealDisk, Unsynced};
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use snapshot_db::Export;
use store::Snapshot;
use tempfile::TempPath;
use types::print::{self, Format};

use crate::arguments::{ArchiveCommand, ArchiveRestore, ArchiveSource};
use crate::database::scratch;
use crate::owner::KeepOwner;
use crate::progress::Progress;
use crate::{Failure, restore_request};

/// As in `recover`: more revisions than the old cluster can have created after the restored one.
const BUMP_DEFAULT: u64 = 1_000_000_000;

pub fn run(command: ArchiveCommand, format: Format) -> Result<String, Failure> {
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::feature(format.unsupported()));
    }
    match command {
        ArchiveCommand::Restore(flags) => restore(*flags, format),
        ArchiveCommand::List(source) => list(&source, format),
        ArchiveCommand::Verify(source) => verify(&source, format),
        ArchiveCommand::Keygen { file } => keygen(&file),
    }
}

impl ArchiveSource {
    fn open(&self) -> Result<Archive, Error> {
        let from_variable = std::env::var_os("ETCD_ARCHIVE_KEY_FILE").filter(|path| !path.is_empty());
        let key_file = self.archive_key_file.clone().or(from_variable.map(PathBuf::from));
        key_file.as_deref().map(archive::Keys::read).transpose()?;
        Ok(Archive::new(bucket::open(&self.url)?, key_file))
    }

    /// The chosen history, or all.
    fn histories(&self) -> Result<Vec<History>, Error> {
        match &self.history {
            Some(name) => Ok(vec![self.open()?.history(Some(name))?]),
            None => Some(self.open()?.histories()?)
                .filter(|all| !all.is_empty())
                .ok_or(Error::Empty),
        }
    }
}

fn restore(flags: ArchiveRestore, format: Format) -> Result<String, Failure> {
    let target = match (&flags.at, flags.revision) {
        (Some(time), _) => Target::Time(moment::parse(time, SystemTime::now()).map_err(Failure::arguments)?),
        (None, Some(revision)) => Target::Revision(revision),
        (None, None) => Target::Latest,
    };
    let mut request = restore_request(flags.member, PathBuf::new())?;
    let bump = *request.bump_revision.get_or_insert(BUMP_DEFAULT);
    let dir = DataDir::new(&request.data_dir, request.wal_dir.as_deref());
    let skipped = |why: &str| {
        Ok(report(
            format,
            json!({ "skipped": why }),
            format!("Nothing was restored: {why}.\n"),
        ))
    };
    if flags.if_empty && Storage::is_initialized(&RealDisk, &dir)? {
        return skipped("the data directory has a member's data");
    }
    match &flags.output {
        Some(file) => check_free(file)?,
        None => data_dir::restore::check(&request).map_err(|error| crate::restore_failure(&error))?,
    }
    let history = match flags.source.open()?.history(flags.source.history.as_deref()) {
        Err(Error::Empty) if flags.if_empty => return skipped("the archive is empty"),
        history => history?,
    };

    let created = flags.output.clone().unwrap_or(dir.path);
    let scratch = scratch(&created.to_string_lossy())?;
    let mut progress = Interruptible::new()?;
    let (snapshot, revision) = load(
        &history,
        target,
        scratch.path(),
        flags.output.is_none(),
        &mut progress,
    )?;
    let mut text = format!(
        "Restored revision {} of history {}",
        revision.revision, history.name
    );
    text += &match target {
        Target::Time(secs) => format!(", the state at {}.\n", moment::format(secs)),
        _ => format!(
            ". The last time that the archive has before it ends is {}.\n",
            moment::format(revision.secs)
        ),
    };
    match &flags.output {
        Some(file) => {
            let backup = scratch.path().join("backup");
            let (compacted, id) = (snapshot.commit().compact_revision, history.name.id);
            write_file(&backup, &mut progress, |send| {
                snapshot_db::backup(snapshot, compacted, Some(id).filter(|id| *id != 0), send)
            })?;
            persist(backup, file)?;
            text += &format!("Created the backup {}.\n", file.display());
        }
        None => {
            request.backup = history.name.to_string().into();
            create_data_dir(&request, snapshot, &mut progress)?;
            let first = revision.revision.saturating_add_unsigned(bump);
            text += &format!(
                "Created {}. Revisions continue after {first}, and all before are compacted.\n",
                created.display()
            );
        }
    }
    let result = json!({
        "history": history.name.to_string(),
        "revision": revision.revision,
        "time": moment::format(revision.secs),
        "created": created.to_string_lossy(),
    });
    Ok(report(format, result, text))
}

/// Shows the progress, and turns a signal into an error, so that the files are removed.
struct Interruptible {
    progress: Progress,
    is_interrupted: Arc<AtomicBool>,
    _handled: cli::signals::Handled,
}

impl Interruptible {
    fn new() -> std::io::Result<Self> {
        let is_interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            // A second signal ends the process at once.
            cli::signals::end_if(signal, is_interrupted.clone())?;
            signal_hook::flag::register(signal, is_interrupted.clone())?;
        }
        Ok(Interruptible {
            progress: Progress::default(),
            is_interrupted,
            _handled: cli::signals::handle(),
        })
    }

    fn update(&mut self, step: &'static str, done: u64, total: u64) -> Result<(), Error> {
        self.progress.update(step, done, total);
        match self.is_interrupted.load(Ordering::Relaxed) {
            true => Err(Error::Interrupted),
            false => Ok(()),
        }
    }
}

/// Loads a moment into a temporary store below `scratch`.
fn load(
    history: &History,
    target: Target,
    scratch: &Path,
    compacts: bool,
    progress: &mut Interruptible,
) -> Result<(Snapshot, timeline::Mark), Failure> {
    let dir = scratch.join("store");
    RealDisk.create_dir_all(&dir).map_err(disk::error_at(&dir))?;
    let restore = archive::Restore {
        target,
        disk: Arc::new(Unsynced(RealDisk)),
        dir: &dir,
        compacts,
    };
    let restored = history.restore(&restore, &mut |done, total| {
        progress.update("reading", done, total)
    })?;
    for error in restored.damage {
        eprintln!("Warning: {error}; an older base was used instead.");
    }
    Ok((restored.snapshot, restored.reached))
}

fn create_data_dir(
    request: &Restore,
    snapshot: Snapshot,
    progress: &mut Interruptible,
) -> Result<(), Failure> {
    let _owner = KeepOwner::of_empty(&DataDir::new(&request.data_dir, request.wal_dir.as_deref()));
    Workspace::begin(request)?.finish(|db, new_cluster| {
        let export = Export::for_new_cluster(snapshot, new_cluster);
        let (unfinished, mut left) = (disk::with_suffix(db, ".tmp"), export.len());
        write_file(&unfinished, progress, |send| {
            let written = export.write(|piece| {
                left -= piece.len() as u64;
                send(left, piece)
            });
            written.map(drop)
        })?;
        persist(unfinished, db)
    })
}

/// Gives a complete file its name, durably. Fails if that name is taken.
fn persist(file: PathBuf, name: &Path) -> Result<(), Failure> {
    let moved = TempPath::try_from_path(file)
        .and_then(|file| Ok(file.persist_noclobber(name)?))
        .and_then(|()| RealDisk.sync_dir(disk::parent(name)));
    Ok(moved.map_err(disk::error_at(name))?)
}

/// Creates a durable file. `export` sends its pieces, each with the number of bytes that follow it, until one is refused.
fn write_file<E: std::error::Error>(
    path: &Path,
    progress: &mut Interruptible,
    export: impl FnOnce(&mut dyn FnMut(u64, Bytes) -> bool) -> Result<(), E>,
) -> Result<(), Failure> {
    let file = RealDisk.create(path).map_err(disk::error_at(path))?;
    let (mut done, mut result) = (0, Ok(()));
    export(&mut |left, piece| {
        let written = file.write_at(&[IoSlice::new(&piece)], done);
        done += piece.len() as u64;
        result = written
            .map_err(|error| Failure::from(disk::error_at(path)(error)))
            .and_then(|()| Ok(progress.update("writing", done, done + left)?));
        result.is_ok()
    })?;
    result?;
    Ok(file.sync_data().map_err(disk::error_at(path))?)
}

fn check_free(file: &Path) -> Result<(), Failure> {
    let failure =
        |problem, advice| Err(Failure::new(1, format!("{}: {problem}", file.display())).advice(Some(advice)));
    match (file.symlink_metadata().is_ok(), disk::parent(file).is_dir()) {
        (true, _) => failure("the file exists", "Choose another name: nothing is overwritten."),
        (false, false) => failure(
            "its directory does not exist",
            "Create the directory, or choose another one.",
        ),
        (false, true) => Ok(()),
    }
}

fn list(source: &ArchiveSource, format: Format) -> Result<String, Failure> {
    let (mut rows, mut notes, mut all) = (Vec::new(), String::new(), Vec::new());
    for history in source.histories()? {
        let (name, summary) = (history.name.to_string(), history.summary()?);
        let columns = |Span { first, last, .. }: &Span| {
            vec![
                name.clone(),
                moment::format(first.secs),
                first.revision.to_string(),
                moment::format(last.secs),
                last.revision.to_string(),
            ]
        };
        rows.extend(summary.spans.iter().map(columns));
        let check = summary
            .last_check
            .as_ref()
            .map_or("not checked yet".to_owned(), |check| {
                let result = if check.failure.is_empty() {
                    "passed"
                } else {
                    "failed"
                };
                format!("the check at {} has {result}", moment::format(check.secs))
            });
        notes += &format!(
            "{name}: {} in {} objects, {check}\n",
            print::size(summary.bytes),
            summary.objects
        );
        let problems: Vec<String> = summary.problems.iter().map(Error::to_string).collect();
        problems
            .iter()
            .for_each(|problem| notes += &format!("  {problem}\n"));
        let mark = |it: timeline::Mark| json!({ "secs": it.secs, "revision": it.revision });
        all.push(json!({
            "history": name,
            "spans": summary.spans.iter().map(|it| json!({ "first": mark(it.first), "last": mark(it.last) })).collect::<Vec<_>>(),
            "bytes": summary.bytes,
            "objects": summary.objects,
            "last_check": summary.last_check.map(|it| json!({ "secs": it.secs, "revision": it.revision, "failure": it.failure })),
            "problems": problems,
        }));
    }
    let table = print::table(&["HISTORY", "FROM", "REVISION", "TO", "REVISION"], &rows);
    Ok(report(format, json!(all), table + &notes))
}

fn verify(source: &ArchiveSource, format: Format) -> Result<String, Failure> {
    let mut problems = Vec::new();
    for history in source.histories()? {
        let mut progress = Progress::default();
        let found = history.verify(&mut |done, total| {
            progress.update("reading", done, total);
            Ok(())
        });
        problems.extend(found?.iter().map(Error::to_string));
    }
    let result = json!({ "problems": problems });
    if problems.is_empty() {
        return Ok(report(
            format,
            result,
            "All objects can be read, and each continues the one before it.\n".to_owned(),
        ));
    }
    print!("{}", report(format, result, problems.join("\n") + "\n"));
    Err(Failure::new(1, "the archive has objects that are missing or cannot be read").advice(Some(
        "Moments from the next base on can still be restored. `etcdctl archive check` makes the cluster write one.",
    )))
}

fn keygen(path: &Path) -> Result<String, Failure> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;

    check_free(path)?;
    let write = || {
        let mut file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(archive::generate_key().as_bytes())?;
        file.sync_all()
    };
    write().map_err(disk::error_at(path))?;
    Ok(format!(
        "Created {}. Keep a copy away from the cluster: nothing can be restored without it.\n",
        path.display()
    ))
}

fn report(format: Format, json: serde_json::Value, text: String) -> String {
    match format {
        Format::Json => format!("{json}\n"),
        _ => text,
    }
}
