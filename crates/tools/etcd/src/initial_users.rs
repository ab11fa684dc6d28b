//! Reads the passwords of `--initial-users`, and rejects settings with which creating the users would fail.

use std::collections::BTreeMap;

use settings::{ClusterState, Config, InitialUser, Password};
use tracing::warn;

use crate::password;

/// An upper bound for the bytes that a log entry needs beside a user's name and prefix, such as those of the
/// password's hash.
const ENTRY_OVERHEAD_BYTES: usize = 200;

/// Fills in the passwords of [`Config::initial_users`]. The root password must have been read before.
///
/// A member without data needs them unless it is told to join, because it may have to bootstrap. That
/// includes a member that has lost its data. If an interrupted bootstrap still needs one, the server detects
/// that later and refuses to start.
pub fn read_passwords(config: &mut Config, has_data: bool) -> Result<(), String> {
    if !has_data && config.initial_cluster_state == ClusterState::New {
        return read_for_bootstrap(config).map_err(|problem| format!("--initial-users: {problem}"));
    }
    for user in &mut config.initial_users {
        user.password = read(user, 0).unwrap_or_else(|error| {
            warn!(%error, "ignored a password of --initial-users, which only a bootstrap needs");
            None
        });
    }
    Ok(())
}

fn read_for_bootstrap(config: &mut Config) -> Result<(), String> {
    check(config)?;
    for user in &mut config.initial_users {
        user.password = read(user, config.auth_min_password_length).map_err(|error| error.to_string())?;
        if user.password.is_none() {
            let [variable, file_variable] = user.password_variables();
            return Err(format!("user {} has no password; set {variable} or {file_variable}", user.name));
        }
    }
    Ok(())
}

fn read(user: &InitialUser, length_min: usize) -> Result<Option<Password>, password::PasswordError> {
    let [variable, file_variable] = user.password_variables();
    password::from_environment(&user.name, &variable, &file_variable, length_min)
}

fn check(config: &Config) -> Result<(), String> {
    if config.initial_users.is_empty() {
        return Ok(());
    }
    if config.leaves_root_to_script {
        return Err(
            "Bitnami's start script creates root, so the server can't create users; remove the flag, \
                    and run `etcdctl user add NAME --readwrite=PREFIX`"
                .into(),
        );
    }
    if config.root_password.is_none() {
        return Err(
            "users need authentication; also set ETCD_ROOT_PASSWORD or ETCD_ROOT_PASSWORD_FILE".into()
        );
    }

    for InitialUser { name, prefixes, .. } in &config.initial_users {
        // A permission has the prefix twice, and the grant of a role has the name twice.
        let longest = prefixes.iter().map(String::len).max().unwrap_or_default();
        if 2 * (name.len() + longest) + ENTRY_OVERHEAD_BYTES > config.max_request_bytes {
            return Err(format!("the name or a prefix of user {name} is too long for --max-request-bytes"));
        }
    }

    let mut owners = BTreeMap::new();
    for user in &config.initial_users {
        for variable in user.password_variables() {
            if let Some(other) = owners.insert(variable.clone(), &user.name) {
                return Err(format!(
                    "the users {other} and {} would share {variable}; rename one",
                    user.name
                ));
            }
        }
    }
    Ok(())
}
