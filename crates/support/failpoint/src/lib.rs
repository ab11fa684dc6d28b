//! Failpoints: points in the code where a test can stop, delay or fail a running server.
//!
//! The names are etcd's, and the interface is that of Go's `gofail`, so that etcd's own test suites can
//! control this server. A build with the feature `enabled` (`cargo build --features failpoints --bin etcd`)
//! reads two environment variables:
//!
//! | variable | meaning |
//! |---|---|
//! | `GOFAIL_FAILPOINTS` | what failpoints do from the start: `raftBeforeSave=sleep("1s");beforeCommit=panic` |
//! | `GOFAIL_HTTP` | the address at which failpoints are listed and changed while the server runs |
//!
//! In other builds, a failpoint is an empty function.

#[cfg(feature = "enabled")]
mod actions;
#[cfg(feature = "enabled")]
mod http;
#[cfg(feature = "enabled")]
mod registry;

/// All failpoints, with the names that etcd has for the corresponding points in its code.
pub const NAMES: &[&str] = &[
    "afterCommit",
    "afterStartDBTxn",
    "afterWritebackBuf",
    "applyAfterOpenSnapshot",
    "applyBeforeOpenSnapshot",
    "beforeApplyOneConfChange",
    "beforeApplyOneEntryNormal",
    "beforeCheckpointInLeaseRenew",
    "beforeCommit",
    "beforeLookupWhenForwardLeaseTimeToLive",
    "beforeLookupWhenLeaseTimeToLive",
    "beforePublishing",
    "beforeRangeStreamChunk",
    "beforeSendWatchResponse",
    "beforeServeHTTPLeaseRenew",
    "beforeStartDBTxn",
    "beforeWritebackBuf",
    "commitAfterPreCommitHook",
    "commitBeforePreCommitHook",
    "compactAfterAcquiredBatchTxLock",
    "compactAfterCommitBatch",
    "compactAfterCommitScheduledCompact",
    "compactAfterSetFinishedCompact",
    "compactBeforeCommitBatch",
    "compactBeforeCommitScheduledCompact",
    "compactBeforeSetFinishedCompact",
    "defragBeforeCopy",
    "defragBeforeRename",
    "defragOpenFileError",
    "defragdbFail",
    "raftAfterApplySnap",
    "raftAfterSave",
    "raftAfterSaveSnap",
    "raftAfterWALRelease",
    "raftBeforeApplySnap",
    "raftBeforeFollowerSend",
    "raftBeforeLeaderSend",
    "raftBeforeSave",
    "raftBeforeSaveSnap",
    "raftBeforeWALSaveSnaphot",
    "walAfterSync",
    "walBeforeSync",
];

/// Marks a failpoint: sleeps or ends the process here if a test has configured the failpoint to do so. `name`
/// is one of [`NAMES`].
#[inline(always)]
pub fn hit(name: &'static str) {
    let _ = error(name);
}

/// Like [`hit`], for async code: a sleep does not block the thread.
#[inline(always)]
pub async fn hit_async(name: &'static str) {
    #[cfg(feature = "enabled")]
    match registry::next(name) {
        Some(actions::Action::Sleep(duration)) => tokio::time::sleep(duration).await,
        Some(action) => drop(registry::carry_out(name, action)),
        None => {}
    }
    #[cfg(not(feature = "enabled"))]
    let _ = name;
}

/// Like [`hit`], but also returns the error that a test has configured, if any. The caller must then fail
/// with that error.
#[inline(always)]
pub fn error(name: &'static str) -> Option<String> {
    #[cfg(feature = "enabled")]
    return registry::next(name).and_then(|action| registry::carry_out(name, action));
    #[cfg(not(feature = "enabled"))]
    {
        let _ = name;
        None
    }
}

/// Applies `GOFAIL_FAILPOINTS` and starts the `GOFAIL_HTTP` server. Fails if either variable is invalid.
pub fn start() -> Result<(), String> {
    #[cfg(feature = "enabled")]
    {
        if let Ok(settings) = std::env::var("GOFAIL_FAILPOINTS") {
            registry::set_all(&settings)?;
        }
        if let Ok(address) = std::env::var("GOFAIL_HTTP") {
            http::serve(&address)?;
        }
    }
    Ok(())
}
