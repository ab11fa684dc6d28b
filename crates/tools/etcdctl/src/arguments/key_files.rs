//! The commands that keep keys in files: `export`, `apply` and `edit`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::{Past, PlanFlags, integer};

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl export [options] <prefix>",
    after_help = "Keys with leases are left out. Values are not masked. `etcdctl apply` reads the output."
)]
pub struct Export {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Read the state at this revision.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub rev: i64,
    #[command(flatten)]
    pub past: Past,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl apply [options] <file>\n       command | etcdctl apply [options] -\n       \
        etcdctl apply --continue=FILE | --take-back=FILE",
    after_help = "The file looks like this, and may have up to 256 MB and 2 million keys. It needs memory of \
up to three times its size, plus 100 bytes per key.

  version: 1
  prefix: /app/
  keys:
    /app/port: 8080
    /app/limits: '{\"cpu\": 2}'
  end: true

The exit status is 5 if the plan was declined or not carried out completely, or --check has found a \
difference."
)]
pub struct Apply {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Delete the keys that have the prefix, but are not in the file.
    #[arg(long)]
    pub prune: bool,
    /// Write the keys with this prefix instead of the file's.
    #[arg(long, value_name = "PREFIX")]
    pub to_prefix: Option<OsString>,
    /// Like --dry-run, but exit with 5 if anything would change, or a key of the file would be skipped.
    #[arg(long)]
    pub check: bool,
    /// Do not show the changed lines of values in the plan.
    #[arg(long)]
    pub keys_only: bool,
    #[command(flatten)]
    pub plan: PlanFlags,
    /// The --etcd-prefix of the API server, if the file has objects of Kubernetes.
    #[arg(long, default_value = undo::kubernetes::DEFAULT_PREFIX)]
    pub kubernetes_prefix: String,
    /// Directory for temporary files, instead of TMPDIR.
    #[arg(long, value_name = "DIRECTORY")]
    pub temp_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl edit [options] <key>",
    after_help = "The editor is $EDITOR, $VISUAL or vi. The key keeps its lease. If it has changed \
                  meanwhile, nothing is written, the draft is kept, and the exit status is 5."
)]
pub struct Edit {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Write the file byte for byte. Otherwise JSON on one line is indented for the editor and then checked,
    /// and a newline that the editor appends is dropped.
    #[arg(long)]
    pub raw: bool,
}
