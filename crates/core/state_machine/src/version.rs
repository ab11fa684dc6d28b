//! The cluster version, the storage version, and downgrades.
//!
//! The cluster version is the lowest minor version among the members. It decides which kinds of requests may
//! go into the log. The storage version follows the cluster version, decides which records may be in the
//! tables, and is stored from 3.6 on. In etcd, each member updates its storage version some seconds after the
//! cluster version. In Keelson, the same entry sets both on all members.
//!
//! The leader compares these versions with those that the members report: see [`ClusterVersion::next`] and
//! [`ClusterVersion::is_downgraded`]. The cluster version only rises, except in a downgrade, which lowers it
//! by one minor version so that older members can join again. It does not rise while a downgrade is in
//! progress.
//!
//! Every kind of request that Keelson proposes is known to etcd 3.5. So a Keelson member can run at an older
//! cluster version without being replaced, and several downgrades can follow each other. etcd allows the next
//! downgrade only when every member runs the release that was the target of the last one.

use std::fmt;

use auth::TreeOrder;
use bytes::Bytes;
use mvcc::{Head, Table};
use serde::{Deserialize, Serialize};
use types::ErrorKind;

use crate::{RestoreError, json::to_go_json};

const CLUSTER_VERSION: &[u8] = b"clusterVersion";
const DOWNGRADE: &[u8] = b"downgrade";
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The etcd version of this release, and the highest cluster version that it sets.
pub const NEWEST: Version = Version::minor(3, 7);

/// The newest cluster version whose entries and tables this machine understands. Version 3.8 uses the same
/// formats as 3.7.
const NEWEST_READABLE: Version = Version::minor(3, 8);

/// The oldest cluster version at which Keelson members can run.
pub const OLDEST: Version = Version::minor(3, 5);

/// The cluster version that is set while the version of some member is unknown.
const LOWEST: Version = Version::minor(3, 0);

/// The first version that records its storage version.
const FIRST_STORAGE_VERSION: Version = Version::minor(3, 6);

/// The first etcd version that orders its permission tree by both the start and the end of each key range.
const FIRST_TREE_BY_START_AND_END: Version = Version::minor(3, 7);

/// The storage version of data that does not record one.
const DEFAULT_STORAGE_VERSION: Version = Version::minor(3, 5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub struct Version {
    pub major: u64,
    pub minor: u64,
    pub patch: u64,
}

impl Version {
    const fn minor(major: u64, minor: u64) -> Self {
        Version { major, minor, patch: 0 }
    }

    /// Reads `X.Y` or `X.Y.Z`; a pre-release or build suffix is dropped.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let mut parts = numbers.split('.').map(|part| part.parse::<u64>().ok());
        let (major, minor) = (parts.next()??, parts.next()??);
        let patch = parts.next().unwrap_or(Some(0))?;
        parts.next().is_none().then_some(Version { major, minor, patch })
    }

    /// The version without its patch number. Versions of members are compared in this form.
    pub fn minor_version(self) -> Self {
        Version { patch: 0, ..self }
    }

    /// `X.Y`, as logs and messages show versions.
    pub fn major_minor(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// Returns the previous minor version. That is the only valid target of a downgrade from `self`, and the
    /// oldest cluster version at which etcd release `self` can run.
    pub fn below(self) -> Option<Self> {
        Some(Version::minor(self.major, self.minor.checked_sub(1)?))
    }

    /// Refuses a cluster version at which this member cannot run.
    pub(crate) fn check_cluster(self) -> Result<Self, String> {
        if self.minor_version() > NEWEST_READABLE {
            Err(format!(
                "invalid downgrade; server version is lower than determined cluster version: {NEWEST}, {self}"
            ))
        } else {
            Ok(self)
        }
    }

    /// Refuses a storage version whose tables may hold data that this member does not understand.
    fn check_storage(self) -> Result<Self, String> {
        if self.minor_version() > NEWEST_READABLE {
            Err(format!("version \"{self}\" is not supported"))
        } else {
            Ok(self)
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A requested downgrade. It is stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downgrade {
    /// The cluster version after the downgrade, such as `3.6.0`; empty when none is in progress.
    #[serde(rename = "target-version")]
    pub target_version: String,
    pub enabled: bool,
}

/// The requested downgrade cannot be carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot downgrade from cluster version {cluster}, lowest server version {lowest}, to {target:?}")]
pub struct BadTarget {
    cluster: Version,
    lowest: Version,
    target: String,
}

/// The cluster version, the storage version and the downgrade state, as stored in the tables `cluster` and
/// `meta`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterVersion {
    version: Option<Version>,
    downgrade: Downgrade,
    storage: Option<Version>,
}

impl ClusterVersion {
    /// Loads a row of the table `cluster` or `meta`. Unknown keys are ignored.
    pub(crate) fn load(&mut self, table: Table, key: &Bytes, value: &Bytes) -> Result<(), RestoreError> {
        let version = |check: fn(Version) -> Result<Version, String>| {
            let version = std::str::from_utf8(value).ok().and_then(Version::parse);
            let checked = version.ok_or_else(|| "not a version".to_owned()).and_then(check);
            checked.map_err(|reason| RestoreError::new(table, key, reason))
        };
        match (table, &key[..]) {
            (Table::Cluster, CLUSTER_VERSION) => self.version = Some(version(Version::check_cluster)?),
            (Table::Meta, STORAGE_VERSION) => self.storage = Some(version(Version::check_storage)?),
            (Table::Cluster, DOWNGRADE) => {
                self.downgrade =
                    serde_json::from_slice(value).map_err(|error| RestoreError::new(table, key, error))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The cluster version, once the first leader has determined it.
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Returns the order in which the cluster's etcd members keep permissions, which changed in 3.7. The
    /// cluster version selects the order, because it stays below 3.7 as long as any member is older.
    pub(crate) fn tree_order(&self) -> TreeOrder {
        match self.version {
            Some(version) if version >= FIRST_TREE_BY_START_AND_END => TreeOrder::StartAndEnd,
            _ => TreeOrder::Start,
        }
    }

    /// The state of the downgrade. `enabled` is `false` if none is in progress.
    pub fn downgrade(&self) -> &Downgrade {
        &self.downgrade
    }

    /// The storage version. It is stored from 3.6 on, and is 3.5 otherwise.
    pub fn storage(&self) -> Option<Version> {
        self.storage.or(self.version.map(|_| DEFAULT_STORAGE_VERSION))
    }

    /// Returns the cluster version that the leader has to set, if it must change. `servers` has each member's
    /// version, or `None` if that version is unknown.
    pub fn next(
        &self,
        servers: impl IntoIterator<Item = Option<Version>>,
    ) -> Result<Option<Version>, BadTarget> {
        let servers: Option<Vec<Version>> = servers.into_iter().collect();
        let lowest = servers.and_then(|servers| servers.into_iter().min());
        let lowest = lowest.map(Version::minor_version);
        match (self.version, lowest) {
            (None, lowest) => Ok(Some(lowest.unwrap_or(LOWEST))),
            (Some(_), None) => Ok(None),
            (Some(cluster), Some(lowest)) if self.downgrade.enabled => {
                self.next_in_downgrade(cluster, lowest)
            }
            (Some(cluster), Some(lowest)) => {
                Ok(Some(lowest).filter(|lowest| *lowest > cluster && lowest.major == cluster.major))
            }
        }
    }

    fn next_in_downgrade(&self, cluster: Version, lowest: Version) -> Result<Option<Version>, BadTarget> {
        match Version::parse(&self.downgrade.target_version) {
            Some(target) if target == cluster => Ok(None),
            Some(target) if cluster.below() == Some(target) && target <= lowest => Ok(Some(target)),
            _ => Err(BadTarget { cluster, lowest, target: self.downgrade.target_version.clone() }),
        }
    }

    /// Whether a downgrade is in progress and all members run its target version.
    pub fn is_downgraded(&self, servers: impl IntoIterator<Item = Option<Version>>) -> bool {
        let target = Version::parse(&self.downgrade.target_version);
        let arrived = |server: Option<Version>| server.map(Version::minor_version) == target;
        self.downgrade.enabled && target.is_some() && servers.into_iter().all(arrived)
    }

    /// Checks whether a downgrade to `target` may begin.
    pub fn check_downgrade(&self, target: Version) -> Result<(), ErrorKind> {
        let version = self.version.ok_or(ErrorKind::ClusterVersionUnavailable)?;
        let target = target.minor_version();
        if version.below() != Some(target) || target < OLDEST {
            return Err(ErrorKind::InvalidDowngradeTargetVersion);
        }
        if self.downgrade.enabled { Err(ErrorKind::DowngradeInProcess) } else { Ok(()) }
    }

    /// Whether the cluster version has reached the target of the downgrade in progress. Then another
    /// downgrade may follow.
    pub fn is_at_target(&self) -> bool {
        let target = Version::parse(&self.downgrade.target_version);
        self.downgrade.enabled && target.is_some() && target == self.version
    }

    pub(crate) fn set(&mut self, head: &mut Head, version: Version) {
        self.version = Some(version);
        head.table_put(Table::Cluster, CLUSTER_VERSION, version.to_string().as_bytes());
        let storage = Some(version.minor_version()).filter(|version| *version >= FIRST_STORAGE_VERSION);
        if storage != self.storage {
            match storage {
                Some(storage) => head.table_put(Table::Meta, STORAGE_VERSION, storage.to_string().as_bytes()),
                None => head.table_delete(Table::Meta, STORAGE_VERSION),
            }
            self.storage = storage;
        }
    }

    pub(crate) fn set_downgrade(&mut self, head: &mut Head, enabled: bool, target_version: &str) {
        let target_version = if enabled { target_version.to_owned() } else { String::new() };
        self.downgrade = Downgrade { target_version, enabled };
        head.table_put(Table::Cluster, DOWNGRADE, to_go_json(&self.downgrade).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_parses_two_or_three_numbers_and_a_suffix() {
        let version = |major, minor, patch| Some(Version { major, minor, patch });
        assert_eq!(Version::parse("3.7"), version(3, 7, 0));
        assert_eq!(Version::parse("3.5.30"), version(3, 5, 30));
        assert_eq!(Version::parse("3.7.0-rc.0"), version(3, 7, 0));
        for bad in ["", "3", "3.", "a.b", "3.7.x", "3.7.1.1", "-3.7", "99999999999999999999.0"] {
            assert_eq!(Version::parse(bad), None, "{bad}");
        }
    }

    /// A cluster version, and the target of the downgrade in progress, if any.
    fn at(cluster: &str, target: Option<&str>) -> ClusterVersion {
        ClusterVersion {
            version: Version::parse(cluster),
            downgrade: Downgrade {
                target_version: target.unwrap_or_default().into(),
                enabled: target.is_some(),
            },
            storage: None,
        }
    }

    fn servers(versions: &str) -> Vec<Option<Version>> {
        versions.split(' ').map(Version::parse).collect()
    }

    #[test]
    fn cluster_version_rises_to_the_lowest_member_version() {
        for (cluster, members, next) in [
            ("", "3.7.1 3.5.30 3.7.1", Some("3.5.0")),
            ("", "3.7.1 ?", Some("3.0.0")),
            ("3.0.0", "3.7.1 ?", None),
            ("3.0.0", "3.7.1 3.7.0", Some("3.7.0")),
            ("3.5.0", "3.7.1 3.7.0 3.5.30", None),
            ("3.5.0", "3.7.1 3.6.4", Some("3.6.0")),
            ("3.7.0", "3.7.1 3.6.4", None),
            ("3.7.0", "4.0.0", None),
        ] {
            let set = at(cluster, None).next(servers(members));
            assert_eq!(set, Ok(next.and_then(Version::parse)), "{cluster}: {members}");
        }
    }

    #[test]
    fn downgrade_lowers_the_cluster_version_by_one_minor_version() {
        for (cluster, target, members, next) in [
            ("3.7.0", "3.6.0", "3.7.1 3.7.1", Ok(Some("3.6.0"))),
            ("3.7.0", "3.6.0", "3.7.1 ?", Ok(None)),
            ("3.6.0", "3.6.0", "3.7.1 3.6.4", Ok(None)),
            ("3.6.0", "3.5.0", "3.7.1 3.6.4", Ok(Some("3.5.0"))),
            ("3.5.0", "3.5.0", "3.7.1 3.5.30", Ok(None)),
            ("3.7.0", "3.6.0", "3.7.1 3.5.30", Err(())),
            ("3.7.0", "3.5.0", "3.7.1", Err(())),
            ("3.7.0", "x", "3.7.1", Err(())),
            ("3.0.0", "3.0", "3.7.1", Ok(None)),
        ] {
            let set = at(cluster, Some(target)).next(servers(members));
            let next = next.map(|next| next.and_then(Version::parse));
            assert_eq!(set.map_err(|_| ()), next, "{cluster} to {target}: {members}");
        }
    }

    #[test]
    fn downgrade_ends_when_every_member_runs_the_target_version() {
        for (target, members, over) in [
            (Some("3.6.0"), "3.6.4 3.6.0", true),
            (Some("3.6.0"), "3.6.4 ?", false),
            (Some("3.6.0"), "3.6.4 3.7.1", false),
            (Some("x"), "?", false),
            (None, "3.6.4", false),
        ] {
            assert_eq!(at("3.6.0", target).is_downgraded(servers(members)), over, "{members}");
        }
    }

    #[test]
    fn downgrade_accepts_only_the_next_lower_minor_version() {
        use ErrorKind::*;
        for (cluster, under_way, target, answer) in [
            ("3.7.0", None, "3.6", Ok(())),
            ("3.7.0", None, "3.6.9", Ok(())),
            ("3.7.0", None, "3.5", Err(InvalidDowngradeTargetVersion)),
            ("3.7.0", None, "3.7", Err(InvalidDowngradeTargetVersion)),
            ("3.7.0", None, "2.6", Err(InvalidDowngradeTargetVersion)),
            ("3.7.0", Some("3.6.0"), "3.6", Err(DowngradeInProcess)),
            ("3.7.0", Some("3.6.0"), "3.5", Err(InvalidDowngradeTargetVersion)),
            ("3.6.0", Some("3.6.0"), "3.5", Err(DowngradeInProcess)),
            ("3.5.0", None, "3.4", Err(InvalidDowngradeTargetVersion)),
            ("3.0.0", None, "3.0", Err(InvalidDowngradeTargetVersion)),
            ("", None, "3.6", Err(ClusterVersionUnavailable)),
        ] {
            let target = Version::parse(target).unwrap();
            assert_eq!(at(cluster, under_way).check_downgrade(target), answer, "{cluster} to {target}");
        }
    }

    #[test]
    fn downgrade_may_continue_only_after_reaching_its_target() {
        for (cluster, under_way, may) in [
            ("3.6.0", Some("3.6.0"), true),
            ("3.7.0", Some("3.6.0"), false),
            ("3.6.0", None, false),
            ("", Some("x"), false),
        ] {
            assert_eq!(at(cluster, under_way).is_at_target(), may, "{cluster} {under_way:?}");
        }
    }

    #[test]
    fn versions_newer_than_this_member_are_refused_when_loaded() {
        let load = |table, key: &'static [u8], value: &'static str| {
            ClusterVersion::default().load(table, &Bytes::from_static(key), &value.into())
        };
        for version in ["3.5.0", "3.6.0", "3.7.0", "3.8.0"] {
            assert!(load(Table::Cluster, CLUSTER_VERSION, version).is_ok());
            assert!(load(Table::Meta, STORAGE_VERSION, version).is_ok());
        }
        let cluster = load(Table::Cluster, CLUSTER_VERSION, "3.9.0").unwrap_err().to_string();
        assert!(cluster.contains("invalid downgrade; server version is lower"), "{cluster}");
        let storage = load(Table::Meta, STORAGE_VERSION, "3.9.0").unwrap_err().to_string();
        assert!(storage.contains("version \"3.9.0\" is not supported"), "{storage}");
    }

    #[test]
    fn downgrade_is_stored_in_gos_json() {
        let downgrade = Downgrade { target_version: "3.6.0".into(), enabled: true };
        assert_eq!(to_go_json(&downgrade), r#"{"target-version":"3.6.0","enabled":true}"#);
        assert_eq!(to_go_json(&Downgrade::default()), r#"{"target-version":"","enabled":false}"#);
    }
}
