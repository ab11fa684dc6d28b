//! The commands that manage and maintain the members of a cluster.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use types::go;

use super::{Arguments, integer};

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Adds a member
    #[command(override_usage = "etcdctl member add [options] <name> --peer-urls=<URLs>")]
    Add {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Peer URLs of the member, separated by commas.
        #[arg(long, default_value = "")]
        peer_urls: String,
        /// Add the member as a learner, which does not vote.
        #[arg(long)]
        learner: bool,
        /// Promote the learner as soon as it has caught up (Keelson).
        #[arg(long)]
        promote: bool,
    },
    /// Removes a member
    #[command(override_usage = "etcdctl member remove [options] <id or name>")]
    Remove(Arguments),
    /// Changes the peer URLs of a member
    #[command(override_usage = "etcdctl member update [options] <id or name> --peer-urls=<URLs>")]
    Update {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Peer URLs of the member, separated by commas.
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
    /// Lists the members
    List {
        /// l for a linearizable read, s for a serializable one, which needs no quorum but may be stale.
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Promotes a learner to a voting member
    #[command(override_usage = "etcdctl member promote [options] <id or name>")]
    Promote(Arguments),
    /// Lets a member that has lost its data rejoin under a new ID (Keelson)
    #[command(override_usage = "etcdctl member replace [options] <id or name>")]
    Replace(Arguments),
    /// Checks that the cluster can accept writes without a member (Keelson)
    #[command(override_usage = "etcdctl member ok-to-stop [options] <id or name>")]
    #[command(after_help = "The exit status is 0 if the member can be stopped, and 10 if not. The \
        command does not stop the member.\n\n\
        A successful check reserves nothing, even with --wait. Checks that run on several machines at once \
        can all succeed, so automation must check and restart one member at a time.")]
    OkToStop {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Repeat the check for up to this long, such as 2m, until it passes.
        #[arg(long, default_value = "0s", value_parser = go::parse_duration)]
        wait: Duration,
    },
    /// Adds and removes members until the cluster matches the given list (Keelson)
    #[command(override_usage = "etcdctl member set [options] <name=peer URL,...>")]
    Set {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Print the steps, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Timeout for all steps together.
        #[arg(long, default_value = "10m", value_parser = go::parse_duration)]
        timeout: Duration,
    },
}

#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub struct Endpoints {
    /// Use the endpoints of all members.
    #[arg(long, global = true)]
    pub cluster: bool,
    #[command(subcommand)]
    pub command: Endpoint,
}

#[derive(Debug, Subcommand)]
pub enum Endpoint {
    /// Checks that each endpoint can commit a proposal
    Health,
    /// Shows the status of each endpoint
    Status,
    /// Prints the hash of each endpoint's key-value history
    Hashkv {
        /// Revision up to which to hash; 0 means the latest.
        #[arg(long, default_value = "0", value_parser = integer)]
        rev: i64,
    },
    /// Replaces a member's data with a copy from another member (Keelson)
    Refetch {
        /// Name or ID of a member that has the right data.
        #[arg(long)]
        from: Option<OsString>,
    },
    /// Resolves a split brain (TWO HISTORIES) by keeping this endpoint's data (Keelson)
    Keep,
}

#[derive(Debug, Subcommand)]
pub enum Alarm {
    /// Clears all alarms
    Disarm(Arguments),
    /// Lists alarms
    List(Arguments),
}

#[derive(Args, Debug)]
pub struct Defrag {
    /// Use the endpoints of all members.
    #[arg(long)]
    pub cluster: bool,
    /// Deprecated: runs `etcdutl defrag` for the data directory of a stopped member.
    #[arg(long)]
    pub data_dir: Option<OsString>,
}

#[derive(Debug, Subcommand)]
pub enum Downgrade {
    /// Checks whether a downgrade is possible
    #[command(override_usage = "etcdctl downgrade validate [options] <version>")]
    Validate(Arguments),
    /// Starts a downgrade
    #[command(override_usage = "etcdctl downgrade enable [options] <version>")]
    Enable(Arguments),
    /// Cancels a downgrade
    Cancel,
}
