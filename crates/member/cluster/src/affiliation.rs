//! The file in which a member without data remembers its cluster: see [`Affiliation`].

use std::io::{self, ErrorKind, IoSlice};
use std::path::PathBuf;

use cluster_policy::rejoin::Affiliation;
use disk::{Disk, RealDisk};
use serde::{Deserialize, Serialize};
use settings::{Config, show_cluster};

#[derive(Serialize, Deserialize)]
struct File {
    /// See [`flags`]. Release 0.3.0 lacks it.
    flags: Option<String>,
    #[serde(flatten)]
    affiliation: Affiliation,
}

/// The flags that say which cluster is meant. An operator who changes them overrules what the member remembers.
fn flags(config: &Config) -> String {
    // With discovery, the list is known only during a start.
    let listed = config
        .discovery
        .is_none()
        .then(|| show_cluster(&config.initial_cluster));
    let (state, token) = (config.initial_cluster_state, &config.initial_cluster_token);
    format!("{state:?} {token} {}", listed.unwrap_or_default())
}

pub fn path(config: &Config) -> PathBuf {
    config.member_dir().join("replacement.json")
}

/// `None` if there is no file for these flags.
///
/// # Errors
/// If the file exists and can't be read. The member must not found a cluster then.
pub fn load(config: &Config) -> io::Result<Option<Affiliation>> {
    let json: Vec<u8> = match RealDisk.open(&path(config)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => disk::read_file(&*file?)?,
    };
    let file: File = serde_json::from_slice(&json)?;
    Ok(file
        .flags
        .is_none_or(|it| it == flags(config))
        .then_some(file.affiliation))
}

pub fn save(config: &Config, affiliation: &Affiliation) -> io::Result<()> {
    let json = serde_json::to_vec(&File {
        flags: Some(flags(config)),
        affiliation: affiliation.clone(),
    })?;
    RealDisk.create_dir_all(&config.member_dir())?;
    disk::replace_file(&RealDisk, &path(config), &[IoSlice::new(&json)])
}

pub fn remove(config: &Config) -> io::Result<()> {
    match RealDisk.remove(&path(config)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
