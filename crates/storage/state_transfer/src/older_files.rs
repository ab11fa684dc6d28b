//! Continues a transfer that was under way when the member was upgraded.
//!
//! Releases up to 0.9.0 saved each part as a file of its own. The raft log may already depend on these files,
//! so their records are staged as if they had just arrived.

use store::{StageError, Staging, Store};
use types::Revision;

use crate::LoadError;
use crate::format::{FormatError, RequestKind};
use crate::request_files::RequestFiles;

/// Returns the names of the saved parts, in revision order.
pub(crate) fn parts(files: &RequestFiles) -> Result<Vec<String>, LoadError> {
    let names = files.names().map_err(|error| files.unreadable("", error))?;
    Ok(names.into_iter().filter(|name| next_of(name).is_some()).collect())
}

/// Returns the first revision after the part with this file name.
pub(crate) fn next_of(name: &str) -> Option<Revision> {
    let (main, sub) = name.strip_suffix(".part")?.split_once('-')?;
    Some(Revision::new(i64::from_str_radix(main, 16).ok()?, u32::from_str_radix(sub, 16).ok()?))
}

/// Stages the records of the saved `parts`. Each file is removed once its records are durable, so this needs
/// little disk space, and can continue after a crash.
pub(crate) fn stage(
    files: &RequestFiles,
    parts: &[String],
    staging: &mut Staging,
    store: &Store,
) -> Result<(), LoadError> {
    let revision = store.synced().revision;
    for name in parts {
        let position = staging.position(revision);
        if next_of(name).is_some_and(|next| next > position) {
            let Some(RequestKind::Part(part)) = files.read(name)?.kind else {
                return Err(files.damaged(name, FormatError::Unknown));
            };
            let records = part.records().map_err(|error| files.damaged(name, error))?;
            staging.append(store, position, None, &records).map_err(|error| match error {
                StageError::Disk(error) => LoadError::Store(error.into()),
                StageError::Record(_) | StageError::Invalid(_) => files.damaged(name, FormatError::Unknown),
            })?;
            staging.sync().map_err(store::LoadError::from)?;
        }
        files.remove(name).map_err(|error| files.unreadable(name, error))?;
    }
    Ok(())
}
