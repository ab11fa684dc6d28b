//! The commands that read, write and watch keys, and manage leases.

use std::ffi::OsString;

use clap::{Args, Parser, Subcommand};

use super::{Arguments, Past, integer};

#[derive(Args, Debug)]
#[command(override_usage = "etcdctl get [options] <key> [range_end]")]
pub struct Get {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// l (linearizable) or s (serializable).
    ///
    /// A serializable read needs no quorum, but may be stale.
    #[arg(long, value_name = "l|s", default_value = "l")]
    pub consistency: String,
    /// Order of the results: ASCEND or DESCEND.
    #[arg(long, default_value = "")]
    pub order: String,
    /// Sort by CREATE, KEY, MODIFY, VALUE, or VERSION.
    #[arg(long, value_name = "FIELD", default_value = "")]
    pub sort_by: String,
    /// Maximum number of keys; 0 means all.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub limit: i64,
    /// Select all keys with this prefix.
    #[arg(long)]
    pub prefix: bool,
    /// Select all keys from this one on, in byte order.
    #[arg(long)]
    pub from_key: bool,
    /// Read the state at this revision.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub rev: i64,
    /// Return only the keys.
    #[arg(long)]
    pub keys_only: bool,
    /// Return only the number of keys.
    #[arg(long)]
    pub count_only: bool,
    /// Print only the values (format simple).
    #[arg(long)]
    pub print_value_only: bool,
    /// Minimum create revision.
    #[arg(long, value_name = "REV", hide_short_help = true, default_value = "0", value_parser = integer)]
    pub min_create_rev: i64,
    /// Maximum create revision.
    #[arg(long, value_name = "REV", hide_short_help = true, default_value = "0", value_parser = integer)]
    pub max_create_rev: i64,
    /// Minimum modification revision.
    #[arg(long, value_name = "REV", hide_short_help = true, default_value = "0", value_parser = integer)]
    pub min_mod_rev: i64,
    /// Maximum modification revision.
    #[arg(long, value_name = "REV", hide_short_help = true, default_value = "0", value_parser = integer)]
    pub max_mod_rev: i64,
    /// Stream the results; requires a server with version 3.7.
    #[arg(long)]
    pub stream: bool,
    #[command(flatten)]
    pub past: Past,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl put [options] <key> <value>\n       command | etcdctl put [options] <key>",
    after_help = "Without <value>, the value is read from standard input. Put -- before a value that begins \
        with a dash."
)]
pub struct Put {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// ID of the lease to attach to the key.
    #[arg(long, default_value = "0")]
    pub lease: String,
    /// Delete the key after this time, as in 60 or 10m (Keelson).
    ///
    /// The key gets a new lease with this time to live. A number is a number of seconds.
    #[arg(long, value_name = "TIME", value_parser = ttl_secs)]
    pub ttl: Option<i64>,
    /// Print the previous key-value pair.
    #[arg(long)]
    pub prev_kv: bool,
    /// Keep the current value.
    #[arg(long)]
    pub ignore_value: bool,
    /// Keep the current lease.
    #[arg(long)]
    pub ignore_lease: bool,
}

#[derive(Args, Debug)]
#[command(override_usage = "etcdctl del [options] <key> [range_end]")]
pub struct Delete {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Select all keys with this prefix.
    #[arg(long)]
    pub prefix: bool,
    /// Print the deleted key-value pairs.
    #[arg(long)]
    pub prev_kv: bool,
    /// Select all keys from this one on, in byte order.
    #[arg(long)]
    pub from_key: bool,
    /// Delete a range without a warning or a delay.
    #[arg(long)]
    pub range: bool,
    /// List the keys instead of deleting them (Keelson).
    #[arg(long)]
    pub dry_run: bool,
    /// Show the number of keys, and prompt first (Keelson).
    #[arg(long)]
    pub confirm: bool,
    /// Delete without a prompt or a delay (Keelson).
    #[arg(long, short)]
    pub yes: bool,
}

#[derive(Args, Debug)]
#[command(
    after_long_help = "Standard input has three paragraphs, each ended by an empty line: comparisons, \
the requests to run if all are true, and
the requests to run otherwise. Keys and values in comparisons are quoted.

  value(\"k\") = \"v\"        or version, create, mod, lease; and != < >
  mod(\"k\") > \"0\"

  put k \"new value\"
  get k

  del k"
)]
pub struct Txn {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Prompt for input.
    #[arg(long, short)]
    pub interactive: bool,
}

#[derive(Args, Debug)]
#[command(override_usage = "etcdctl watch [options] <key> [range_end] [-- command [arguments]]")]
pub struct Watch {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Command to run for each event, with the event in ETCD_WATCH_KEY and other variables.
    #[arg(last = true, hide = true)]
    pub exec: Vec<OsString>,
    /// Read watch commands from standard input, one per line.
    #[arg(long, short)]
    pub interactive: bool,
    /// Select all keys with this prefix.
    #[arg(long)]
    pub prefix: bool,
    /// First revision to watch.
    #[arg(long, default_value = "0", value_parser = integer)]
    pub rev: i64,
    /// Print the previous key-value pair of each change.
    #[arg(long)]
    pub prev_kv: bool,
    /// Request periodic progress notifications.
    #[arg(long)]
    pub progress_notify: bool,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "etcdctl compaction [options] <revision>\n       etcdctl compaction [options] --current"
)]
pub struct Compaction {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Wait until the old revisions are removed from the storage.
    #[arg(long)]
    pub physical: bool,
    /// Compact to the current revision, which discards all history (Keelson).
    #[arg(long)]
    pub current: bool,
}

#[derive(Debug, Subcommand)]
pub enum Lease {
    /// Grants a lease
    #[command(override_usage = "etcdctl lease grant [options] <seconds>")]
    Grant(Arguments),
    /// Revokes a lease and deletes its keys
    #[command(override_usage = "etcdctl lease revoke [options] <lease ID>")]
    Revoke(Arguments),
    /// Shows the remaining time to live
    #[command(override_usage = "etcdctl lease timetolive [options] <lease ID>")]
    Timetolive {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Include the attached keys.
        #[arg(long)]
        keys: bool,
    },
    /// Lists all leases
    List {
        /// Include the time left, the keys, and the user and address of the last renewal (Keelson).
        #[arg(long, short)]
        long: bool,
    },
    /// Renews a lease until the command is stopped
    #[command(override_usage = "etcdctl lease keep-alive [options] <lease ID>")]
    KeepAlive {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Renew the lease once and exit.
        #[arg(long)]
        once: bool,
    },
}

/// An operation of a transaction in text form.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
pub enum Operation {
    Put(Put),
    Get(Box<Get>),
    Del(Delete),
}

/// A command of an interactive watch session.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
pub enum WatchLine {
    Watch(Watch),
    Progress,
}

/// Parses a positive number of seconds, or a duration such as `10m` or `7d`.
fn ttl_secs(text: &str) -> Result<i64, String> {
    let duration = human_time::parse_duration(text).ok().filter(|duration| duration.subsec_nanos() == 0);
    let secs = text.parse().ok().or_else(|| i64::try_from(duration?.as_secs()).ok());
    secs.filter(|secs| *secs > 0)
        .ok_or_else(|| "write a positive number of seconds, as in 60, 10m or 7d".into())
}
