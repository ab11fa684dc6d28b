//! Recognizes a container that was configured for Bitnami's etcd image.
//!
//! That image's start script sets the data directory and the client URLs, so Compose files for it leave them
//! out. With etcd's defaults, such a member would ignore its volume, and other containers could not reach it.

use std::path::{Path, PathBuf};
use std::{env, process};

use settings::{Config, Url};
use tracing::warn;

use crate::root_password;

const VOLUME: &str = "/bitnami/etcd";
const VOLUME_PARENT: &str = "/bitnami";

/// Bitnami's start script passes this file to the server if it exists.
const CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";

/// Variables that only Bitnami's start script reads.
const VARIABLES: [&str; 5] = [
    "ALLOW_NONE_AUTHENTICATION",
    "BITNAMI_DEBUG",
    "ETCD_DISASTER_RECOVERY",
    "ETCD_ON_K8S",
    "ETCD_START_FROM_SNAPSHOT",
];

const SET_CLIENT_URLS: &str = "set ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 and \
    ETCD_ADVERTISE_CLIENT_URLS=http://HOST:2379, where HOST is the name by which clients reach this member";

/// Returns an error if Bitnami's volume exists. This is for a member that would start without data in the
/// default directory.
pub fn check_no_volume(config: &Config, has_config_file: bool) -> Result<(), String> {
    // A new volume that is mounted at the parent has no directory `etcd` yet.
    let volume = if Path::new(VOLUME).exists() {
        VOLUME
    } else if Path::new(VOLUME_PARENT).exists() && has_variables() {
        VOLUME_PARENT
    } else {
        return Ok(());
    };

    let fix = if has_config_file {
        format!("Add `data-dir: {VOLUME}/data` to the configuration file")
    } else if listens_only_on_localhost(config) {
        format!(
            "Set ETCD_DATA_DIR={VOLUME}/data. To accept clients from other containers, also {SET_CLIENT_URLS}"
        )
    } else {
        format!("Set ETCD_DATA_DIR={VOLUME}/data")
    };
    Err(format!(
        "{volume} exists, but no data directory is configured. This member would ignore that volume, start \
         empty, and lose its data with the container. {fix}. For details, run \
         \"etcdctl docs docs/operating/docker.md#replace-bitnamis-image\""
    ))
}

/// Returns an error if Bitnami's configuration file exists, and the server was given no configuration file.
pub fn check_no_ignored_config_file(has_config_file: bool) -> Result<(), String> {
    if has_config_file || !Path::new(CONFIG_FILE).is_file() {
        return Ok(());
    }
    Err(format!(
        "{CONFIG_FILE} exists, but only Bitnami's image reads that file automatically. To apply its \
         settings, such as the data directory and TLS, set ETCD_CONFIG_FILE={CONFIG_FILE}"
    ))
}

/// The data directory that Bitnami's start script sets.
pub fn data_dir() -> PathBuf {
    Path::new(VOLUME).join("data")
}

pub fn warn_about_ignored_config_file(has_config_file: bool) {
    if let Err(error) = check_no_ignored_config_file(has_config_file) {
        warn!(error, "ignoring the configuration file of Bitnami's image");
    }
}

/// Some of Bitnami's images override the data directory, so files for them may name one outside any volume.
pub fn warn_about_unused_volume(own_dir: &Path) {
    let bitnami_dir = data_dir().display().to_string();
    warn!(
        "data-dir" = %own_dir.display(),
        cure = format!(
            "set ETCD_DATA_DIR={bitnami_dir}, or change --data-dir or the configuration file if you set the \
             directory there. If this member already has keys that you need, take a backup first, and \
             restore it into the new directory"
        ),
        "the data directory is outside Bitnami's volume, so its data will be lost with the container"
    );
}

pub fn warn_if_unreachable(config: &Config) {
    if has_variables() && listens_only_on_localhost(config) {
        warn!(
            cure = SET_CLIENT_URLS,
            "variables of Bitnami's image are set, but the client port listens only on localhost, so other \
             containers cannot connect"
        );
    }
}

/// Whether Bitnami's start script runs this server. The script reads `ETCD_ROOT_PASSWORD` too, creates the
/// user `root` through the API, and fails if authentication is enabled already. Only the script sets
/// `BITNAMI_ROOT_DIR`; the image does not.
pub fn is_run_by_script() -> bool {
    env::var_os("BITNAMI_ROOT_DIR").is_some()
}

fn has_variables() -> bool {
    // Keelson reads the root password too, so that variable counts only in a container.
    let has_root_password = root_password::is_configured() && process::id() == 1;
    has_root_password || VARIABLES.iter().any(|name| env::var_os(name).is_some())
}

fn listens_only_on_localhost(config: &Config) -> bool {
    let is_local = |url: &Url| url.host() == "localhost" || url.ip().is_some_and(|ip| ip.is_loopback());
    config.listen_client_urls.iter().all(is_local)
}
