//! The command `archive restore`: creates a data directory or a backup from an archive.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::SystemTime;

use archive::{Error, Fork, HistoryName, RestoredArchive, Selection, Target};
use bytes::Bytes;
use cli::output::Format;
use cli::progress::Steps;
use data_dir::removal::NewDir;
use data_dir::restore::{Restore, Workspace, is_unfinished};
use data_dir::{DataDir, Storage};
use disk::{Disk, IfTaken, RealDisk, Unsynced};
use initial_cluster::{Url, show_cluster};
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use snapshot_db::Export;

use super::{check_free, peers, report};
use crate::arguments::{ArchiveRestore, ArchiveSource, NewMember};
use crate::database::scratch;
use crate::owner::KeepOwner;
use crate::{Failure, restore_failure, restore_request};

/// Default revision bumps are multiples of this number. As in `recover`, it exceeds the number of revisions
/// that the old cluster can have created after the restored revision.
const BUMP_STEP: u64 = 1_000_000_000;

pub fn run(flags: ArchiveRestore, format: Format) -> Result<String, Failure> {
    let target = match (&flags.at, flags.revision) {
        (Some(time), _) => {
            Target::Time(human_time::parse(time, SystemTime::now()).map_err(Failure::arguments)?)
        }
        (None, Some(revision)) => Target::Revision(revision),
        (None, None) => Target::Latest,
    };
    let (source, mut progress) = (&flags.source, Interruptible::new()?);
    if let Some(file) = &flags.output {
        return create_backup(source, (target, flags.last_section), file, &mut progress)
            .map(|done| report(format, done.json, done.text));
    }
    let lacking = lacking_flag(&flags.member, |name| std::env::var(name).unwrap_or_default());
    let mut request = restore_request(flags.member, PathBuf::new())?;
    let dir = DataDir::new(&request.data_dir, request.wal_dir.as_deref());
    let skipped =
        |why: &str| Ok(report(format, json!({ "skipped": why }), format!("Nothing was restored: {why}.\n")));
    if flags.if_empty {
        if Storage::is_initialized(&RealDisk, &dir)? && !is_unfinished(&RealDisk, &dir) {
            return skipped("the data directory has a member's data");
        }
        if let Some((flag, variable)) = lacking {
            return Err(Failure::arguments(format!(
                "--if-empty needs {flag}: {variable} is set, but this tool reads only flags"
            )));
        }
    }
    let _owner = KeepOwner::of_empty(&dir);
    let workspace = Workspace::begin(&request).map_err(|error| restore_failure(&error))?;
    const JOINS: &str = "a quorum of the other members runs, and this one gets its data from them";
    let joins = || flags.if_empty && peers::have_quorum(&request);
    if joins() {
        return skipped(JOINS);
    }
    let selection = match select(source, target, &progress) {
        Err(Error::Empty) if flags.if_empty => {
            // Before trusting the empty listing, verify that the URL really leads to an object store. Another
            // kind of server may send a response that looks like an empty listing.
            source.open()?.probe(RandomState::new().hash_one(&request.name))?;
            return skipped("the archive is empty");
        }
        selection => selection?,
    };
    // Check again: the other members may have started meanwhile, and the selected history may be the one that
    // they are writing.
    if joins() {
        return skipped(JOINS);
    }
    let scratch = workspace.scratch()?;
    let restored = load(&selection, (target, flags.last_section), &scratch, true, &mut progress)?;
    warn_of_other_histories(source, &selection, restored.history);
    let revision = restored.reached.revision;
    let least = bump_above(revision, selection.highest_revision);
    let is_same_place = |fork: &Fork| (fork.parent, fork.revision) == (restored.history, revision);
    let sibling = selection.restored.iter().rfind(|it| is_same_place(&it.fork));
    if let (Some(sibling), None) = (sibling, request.bump_revision) {
        // Another cluster was already restored from this revision. Derive its revision bump, which a member
        // needs to join it. Round down to a multiple of `BUMP_STEP`, because that cluster may have served
        // some revisions before it began archiving.
        let bump = sibling.first_revision.abs_diff(revision);
        request.bump_revision = Some(if bump < BUMP_STEP { bump } else { bump / BUMP_STEP * BUMP_STEP });
        let joining = command(source, target, &restored, &request, &request.name);
        request.bump_revision = None;
        if peers::have_quorum(&request) {
            let text = format!(
                "a cluster that was restored from this place is running; to join it, run:\n  {joining}"
            );
            return Err(Failure::new(1, text));
        }
        eprintln!(
            "Note: a cluster has already begun from this place. To join it, remove {} and run:\n  {joining}",
            dir.path.display()
        );
    }
    let bump = *request.bump_revision.get_or_insert(least);
    let first = revision.saturating_add_unsigned(bump);
    if first < selection.highest_revision && selection.restored.iter().any(|it| it.first_revision == first) {
        eprintln!(
            "Note: a cluster has already begun after revision {first}, and this member can join it. Only \
             another new cluster needs a higher --bump-revision."
        );
    } else if first < selection.highest_revision {
        eprintln!(
            "Warning: another history has served revisions after {first}; --bump-revision={least} avoids \
             them."
        );
    }
    let mut done = Done::new(&restored, target, &dir.path);
    done.text += &format!(
        "Created {}. Revisions continue after {first}, and all before are compacted.\n",
        dir.path.display()
    );
    let others = request.initial_cluster.keys().filter(|name| **name != request.name);
    let commands: Vec<_> = others.map(|name| command(source, target, &restored, &request, name)).collect();
    if !commands.is_empty() {
        done.text += &format!(
            "To give the other members the same state, run on their machines:\n  {}\n",
            commands.join("\n  ")
        );
    }
    done.json["other_members"] = json!(commands);
    request.backup = restored.history.to_string().into();
    workspace.finish(&request, |db, new_cluster| {
        let export = Export::for_new_cluster(restored.snapshot, new_cluster);
        let (unfinished, mut left) = (disk::with_suffix(db, ".tmp"), export.len());
        write_file(&unfinished, db, &mut progress, |send| {
            let written = export.write(|piece| {
                left -= piece.len() as u64;
                send(left, piece)
            });
            written.map(drop)
        })?;
        drop(scratch);
        Ok::<_, Failure>(())
    })?;
    Ok(report(format, done.json, done.text))
}

/// Finds a flag that is missing although the server's environment variable for that flag is set. Returns the
/// names of the flag and the variable.
///
/// An init container often shares its server's variables, but this tool reads only flags. Without the flag,
/// the server would not find the restored data, or each member would become a cluster of its own.
fn lacking_flag(
    member: &NewMember,
    variable: impl Fn(&str) -> String,
) -> Option<(&'static str, &'static str)> {
    let is_other_dir = |dir: &str| {
        let absolute = |it: &str| std::path::absolute(it).ok();
        !dir.is_empty() && absolute(dir) != absolute(&format!("{}.etcd", member.bootstrap.name))
    };
    let has_several = |cluster: &str| {
        let names: BTreeSet<_> = cluster.split(',').filter_map(|it| Some(it.split_once('=')?.0)).collect();
        names.len() > 1
    };
    if member.data_dir.is_empty() && is_other_dir(&variable("ETCD_DATA_DIR")) {
        Some(("--data-dir", "ETCD_DATA_DIR"))
    } else if member.bootstrap.wal_dir.is_empty() && !variable("ETCD_WAL_DIR").is_empty() {
        Some(("--wal-dir", "ETCD_WAL_DIR"))
    } else if member.bootstrap.initial_cluster == "default=http://localhost:2380"
        && has_several(&variable("ETCD_INITIAL_CLUSTER"))
    {
        Some(("--initial-cluster", "ETCD_INITIAL_CLUSTER"))
    } else {
        None
    }
}

/// Returns a bump that moves `revision` past `highest`, so that no revision of any history is reused.
///
/// The bump is rounded up to a multiple of `BUMP_STEP`, so that members restored at different times nearly
/// always get the same value. A margin of half a step covers revisions that `highest` does not include.
fn bump_above(revision: i64, highest: i64) -> u64 {
    let distance = highest.saturating_sub(revision).max(0).unsigned_abs();
    (distance + BUMP_STEP / 2).next_multiple_of(BUMP_STEP)
}

fn create_backup(
    source: &ArchiveSource,
    (target, last_section): (Target, Option<u64>),
    file: &Path,
    progress: &mut Interruptible,
) -> Result<Done, Failure> {
    check_free(file)?;
    let selection = select(source, target, progress)?;
    let scratch = scratch(&file.to_string_lossy())?;
    let restored = load(&selection, (target, last_section), &scratch, false, progress)?;
    warn_of_other_histories(source, &selection, restored.history);
    let mut done = Done::new(&restored, target, file);
    let bump = bump_above(restored.reached.revision, selection.highest_revision);
    done.text += &format!(
        "Created the backup {}. Its revisions are not moved ahead: restore it with --bump-revision={bump} \
         --mark-compacted.\n",
        file.display()
    );
    let (backup, id) = (scratch.path().join("backup"), restored.history.id);
    let compacted = restored.snapshot.commit().compact_revision;
    write_file(&backup, file, progress, |send| {
        snapshot_db::backup(restored.snapshot, compacted, Some(id).filter(|id| *id != 0), send)
    })?;
    Ok(done)
}

fn select(source: &ArchiveSource, target: Target, progress: &Interruptible) -> Result<Selection, Error> {
    let is_interrupted = progress.is_interrupted.clone();
    let archive = source.open_with_retries(move || !is_interrupted.load(Relaxed))?;
    archive.select(source.history.as_deref(), target)
}

/// Restores the state at `target` into a temporary store under `scratch`.
fn load(
    selection: &Selection,
    (target, last_section): (Target, Option<u64>),
    scratch: &NewDir,
    compacts: bool,
    progress: &mut Interruptible,
) -> Result<RestoredArchive, Failure> {
    let dir = scratch.path().join("store");
    disk::create_dir(&RealDisk, &dir).map_err(disk::error_at(&dir))?;
    let restore =
        archive::Restore { target, last_section, disk: Arc::new(Unsynced(RealDisk)), dir: &dir, compacts };
    let restored =
        selection.history.restore(&restore, &mut |done, total| progress.update("reading", done, total))?;
    for name in &selection.skipped {
        eprintln!("Warning: history {name} has no complete base, so its writes are not restored.");
    }
    for error in &restored.damage {
        eprintln!("Warning: {error}; an older base was used instead.");
    }
    if !restored.has_tables {
        eprintln!(
            "Warning: the leases, users and roles may be those of an earlier or later moment, because no \
             member has archived their changes around this one. Check them before clients connect."
        );
    }
    Ok(restored)
}

/// Says whose data a restore without `--history` has given, if that may not be the original cluster. The
/// default history can be that of a rehearsal, which nothing distinguishes from a real restore.
fn warn_of_other_histories(source: &ArchiveSource, selection: &Selection, restored: HistoryName) {
    let Some(own) = selection.outlines.iter().find(|it| it.history.name == restored) else { return };
    let is_original = own.fork.is_none() && selection.outlines.len() == 1;
    if source.history.is_some() || is_original {
        return;
    }

    let began = human_time::format(own.began_secs);
    let fork = own.fork.map(|it| format!(" ({it})")).unwrap_or_default();
    let writer = own.history.last_writer().unwrap_or_else(|| "an unknown member".to_owned());
    eprintln!(
        "Warning: this is the data of history {restored}{fork}, which began at {began} and was last written \
         by {writer}. Make sure that this is the cluster that you mean, and not a rehearsal or a copy."
    );

    let typed = Vec::from_iter(std::env::args_os().skip(1).map(|it| quoted(&it.to_string_lossy()))).join(" ");
    for other in selection.outlines.iter().filter(|it| it.history.name != restored) {
        let name = other.history.name;
        let written = human_time::format(other.written_secs);
        eprintln!(
            "For history {name}, last written at {written}, move this result away and run: etcdutl {typed} \
             --history={name}"
        );
    }
}

/// The report that a restore prints, as text and as JSON.
struct Done {
    text: String,
    json: serde_json::Value,
}

impl Done {
    fn new(restored: &RestoredArchive, target: Target, created: &Path) -> Self {
        let (history, revision) = (restored.history, restored.reached.revision);
        let time = human_time::format(restored.reached.secs);
        let mut text = match target {
            Target::Time(_) => {
                format!("Restored revision {revision} of history {history}, the state at {time}.\n")
            }
            _ => format!(
                "Restored revision {revision} of history {history}. The last time that the archive has \
                 before it ends is {time}.\n"
            ),
        };
        if !restored.is_whole {
            text += "That history goes on. If the new cluster keeps the URL, name the one that counts with \
                     `etcdutl archive choose`.\n";
        }
        let json = json!({
            "history": history.to_string(),
            "revision": revision,
            "time": time,
            "created": created.to_string_lossy(),
            "has_exact_tables": restored.has_tables,
        });
        Done { text, json }
    }
}

/// Returns the command that restores exactly the same state for the member `name`, even if the archive grows
/// meanwhile.
fn command(
    source: &ArchiveSource,
    target: Target,
    restored: &RestoredArchive,
    request: &Restore,
    name: &str,
) -> String {
    let path = |flag, path: &Path| format!("--{flag}={}", path.display());
    let mut words = vec![source.url.clone()];
    words.extend(source.archive_key_file.iter().map(|it| path("archive-key-file", it)));
    words.push(format!("--history={}", restored.history));
    if let Target::Time(secs) = target {
        words.push(format!("--at={}", human_time::format(secs)));
    } else {
        words.push(format!("--revision={}", restored.reached.revision));
        words.extend(restored.last_section.map(|it| format!("--last-section={it}")));
    }
    words.extend(request.bump_revision.map(|bump| format!("--bump-revision={bump}")));
    words.push(format!("--initial-cluster={}", show_cluster(&request.initial_cluster)));
    words.push(format!("--initial-cluster-token={}", request.token));
    let urls: Vec<_> = request.initial_cluster.get(name).into_iter().flatten().map(Url::as_str).collect();
    words.push(format!("--name={name}"));
    words.push(format!("--initial-advertise-peer-urls={}", urls.join(",")));
    if request.data_dir != Path::new(&format!("{}.etcd", request.name)) {
        words.push(path("data-dir", &request.data_dir));
    }
    words.extend(request.wal_dir.iter().map(|it| path("wal-dir", it)));
    let words: Vec<_> = words.iter().map(|word| quoted(word)).collect();
    format!("etcdutl archive restore {}", words.join(" "))
}

/// Quotes a word for a shell, if necessary.
fn quoted(word: &str) -> String {
    if word.chars().all(|it| it.is_ascii_alphanumeric() || "-_=+:/.,@%".contains(it)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Shows progress, and turns a signal into an error so that the incomplete files are cleaned up.
struct Interruptible {
    progress: Steps,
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
        Ok(Interruptible { progress: Steps::default(), is_interrupted, _handled: cli::signals::handle() })
    }

    fn update(&mut self, step: &'static str, done: u64, total: u64) -> Result<(), Error> {
        self.progress.update(step, done, total);
        if self.is_interrupted.load(Relaxed) {
            return Err(Error::Interrupted);
        }
        Ok(())
    }
}

/// Writes a temporary file at `path` and publishes it as `name`, which must not exist.
///
/// `export` supplies the content. It must call its callback with the number of bytes still to come and the
/// next chunk, and stop when the callback returns false.
fn write_file<E: std::error::Error>(
    path: &Path,
    name: &Path,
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
    Ok(disk::publish(&RealDisk, &*file, path, name, IfTaken::Fail).map_err(disk::error_at(name))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bump_passes_all_histories_and_is_the_same_for_a_late_member() {
        assert_eq!([1, 2, 5000].map(|highest| bump_above(2, highest)), [BUMP_STEP; 3]);
        assert_eq!(bump_above(3, 1_000_000_004), 2 * BUMP_STEP);
        assert_eq!(bump_above(1_000_000_054, 1_000_000_004), BUMP_STEP);
        assert!(bump_above(1, i64::MAX) > i64::MAX as u64);
    }

    #[test]
    fn printed_command_keeps_text_as_text() {
        assert_eq!(quoted("--at=2026-12-26T14:05:00+01:00"), "--at=2026-12-26T14:05:00+01:00");
        assert_eq!(quoted("--name=a b'$(c)"), r"'--name=a b'\''$(c)'");
    }
}
