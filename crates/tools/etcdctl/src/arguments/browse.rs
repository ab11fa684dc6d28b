//! The commands that list keys: `ls`, `tree` and `du`.

use std::ffi::OsString;

use clap::Args;

use super::{Keys, Past, integer};

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl ls [options] [prefix]",
    after_help = "The argument is always a prefix, and can be combined with --match. Only keys that you \
                  have permission to read are listed. At a terminal, keys with invisible characters are \
                  quoted. In a pipe, only keys with control characters or invalid UTF-8 are quoted."
)]
pub struct Ls {
    #[command(flatten)]
    pub keys: Keys,
    /// List only the keys whose value contains this text (case-sensitive). JSON is also searched in its
    /// indented form, and with escapes decoded.
    #[arg(long, value_name = "TEXT")]
    pub contains: Option<OsString>,
    /// Also show each key's last modified revision, version, value size and lease.
    #[arg(long, short)]
    pub long: bool,
    /// Read the state at this revision.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub rev: i64,
    #[command(flatten)]
    pub past: Past,
}

#[derive(Args, Debug)]
#[command(override_usage = "etcdctl tree [options] [prefix]")]
pub struct Tree {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Separator between the parts of a key.
    #[arg(long, default_value = "/")]
    pub separator: String,
    /// Number of levels to show below the prefix; 0 shows all levels.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub depth: i64,
    /// Read the state at this revision.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub rev: i64,
    #[command(flatten)]
    pub past: Past,
}

#[derive(Args, Debug)]
#[command(override_usage = "etcdctl du [options] [prefix]")]
pub struct Du {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Separator between the parts of a key.
    #[arg(long, default_value = "/")]
    pub separator: String,
    /// Number of levels below the prefix by which keys are grouped.
    #[arg(long, default_value = "1", value_parser = integer)]
    pub depth: i64,
}
