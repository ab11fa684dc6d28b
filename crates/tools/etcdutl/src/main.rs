//! `etcdutl`: works on data directories and backups while no server uses them.
//!
//! [`arguments`] defines the command line, and [`output`] prints the results. The work itself is done by the
//! crates `snapshot_db` (single files) and `data_dir` (whole directories).

// A binary exports nothing, so `pub` needs no restriction.
#![allow(unreachable_pub)]

mod archive;
mod arguments;
mod backup;
mod database;
mod log;
mod output;
mod owner;
mod recover;
mod tls_secret;

use std::io;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use arguments::{Arguments, Bootstrap, Command, Layout, NewMember, Restore, Snapshot};
use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, FromArgMatches};
use cli::output::Format;
use cli::progress::Steps;
use data_dir::DataDir;
use data_dir::convert::{Version, to_bolt, to_first_native, to_native};
use data_dir::maintain::{self, MaintainError};
use data_dir::restore::{RestoreError, SECTOR_BYTES, Workspace, check_hash, restore};
use database::Database;
use disk::RealDisk;
use initial_cluster::{Url, parse_initial_cluster};
use output::{hash_fields, render, status_fields};
use owner::KeepOwner;
use snapshot_db::{HashError, ImportError};
use types::VERSION;
use types::go;

/// Commands that etcd's etcdutl lacks.
const ADDED: [&str; 7] = ["archive", "backup", "convert", "man", "recover", "set-aside", "tls"];

/// Interval between attempts when another process has locked the directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The error that ends a command: etcd's exit status, a message, and advice for the user.
#[derive(Debug)]
struct Failure {
    status: u8,
    text: String,
    advice: Option<&'static str>,
}

impl Failure {
    fn new(status: u8, text: impl ToString) -> Self {
        Self { status, text: text.to_string(), advice: None }
    }

    /// A failure with etcd's exit status for invalid arguments.
    fn arguments(text: impl ToString) -> Self {
        Self::new(128, text)
    }

    /// A failure with etcd's exit status for an unsupported output format.
    fn feature(text: impl ToString) -> Self {
        Self::new(4, text)
    }

    fn advice(self, advice: &'static str) -> Self {
        Self { advice: Some(advice), ..self }
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(1, error)
    }
}

fn import_failure(error: ImportError) -> Failure {
    match error {
        ImportError::Read { file, error } => {
            Failure::new(1, format!("cannot read {}: {error}", file.display()))
                .advice("The file is truncated, damaged or not a backup: save it again.")
        }
        ImportError::NotEtcd(file) => {
            let text = format!("cannot read {}: it is a bbolt database, but not etcd's", file.display());
            Failure::new(1, text).advice("Use a file that `etcdctl snapshot save` has written.")
        }
        other => Failure::new(1, other),
    }
}

fn initial_cluster_failure(error: impl ToString) -> Failure {
    Failure::new(1, error).advice(
        "--initial-cluster names all members as name=URL,name=URL, including this one with its --name and \
         --initial-advertise-peer-urls.",
    )
}

fn restore_failure(error: &RestoreError) -> Failure {
    let advice = match error {
        RestoreError::DataDirNotEmpty(_) => {
            "Choose another directory with --data-dir, or move this one away: nothing is overwritten."
        }
        RestoreError::WalDirExists(_) => {
            "Choose another directory with --wal-dir, or move this one away: nothing is overwritten."
        }
        RestoreError::HashMissing => {
            "The file is truncated or not a backup: save it again. A copy of a member's database has no \
             checksum and needs --skip-hash-check."
        }
        RestoreError::HashMismatch { .. } => "The file is damaged: take another backup.",
        RestoreError::InitialCluster(_) => return initial_cluster_failure(error),
        _ => return Failure::new(1, error),
    };
    Failure::new(1, error).advice(advice)
}

fn main() -> ExitCode {
    cli::signals::end_as_process_1();
    log::start();
    let arguments = match parse() {
        Ok(arguments) => arguments,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            ) =>
        {
            return finish(&error.to_string());
        }
        Err(error) => return failed(&usage_failure(&error)),
    };
    match run(arguments) {
        Ok(text) => finish(&text),
        Err(failure) => failed(&failure),
    }
}

/// Prints the report of a command that is about to fail. Unlike `print!`, this ignores write errors instead
/// of panicking on a closed pipe.
fn print_before_failure(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes());
}

/// Prints the result and returns the exit status. A pipe that the reader has closed early, as `head` does, is
/// not an error.
fn finish(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => failed(&Failure::new(1, error)),
        _ => ExitCode::SUCCESS,
    }
}

/// Reads the command line, and warns of arguments that are ignored.
fn parse() -> Result<Arguments, clap::Error> {
    let tree = cli::surplus::accept(cli::with_go_flags(Arguments::command()), &ADDED);
    let matches = cli::matches(tree, &ADDED, std::env::args_os())?;
    for warning in cli::surplus::warnings(&matches) {
        eprintln!("etcdutl: {warning}");
    }
    Arguments::from_arg_matches(&matches)
}

fn failed(failure: &Failure) -> ExitCode {
    eprintln!("Error: {}", failure.text.replace('\r', "\\r"));
    let line_end = cli::surplus::line_end_advice(&Vec::from_iter(std::env::args_os()));
    for advice in failure.advice.into_iter().chain(line_end) {
        eprintln!("  {advice}");
    }
    ExitCode::from(failure.status)
}

/// Converts a command line error from clap into a failure. Messages that scripts may depend on are worded as
/// in cobra, the parser of etcd's etcdutl.
fn usage_failure(error: &clap::Error) -> Failure {
    let value = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let text = match error.kind() {
        ErrorKind::UnknownArgument => match value(ContextKind::InvalidArg) {
            flag if flag.starts_with('-') => format!("unknown flag: {flag}"),
            word => format!("unexpected argument: {word}"),
        },
        ErrorKind::InvalidSubcommand => {
            let command = value(ContextKind::InvalidSubcommand);
            let text = format!("unknown command {command:?} for \"etcdutl\"");
            match &cli::suggestion::commands(&Arguments::command(), &command)[..] {
                [] => text,
                nearest => format!("{text}\n  Did you mean {}?", nearest.join(", ")),
            }
        }
        _ => error.to_string().trim_start_matches("error: ").trim_end().to_owned(),
    };
    Failure::new(1, text).advice("etcdutl --help lists commands, and etcdutl <command> --help their options.")
}

/// Runs a command, and returns what to print to standard output.
fn run(arguments: Arguments) -> Result<String, Failure> {
    let format = Format::parse(&arguments.write_out)
        .ok_or_else(|| Failure::feature("unsupported output format").advice(Format::ADVICE))?;
    match arguments.command {
        Command::Snapshot { command: Snapshot::Status { file } } => {
            let file = one_file(file, Failure::arguments("snapshot status requires exactly one argument"))?;
            snapshot_status(&file, format)
        }
        Command::Snapshot { command: Snapshot::Restore(flags) } => restore_backup(flags),
        Command::Backup(flags) => backup::run(flags),
        Command::Tls { command } => tls_secret::run(command, format),
        Command::Hashkv { file, rev } => {
            let error = Failure::new(1, format!("accepts 1 arg(s), received {}", file.len()));
            let file = one_file(file, error)?;
            let database = Database::at(&file, "stat", "")?;
            let mut progress = Steps::default();
            let hash = snapshot_db::hash_kv(&RealDisk, &database.file, rev, &mut |done, total| {
                progress.update("reading", done, total);
            });
            drop(progress);
            let hash = hash.map_err(|error| match error {
                HashError::Import(error) => import_failure(error),
                HashError::Range(_) => Failure::new(1, error),
            })?;
            render(format, &hash_fields(hash)).map_err(Failure::feature)
        }
        Command::Defrag { data_dir } => {
            let _owner = KeepOwner::of_existing(&DataDir::new(&data_dir, None));
            let began = Instant::now();
            let mut progress = Steps::default();
            let done = retry_while_locked(arguments.timeout, || {
                maintain::defrag(&data_dir, |done, total| progress.update("writing", done, total))
            });
            drop(progress);
            let done = done.map_err(|error| {
                let directory = data_dir.display();
                Failure::new(1, format!("Failed to defragment etcd data[{directory}] ({error})"))
            })?;
            if let maintain::Outcome::Rewritten(before, after) = done {
                tracing::info!(
                    path = %data_dir.display(),
                    "current-db-size-bytes-diff" = after as i64 - before as i64,
                    "current-db-size-bytes" = after,
                    took = %go::duration(began.elapsed()),
                    "finished defragmenting directory"
                );
            }
            Ok(String::new())
        }
        Command::Migrate { data_dir, target_version, force } => {
            let target = target(&target_version)?;
            let _owner = KeepOwner::of_existing(&DataDir::new(&data_dir, None));
            let done = retry_while_locked(arguments.timeout, || maintain::migrate(&data_dir, target, force))?;
            if done == maintain::Outcome::Unchanged {
                eprintln!("storage version up-to-date");
            }
            Ok(String::new())
        }
        Command::Convert { data_dir, wal_dir, to, target_version } => {
            let (dir, now) = (DataDir::new(&data_dir, wal_dir.as_deref()), SystemTime::now());
            let _owner = KeepOwner::of_existing(&dir);
            let report = match to {
                Layout::Bolt => to_bolt(&dir, target_version, now)?,
                Layout::Native => to_native(&dir, now)?,
                Layout::FirstNative => {
                    let database = to_first_native(&dir, now)?;
                    return Ok(format!("Converted: every release opens {}\n", database.display()));
                }
            };
            Ok(format!("{report}\n"))
        }
        Command::Archive { command } => archive::run(command, format),
        Command::Recover(flags) => recover::recover(flags, format),
        Command::SetAside { data_dir } => set_aside(&data_dir),
        Command::Completion { shell } => {
            let script = cli::completion::script(shell, Arguments::command(), "etcdutl");
            Ok(String::from_utf8_lossy(&script).into_owned())
        }
        Command::Man { directory } => {
            let written = std::fs::create_dir_all(&directory)
                .and_then(|()| clap_mangen::generate_to(Arguments::command(), &directory));
            written.map_err(|error| {
                Failure::new(1, format!("cannot write to {}: {error}", directory.display()))
            })?;
            Ok(String::new())
        }
        Command::Version => Ok(format!(
            "etcdutl version: {VERSION}\nAPI version: 3.7\nKeelson version: {}\n",
            env!("CARGO_PKG_VERSION")
        )),
    }
}

fn snapshot_status(path: &Path, format: Format) -> Result<String, Failure> {
    let database = Database::at(path, "stat", "")?;
    let mut progress = Steps::default();
    let status = snapshot_db::status(&RealDisk, &database.file, &mut |done, total| {
        progress.update("reading", done, total);
    });
    drop(progress);
    let text = render(format, &status_fields(status.map_err(import_failure)?)).map_err(Failure::feature)?;

    // The status of a damaged backup is still printed, because that backup may be the only one.
    verify_checksum(&database.file).inspect_err(|_| print_before_failure(&text))?;
    Ok(text)
}

/// Accepts a backup with the right checksum, and a bare database, which has none.
fn verify_checksum(file: &Path) -> Result<(), Failure> {
    let mut progress = Steps::default();
    let has_checksum =
        check_hash(&RealDisk, file, &mut |what, done, total| progress.update(what, done, total))
            .map_err(|error| restore_failure(&error))?;

    let bytes = file.metadata()?.len();
    if has_checksum || bytes % SECTOR_BYTES == 0 {
        return Ok(());
    }
    Err(Failure::new(1, format!("a length of {bytes} bytes fits neither a backup nor a database")).advice(
        "Its end was cut off, or text was appended: take another backup. If this is the only one, restore it \
         with --skip-hash-check.",
    ))
}

fn one_file(mut files: Vec<PathBuf>, error: Failure) -> Result<PathBuf, Failure> {
    match (files.pop(), files.is_empty()) {
        (Some(file), true) => Ok(file),
        _ => Err(error),
    }
}

/// Parses `--target-version`, which must be exactly `X.Y`.
fn target(text: &str) -> Result<Version, Failure> {
    let parsed = Version::parse(text).filter(|_| text.matches('.').count() == 1);
    parsed.ok_or_else(|| {
        let text = format!("wrong target version format, expected \"X.Y\", got {text:?}");
        Failure::arguments(text)
    })
}

/// Runs `work`, and retries for up to `timeout` while another process has locked the directory. A `timeout`
/// of 0 means no limit.
fn retry_while_locked<T>(
    timeout: Duration,
    mut work: impl FnMut() -> Result<T, MaintainError>,
) -> Result<T, MaintainError> {
    let began = Instant::now();
    loop {
        match work() {
            Err(MaintainError::Storage(error))
                if error.is_locked() && (timeout.is_zero() || began.elapsed() < timeout) =>
            {
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            done => return done,
        }
    }
}

fn restore_backup(Restore { file, member: flags }: Restore) -> Result<String, Failure> {
    let error = Failure::arguments("snapshot restore requires exactly one argument");
    let backup = one_file(file, error)?;
    match (flags.bump_revision > 0, flags.mark_compacted) {
        (true, false) => {
            let text = "--mark-compacted required if --revision-bump > 0";
            return Err(Failure::arguments(text).advice(
                "Add --mark-compacted: watches and caches of the old cluster are then notified that their \
                 revisions are compacted.",
            ));
        }
        (false, true) => {
            let text = "--bump-revision required if --mark-compacted";
            return Err(Failure::arguments(text).advice(
                "Add --bump-revision with more revisions than the old cluster can have created since the \
                 backup, such as 1000000000.",
            ));
        }
        _ => {}
    }

    if backup == Path::new("-") {
        // The copy of the input goes into the workspace. That is on the volume for the data, and the next
        // restore removes it if this one is killed.
        let mut request = restore_request(flags, backup)?;
        let workspace = Workspace::begin(&request).map_err(|error| restore_failure(&error))?;
        let database = Database::from_stdin(workspace.scratch()?)?;
        request.backup.clone_from(&database.file);
        fill_data_dir(workspace, &request)?;
    } else {
        let database = Database::at(&backup, "open", &data_dir_of(&flags))?;
        create_data_dir(&restore_request(flags, database.file.clone())?)?;
    }
    Ok(String::new())
}

/// Renames a data directory to make room for a restore, which never overwrites data. The command exists
/// because the container image has no `mv`.
fn set_aside(path: &Path) -> Result<String, Failure> {
    let dir = DataDir::new(&path.components().collect::<PathBuf>(), None);
    if !dir.member().exists() {
        eprintln!("Nothing was moved: {} has no data.", path.display());
        return Ok(String::new());
    }
    let aside = data_dir::removal::set_data_dir_aside(&dir, SystemTime::now())?;
    Ok(format!("{}\n", aside.display()))
}

fn data_dir_of(flags: &NewMember) -> String {
    match flags.data_dir.as_str() {
        "" => format!("{}.etcd", flags.bootstrap.name),
        directory => directory.to_owned(),
    }
}

fn restore_request(flags: NewMember, backup: PathBuf) -> Result<data_dir::restore::Restore, Failure> {
    Ok(data_dir::restore::Restore {
        backup,
        skip_hash_check: flags.skip_hash_check,
        bump_revision: Some(flags.bump_revision).filter(|bump| *bump > 0),
        ..bootstrap_request(&data_dir_of(&flags), flags.bootstrap)?
    })
}

/// Builds a restore request from the flags that describe the new member. The caller still has to set the
/// backup, the hash check and the revision bump.
fn bootstrap_request(data_dir: &str, flags: Bootstrap) -> Result<data_dir::restore::Restore, Failure> {
    Ok(data_dir::restore::Restore {
        backup: PathBuf::new(),
        data_dir: data_dir.into(),
        wal_dir: Some(flags.wal_dir).filter(|directory| !directory.is_empty()).map(PathBuf::from),
        name: flags.name,
        initial_cluster: parse_initial_cluster(&flags.initial_cluster).map_err(initial_cluster_failure)?,
        token: flags.initial_cluster_token,
        advertise_peer: Url::parse_list(&flags.initial_advertise_peer_urls)
            .map_err(initial_cluster_failure)?,
        skip_hash_check: false,
        bump_revision: None,
        now: SystemTime::now(),
    })
}

fn create_data_dir(request: &data_dir::restore::Restore) -> Result<(), Failure> {
    let workspace = Workspace::begin(request).map_err(|error| restore_failure(&error))?;
    fill_data_dir(workspace, request)
}

fn fill_data_dir(workspace: Workspace, request: &data_dir::restore::Restore) -> Result<(), Failure> {
    let owner = KeepOwner::of_empty(&DataDir::new(&request.data_dir, request.wal_dir.as_deref()));
    let mut progress = Steps::default();
    let restored = restore(workspace, request, &mut |what, done, total| {
        progress.update(what, done, total);
    });
    drop((progress, owner));
    restored.map_err(|error| restore_failure(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdutl_commands_and_flags_match_surface_table() {
        let table = include_str!("../surface/etcdutl.txt");
        let differences = testkit::surface::differences(&Arguments::command(), table);
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }

    #[test]
    fn added_commands_leave_the_abbreviations_of_etcd_unambiguous() {
        let tree = cli::with_go_flags(Arguments::command());
        let is_added = |it: &&clap::Command| it.get_about().unwrap().to_string().ends_with("(Keelson)");
        for command in tree.get_subcommands().filter(is_added) {
            assert!(ADDED.contains(&command.get_name()), "{}", command.get_name());
        }
        let matches = cli::matches(tree, &ADDED, ["etcdutl", "s", "status", "file"].map(Into::into)).unwrap();
        assert_eq!(matches.subcommand_name(), Some("snapshot"));
    }
}
