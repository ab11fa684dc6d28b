//! `snapshot restore`, and the steps that it shares with the other commands that create a data directory.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cli::progress::Steps;
use data_dir::DataDir;
use data_dir::restore::{Layout, Workspace, restore};
use initial_cluster::{Url, parse_initial_cluster};

use crate::arguments::{Bootstrap, NewMember, Restore, RestoredLayout};
use crate::command_line::one_file;
use crate::database::Database;
use crate::failure::{Failure, initial_cluster_failure, restore_failure};
use crate::owner::KeepOwner;

pub fn restore_backup(Restore { file, member: flags }: Restore) -> Result<String, Failure> {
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
                "Add --bump-revision with a number that exceeds the revisions that the old cluster can \
                 have created since the backup, such as 1000000000.",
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

fn data_dir_of(flags: &NewMember) -> String {
    match flags.data_dir.as_str() {
        "" => format!("{}.etcd", flags.bootstrap.name),
        directory => directory.to_owned(),
    }
}

pub fn restore_request(flags: NewMember, backup: PathBuf) -> Result<data_dir::restore::Restore, Failure> {
    Ok(data_dir::restore::Restore {
        backup,
        layout: match flags.to {
            RestoredLayout::Bolt => Layout::Bolt,
            RestoredLayout::Native => Layout::Native,
        },
        skip_hash_check: flags.skip_hash_check,
        bump_revision: Some(flags.bump_revision).filter(|bump| *bump > 0),
        ..bootstrap_request(&data_dir_of(&flags), flags.bootstrap)?
    })
}

/// Builds a restore request from the flags that describe the new member. The caller still has to set the
/// backup, the hash check and the revision bump.
pub fn bootstrap_request(data_dir: &str, flags: Bootstrap) -> Result<data_dir::restore::Restore, Failure> {
    Ok(data_dir::restore::Restore {
        backup: PathBuf::new(),
        data_dir: data_dir.into(),
        wal_dir: Some(flags.wal_dir).filter(|directory| !directory.is_empty()).map(PathBuf::from),
        layout: Layout::default(),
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

pub fn create_data_dir(request: &data_dir::restore::Restore) -> Result<(), Failure> {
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
