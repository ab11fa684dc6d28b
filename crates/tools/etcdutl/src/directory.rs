//! The commands that change the data directory of a stopped member.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use cli::progress::Steps;
use data_dir::DataDir;
use data_dir::convert::{Version, to_bolt, to_native};
use data_dir::maintain::{self, MaintainError};
use types::go;

use crate::arguments::Layout;
use crate::failure::Failure;
use crate::owner::KeepOwner;

/// Interval between attempts when another process has locked the directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub fn defrag(data_dir: &Path, timeout: Duration) -> Result<String, Failure> {
    let _owner = KeepOwner::of_existing(&DataDir::new(data_dir, None));
    let began = Instant::now();
    let mut progress = Steps::default();
    let done = retry_while_locked(timeout, || {
        maintain::defrag(data_dir, |done, total| progress.update("writing", done, total))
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

pub fn migrate(
    data_dir: &Path,
    target_version: &str,
    force: bool,
    timeout: Duration,
) -> Result<String, Failure> {
    let target = target(target_version)?;
    let _owner = KeepOwner::of_existing(&DataDir::new(data_dir, None));
    let done = retry_while_locked(timeout, || maintain::migrate(data_dir, target, force))?;
    if done == maintain::Outcome::Unchanged {
        eprintln!("storage version up-to-date");
    }
    Ok(String::new())
}

pub fn convert(dir: &DataDir, to: Layout, target_version: Option<Version>) -> Result<String, Failure> {
    let now = SystemTime::now();
    let _owner = KeepOwner::of_existing(dir);
    let report = match to {
        Layout::Bolt => to_bolt(dir, target_version, now)?,
        Layout::Native => to_native(dir, now)?,
    };
    Ok(format!("{report}\n"))
}

/// Renames a data directory to make room for a restore, which never overwrites data. The command exists
/// because the container image has no `mv`.
pub fn set_aside(path: &Path) -> Result<String, Failure> {
    let dir = DataDir::new(&path.components().collect::<PathBuf>(), None);
    if !dir.member().exists() {
        eprintln!("Nothing was moved: {} has no data.", path.display());
        return Ok(String::new());
    }
    let aside = data_dir::removal::set_data_dir_aside(&dir, SystemTime::now())?;
    Ok(format!("{}\n", aside.display()))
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
