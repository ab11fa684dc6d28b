//! Flags of earlier releases.
//!
//! etcd ignores a few of them silently. Others it refuses since 3.7, but here the server starts with a
//! warning, because deployment scripts outlive releases. A removed flag that became a plain flag or a feature
//! gate is mapped to that, and one without a successor is ignored. With `--strict-flags` removed flags are
//! refused, as by etcd.
//!
//! Ignoring a flag must not change what kind of server starts. So `--proxy` is accepted only as `off`, and
//! `--discovery` only if it is empty. The environment variables for these two may have other values if the
//! member has data.

use settings::Gate;

use super::table::Flag;

/// Ignored silently, with or without `=value`.
pub const IGNORED: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// The replacement of a removed flag.
#[derive(Clone, Copy)]
pub enum Replacement {
    /// A flag with another name.
    Flag(&'static Flag),
    Gate(Gate),
    /// A CA that must have signed the certificates of all clients, or with prefix `peer-` those of all
    /// members.
    TrustedCa(&'static str),
    /// No replacement. The flag was a boolean.
    DroppedSwitch,
    /// No replacement. The flag took a value.
    Dropped,
    /// No replacement. Only this value is accepted.
    Only(&'static str),
}

impl Replacement {
    /// Whether the flag took a value only after `=`.
    pub fn is_bool(self) -> bool {
        match self {
            Replacement::Flag(flag) => flag.is_bool(),
            Replacement::Gate(_) | Replacement::DroppedSwitch => true,
            Replacement::TrustedCa(_) | Replacement::Dropped | Replacement::Only(_) => false,
        }
    }
}

/// Removed flags, except those that only lost the prefix `experimental-`.
const REMOVED: [(&str, Replacement); 25] = [
    ("experimental-initial-corrupt-check", Replacement::Gate(Gate::InitialCorruptCheck)),
    ("experimental-compact-hash-check-enabled", Replacement::Gate(Gate::CompactHashCheck)),
    ("experimental-enable-lease-checkpoint", Replacement::Gate(Gate::LeaseCheckpoint)),
    ("experimental-enable-lease-checkpoint-persist", Replacement::Gate(Gate::LeaseCheckpointPersist)),
    ("experimental-txn-mode-write-with-shared-buffer", Replacement::Gate(Gate::TxnModeWriteWithSharedBuffer)),
    ("experimental-stop-grpc-service-on-defrag", Replacement::Gate(Gate::StopGrpcServiceOnDefrag)),
    ("experimental-set-member-localaddr", Replacement::Gate(Gate::SetMemberLocalAddr)),
    ("experimental-enable-v2v3", Replacement::Dropped),
    ("experimental-wait-cluster-ready-timeout", Replacement::Dropped),
    ("enable-v2", Replacement::DroppedSwitch),
    ("debug", Replacement::DroppedSwitch),
    ("log-package-levels", Replacement::Dropped),
    ("proxy", Replacement::Only("off")),
    ("proxy-failure-wait", Replacement::Dropped),
    ("proxy-refresh-interval", Replacement::Dropped),
    ("proxy-dial-timeout", Replacement::Dropped),
    ("proxy-write-timeout", Replacement::Dropped),
    ("proxy-read-timeout", Replacement::Dropped),
    ("discovery-proxy", Replacement::Dropped),
    ("discovery", Replacement::Only("")),
    ("next-cluster-version-compatible", Replacement::DroppedSwitch),
    ("ca-file", Replacement::TrustedCa("")),
    ("client-transport-security.ca-file", Replacement::TrustedCa("")),
    ("peer-ca-file", Replacement::TrustedCa("peer-")),
    ("peer-transport-security.ca-file", Replacement::TrustedCa("peer-")),
];

/// The replacement of the removed flag or configuration key `name`. `None` if there never was one.
pub fn replacement(name: &str) -> Option<Replacement> {
    let listed = REMOVED.iter().find_map(|(removed, replacement)| (*removed == name).then_some(*replacement));
    let renamed = || {
        let today = match name {
            "log-output" => "log-outputs",
            name => name.strip_prefix("experimental-")?,
        };
        Flag::find(today).map(Replacement::Flag)
    };
    listed.or_else(renamed)
}
