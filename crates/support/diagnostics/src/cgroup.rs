//! Finds the memory limit of this process, and how often it reaches its CPU limit.
//!
//! The memory limit is the lowest of its cgroup and that group's ancestors. `memory.high` counts as a limit
//! too, because the kernel throttles a process that exceeds it.
//!
//! `/proc/self/cgroup` names the group in each hierarchy, and `/proc/self/mountinfo` says where a part of
//! that hierarchy is mounted. Each controller is either in a cgroup v1 hierarchy or in the single v2
//! hierarchy.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use procfs_core::process::MountInfo;
use procfs_core::{FromRead, ProcessCGroups};

/// A limit of at least this value means "no limit", which cgroup v1 reports as a number near 2^63.
const UNLIMITED_MIN: u64 = 1 << 62;

/// Returns the memory limit in bytes, or `None` if there is no limit or it can't be read.
pub fn memory_limit() -> Option<u64> {
    limit(&|path| fs::read_to_string(path).ok())
}

/// Like [`memory_limit`], but fails if a file can't be read just now, as when the process has too many open
/// files.
pub fn try_memory_limit() -> io::Result<Option<u64>> {
    try_limit(|path| fs::read_to_string(path))
}

/// Measures how often the kernel pauses this process because its cgroup, or a group above, has used up its
/// CPU time.
#[derive(Default)]
pub struct CpuThrottling {
    /// The counters `nr_periods` and `nr_throttled` of each group at the last measurement.
    counters: BTreeMap<PathBuf, (u64, u64)>,
}

impl CpuThrottling {
    /// The percentage of the scheduling periods since the last call in which a limit was reached. It is 0 at
    /// the first call, and if the counters can't be read.
    pub fn measure_percent(&mut self) -> u64 {
        self.measure(&|path| fs::read_to_string(path).ok())
    }

    fn measure(&mut self, read: ReadFile<'_>) -> u64 {
        let read_counters = |directory: &Path| {
            let text = read(&directory.join("cpu.stat"))?;
            let counter = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
            Some((directory.to_owned(), (counter("nr_periods ")?, counter("nr_throttled ")?)))
        };
        let group = Group::find("cpu", read);
        let counters = group.iter().flat_map(Group::visible_directories).filter_map(read_counters).collect();
        let before = std::mem::replace(&mut self.counters, counters);

        let percentages = self.counters.iter().filter_map(|(directory, (periods, throttled))| {
            let (periods_before, throttled_before) = before.get(directory)?;
            let throttled = throttled.checked_sub(*throttled_before)?;
            throttled.saturating_mul(100).checked_div(periods.checked_sub(*periods_before)?)
        });
        percentages.max().unwrap_or(0).min(100)
    }
}

fn try_limit(read: impl Fn(&Path) -> io::Result<String>) -> io::Result<Option<u64>> {
    let failure = Cell::new(None);
    let found = limit(&|path| match read(path) {
        Ok(text) => Some(text),
        // Not every group has every file, and the groups above may be closed to this process.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => None,
        Err(error) => {
            failure.set(Some(error));
            None
        }
    });
    failure.into_inner().map_or(Ok(found), Err)
}

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn limit(read: ReadFile<'_>) -> Option<u64> {
    let group = Group::find("memory", read)?;
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let files: &[&str] =
        if group.is_version_1 { &["memory.limit_in_bytes"] } else { &["memory.max", "memory.high"] };
    let limits = group
        .visible_directories()
        .flat_map(|directory| files.iter().map(|file| directory.join(file)))
        .filter_map(|path| number(&read(&path)?));
    // In cgroup v1, `memory.stat` also reports the limit inherited from groups above the mount point.
    let statistics = read(&group.directory.join("memory.stat")).unwrap_or_default();
    let inherited =
        statistics.lines().find_map(|line| number(line.strip_prefix("hierarchical_memory_limit ")?));
    limits.chain(inherited).filter(|bytes| (1..UNLIMITED_MIN).contains(bytes)).min()
}

struct Group {
    is_version_1: bool,
    mount_point: PathBuf,
    directory: PathBuf,
}

impl Group {
    fn find(controller: &str, read: ReadFile<'_>) -> Option<Self> {
        let groups = read(Path::new("/proc/self/cgroup"))?;
        let groups = ProcessCGroups::from_read(groups.as_bytes()).ok()?.0;
        let version_1 = groups.iter().find(|group| group.controllers.iter().any(|name| name == controller));
        // The entry for cgroup v2 lists no controllers.
        let group = version_1.or_else(|| groups.iter().find(|group| group.controllers.is_empty()))?;
        let is_version_1 = version_1.is_some();

        let mounts = read(Path::new("/proc/self/mountinfo"))?;
        mounts.lines().find_map(|line| {
            let mount = MountInfo::from_line(line).ok()?;
            let is_hierarchy = match mount.fs_type.as_str() {
                "cgroup" => is_version_1 && mount.super_options.contains_key(controller),
                "cgroup2" => !is_version_1,
                _ => false,
            };
            let mount_point = unescape(mount.mount_point.to_str()?);
            let below = Path::new(&group.pathname).strip_prefix(unescape(&mount.root)).ok()?;
            // The path of a group outside this process's namespace begins with `..`.
            let is_visible = below.components().all(|part| part != Component::ParentDir);
            (is_hierarchy && is_visible).then(|| Group {
                is_version_1,
                directory: mount_point.join(below),
                mount_point,
            })
        })
    }

    /// The directories of this group and of its ancestors, as far as they are mounted.
    fn visible_directories(&self) -> impl Iterator<Item = &Path> {
        self.directory.ancestors().take_while(|path| path.starts_with(&self.mount_point))
    }
}

/// Decodes the octal escapes that `mountinfo` uses for spaces and for backslashes, which occur in systemd's
/// unit names. The library leaves them in the paths.
fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &str =
        "35 24 0:30 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
    const UNLIMITED: &str = "9223372036854771712\n";

    /// The paths of `files` are below `/sys/fs/cgroup`.
    fn limit_of(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit(&|path| match path.to_str()? {
            "/proc/self/cgroup" => Some(groups.to_owned()),
            "/proc/self/mountinfo" => Some(mounts.to_owned()),
            _ => {
                let file = files.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path);
                file.map(|(_, text)| (*text).to_owned())
            }
        })
    }

    #[test]
    fn cgroup_limit_is_the_lowest_of_nested_groups() {
        let files =
            [("pods/memory.max", "900\n"), ("pods/a/memory.max", "500\n"), ("pods/a/b/memory.max", "max\n")];
        assert_eq!(limit_of("0::/pods/a/b\n", VERSION_2, &files), Some(500));
        assert_eq!(limit_of("0::/pods/c\n", VERSION_2, &files), Some(900));
        assert_eq!(limit_of("0::/other\n", VERSION_2, &files), None);
    }

    #[test]
    fn cgroup_limit_is_the_lower_of_memory_high_and_memory_max() {
        for (high, max, expected) in [("500", "max", 500), ("500", "700", 500), ("max", "700", 700)] {
            let files = [("memory.high", high), ("memory.max", max)];
            assert_eq!(limit_of("0::/\n", VERSION_2, &files), Some(expected));
        }
    }

    #[test]
    fn cgroup_limit_is_at_the_mount_point_in_a_container() {
        let files = [("memory.max", "700\n")];
        assert_eq!(limit_of("0::/\n", VERSION_2, &files), Some(700));
        assert_eq!(limit_of("0::/../other\n", VERSION_2, &files), None);
        let mounts = "9 8 0:33 /a\\134x2db /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let files = [("memory/memory.limit_in_bytes", "600\n")];
        assert_eq!(limit_of("4:memory:/a\\x2db\n", mounts, &files), Some(600));
    }

    #[test]
    fn cgroup_limit_of_version_1_is_found_beside_version_2() {
        let groups = "4:memory:/a\n1:cpu,cpuacct:/\n0::/\n";
        let mounts = "42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
                      33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        let unlimited = ("memory/a/memory.limit_in_bytes", UNLIMITED);
        let inherited = ("memory/a/memory.stat", "rss 1\nhierarchical_memory_limit 300\n");
        assert_eq!(limit_of(groups, mounts, &[unlimited]), None);
        assert_eq!(limit_of(groups, mounts, &[unlimited, inherited]), Some(300));
    }

    #[test]
    fn cpu_throttling_is_that_of_the_most_throttled_group_since_the_last_measurement() {
        let mut throttling = CpuThrottling::default();
        let mut measure = |pod: &str, container: &str| {
            throttling.measure(&|path| match path.to_str()? {
                "/proc/self/cgroup" => Some("0::/pod/container\n".to_owned()),
                "/proc/self/mountinfo" => Some(VERSION_2.to_owned()),
                "/sys/fs/cgroup/pod/cpu.stat" => Some(pod.to_owned()),
                "/sys/fs/cgroup/pod/container/cpu.stat" => Some(container.to_owned()),
                _ => None,
            })
        };
        let stat =
            |periods, throttled| format!("usage_usec 7\nnr_periods {periods}\nnr_throttled {throttled}\n");

        assert_eq!(measure(&stat(100, 100), &stat(100, 0)), 0);
        assert_eq!(measure(&stat(150, 110), &stat(150, 5)), 20);
        assert_eq!(measure(&stat(200, 110), &stat(200, 45)), 80);
        assert_eq!(measure(&stat(200, 110), &stat(10, 1)), 0, "an idle group, and one that was replaced");
        assert_eq!(measure("", "nr_periods x\nnr_throttled -1"), 0);
    }

    #[test]
    fn cgroup_limit_is_unknown_without_valid_files() {
        assert_eq!(limit(&|_| None), None);
        assert_eq!(limit_of("nonsense", " - \n", &[]), None);
        assert_eq!(limit_of("0::/\n", VERSION_2, &[("memory.max", "-1")]), None);
    }

    #[test]
    fn cgroup_file_that_cannot_be_read_does_not_lift_the_limit() {
        let limit_without = |unreadable: &str| {
            try_limit(|path| match path.file_name().unwrap().to_str().unwrap() {
                name if name == unreadable => Err(rustix::io::Errno::MFILE.into()),
                "cgroup" => Ok("0::/\n".to_owned()),
                "mountinfo" => Ok(VERSION_2.to_owned()),
                "memory.max" => Ok("700\n".to_owned()),
                _ => Err(ErrorKind::NotFound.into()),
            })
        };

        assert_eq!(limit_without("another file").unwrap(), Some(700));
        for name in ["cgroup", "mountinfo", "memory.max"] {
            assert!(limit_without(name).is_err(), "{name}");
        }
    }
}
