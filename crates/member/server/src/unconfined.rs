//! Replaces module `confine` on systems without Landlock.

use std::process::ExitCode;

use settings::Config;

/// The argument with which the server's binary runs [`probe_landlock`] and nothing else.
pub const PROBE_COMMAND: &str = "--internal-probe-landlock";

pub(crate) fn confine_if_enabled(_: &Config) {
    tracing::info!("file access is not restricted: only Linux has Landlock");
}

pub fn probe_landlock() -> ExitCode {
    ExitCode::FAILURE
}
