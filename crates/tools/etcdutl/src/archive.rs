//! `archive`: restores, lists and verifies an archive without a cluster.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use archive::{Archive, Error, History, Restored, Span, Target};
use data_dir::removal::NewDir;
use data_dir::{DataDir, Storage};
use disk::{Disk, RealDisk, Unsynced};
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tempfile::TempPath;
use types::print::{self, Format};

use crate::arguments::{ArchiveCommand, ArchiveRestore, ArchiveSource};
use crate::database::scratch;
use crate::progress::Progress;
use crate::{Failure, create_data_dir, restore_request};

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
    request.backup = scratch.path().join("backup");
    let revision = write_backup(&history, target, &request.backup, flags.output.is_some())?;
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
            let moved = TempPath::try_from_path(&request.backup)
                .and_then(|backup| Ok(backup.persist_noclobber(file)?))
                .and_then(|()| RealDisk.sync_dir(disk::parent(file)));
            moved.map_err(disk::error_at(file))?;
            text += &format!("Created the backup {}.\n", file.display());
        }
        None => {
            request.skip_hash_check = true;
            create_data_dir(&request)?;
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

/// Writes a moment as a database, beside a temporary store. One that `is_kept` has earlier revisions and a checksum, and is
/// durable. A signal ends this with an error, so that the caller removes the files.
fn write_backup(
    history: &History,
    target: Target,
    path: &Path,
    is_kept: bool,
) -> Result<timeline::Mark, Failure> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        // A second signal ends the process at once.
        signal_hook::flag::register_conditional_default(signal, is_interrupted.clone())?;
        signal_hook::flag::register(signal, is_interrupted.clone())?;
    }
    let mut progress = Progress::default();
    let mut report = |name, done, total| {
        progress.update(name, done, total);
        (!is_interrupted.load(Ordering::Relaxed))
            .then_some(())
            .ok_or(Error::Interrupted)
    };
    let store = NewDir::temporary(disk::parent(path), SystemTime::now()).map_err(disk::error_at(path))?;
    let restore = archive::Restore {
        target,
        disk: Arc::new(Unsynced(RealDisk)),
        dir: store.path(),
        compacts: !is_kept,
    };
    let Restored {
        snapshot,
        reached,
        damage,
    } = history.restore(&restore, &mut |done, total| report("reading", done, total))?;
    for error in damage {
        eprintln!("Warning: {error}; an older base was used instead.");
    }

    let file = RealDisk.create(path).map_err(disk::error_at(path))?;
    let (compacted, mut done, mut result) = (snapshot.commit().compact_revision, 0, Ok(()));
    let mut write = |left: u64, piece: &[u8]| {
        let written = file
            .write_at(&[IoSlice::new(piece)], done)
            .map_err(disk::error_at(path));
        done += piece.len() as u64;
        result = written
            .map_err(Failure::from)
            .and_then(|()| Ok(report("exporting", done, done + left)?));
        result.is_ok()
    };
    if is_kept {
        let id = Some(history.name.id).filter(|id| *id != 0);
        snapshot_db::backup(snapshot, compacted, id, |left, piece| write(left, &piece))?;
        file.sync_data().map_err(disk::error_at(path))?;
    } else {
        let export = snapshot_db::Export::new(snapshot, compacted);
        let mut left = export.len();
        export.write(|piece| {
            left -= piece.len() as u64;
            write(left, &piece)
        })?;
    }
    result?;
    Ok(reached)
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
