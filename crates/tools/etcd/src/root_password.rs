//! Reads `ETCD_ROOT_PASSWORD`, with which the bootstrap members of a cluster create the user `root`. This
//! serves platforms that can set environment variables but can't run commands after startup. Alternatively,
//! `ETCD_ROOT_PASSWORD_FILE` names a file with the password, such as a mounted secret.

use std::env;

use settings::{ClusterState, Config, Password};
use tracing::warn;

use crate::password::{self, PasswordError};

pub const PASSWORD: &str = "ETCD_ROOT_PASSWORD";

pub const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

/// The password in the environment, if there is one.
///
/// An invalid password is an error only for a member that has no data and bootstraps a cluster, because etcd
/// ignores these variables and wrapper scripts use them for their own purposes. If an interrupted bootstrap
/// still needs the password, the server detects that later and refuses to start.
pub fn from_environment(config: &Config, has_data: bool) -> Result<Option<Password>, PasswordError> {
    if !is_configured() && [PASSWORD, PASSWORD_FILE].map(env::var_os).iter().any(Option::is_some) {
        warn!("{PASSWORD} and {PASSWORD_FILE} are empty; user root is not created");
    }
    let length_min = if has_data { 0 } else { config.auth_min_password_length };
    match password::from_environment("root", PASSWORD, PASSWORD_FILE, length_min) {
        Err(error) if has_data || config.initial_cluster_state == ClusterState::Existing => {
            warn!(%error, "ignored the root password, which is only needed to bootstrap a cluster");
            Ok(None)
        }
        checked => checked,
    }
}

/// Whether `ETCD_ROOT_PASSWORD` or `ETCD_ROOT_PASSWORD_FILE` is set and not empty.
pub fn is_configured() -> bool {
    [PASSWORD, PASSWORD_FILE].iter().any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()))
}
