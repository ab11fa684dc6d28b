//! Runs the commands of the documentation and the files of `deploy/` as users do.
//!
//! * A [`page`] is a Markdown file. Its blocks of commands are run from top to bottom in one shell, without
//!   changes. Their output is compared with the one on the page.
//! * A [`sandbox`] runs the commands of one page. Its only network is a loopback interface, so every port is
//!   free. It resolves the host names of the page, and ends all processes after the test.
//! * [`members`] are the servers that a deployment file describes.
//! * [`needs`] finds out whether the machine has what a test needs, such as `unshare` or Prometheus. If not,
//!   the test counts as ignored.
//!
//! The tests are in `tests/docs_tests`. Those of packages take longer and need more tools, which
//! `cargo xtask deploy` installs.

pub mod members;
pub mod needs;
pub mod page;
pub mod programs;
pub mod sandbox;

use std::path::{Path, PathBuf};

/// A file of the repository.
pub fn repository(path: &str) -> PathBuf {
    // The variable at run time lets one build check the pages of another checkout.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("../..").join(path)
}

/// The text of a file of the repository.
pub fn read(path: &str) -> Result<String, String> {
    std::fs::read_to_string(repository(path)).map_err(|error| format!("{path}: {error}"))
}
