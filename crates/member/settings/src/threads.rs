//! Decides how many threads a member has.
//!
//! Each runtime for connections takes memory and open files, and all writes pass through the same few loops.
//! So the number of runtimes does not follow the cores of a large host.

use std::num::NonZeroUsize;

use crate::MemoryLimit;

/// The most runtimes, unless another number is requested.
const DEFAULT_RUNTIMES_MAX: usize = 8;

/// The most runtimes on request. Manifests often set `GOMAXPROCS` to the pod's CPU limit, and without a limit
/// Kubernetes fills in all cores of the node.
const RUNTIMES_MAX: usize = 32;

/// The memory limit must have this much for each runtime, if there are more than by default. The allocator
/// keeps a few megabytes for each thread that has sent large responses.
const MEMORY_BYTES_PER_RUNTIME: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threads {
    /// The cores that the member may keep busy. This bounds threads that exist only while they work.
    pub cores: usize,
    /// The single-threaded runtimes that serve clients.
    pub runtimes: usize,
}

impl Threads {
    /// The threads for the `requested` number of cores, or else for those that this process may use.
    pub fn new(requested: Option<NonZeroUsize>) -> Self {
        Self::on_host(std::thread::available_parallelism().map_or(1, usize::from), requested)
    }

    /// The threads that `GOMAXPROCS` requests. As in Go, a value other than a positive number is ignored.
    pub fn from_environment() -> Self {
        Self::new(std::env::var("GOMAXPROCS").ok().and_then(|text| text.parse().ok()))
    }

    /// Leaves out the requested runtimes for which the memory limit is too low.
    pub fn within(self, limit: MemoryLimit) -> Self {
        let Some(bytes) = limit.0 else { return self };
        let affordable = ((bytes / MEMORY_BYTES_PER_RUNTIME) as usize).max(DEFAULT_RUNTIMES_MAX);
        Threads { runtimes: self.runtimes.min(affordable), ..self }
    }

    fn on_host(available: usize, requested: Option<NonZeroUsize>) -> Self {
        match requested.map(usize::from) {
            Some(cores) => Threads { cores: cores.min(available), runtimes: cores.min(RUNTIMES_MAX) },
            None => Threads { cores: available, runtimes: available.min(DEFAULT_RUNTIMES_MAX) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_are_bounded_on_a_large_host() {
        let runtimes = |available| Threads::on_host(available, None).runtimes;
        assert_eq!([1, 2, 8, 64, 256].map(runtimes), [1, 2, 8, 8, 8]);
    }

    #[test]
    fn runtimes_follow_a_request() {
        let threads = |requested| Threads::on_host(64, NonZeroUsize::new(requested));
        assert_eq!(threads(2), Threads { cores: 2, runtimes: 2 });
        assert_eq!(threads(16), Threads { cores: 16, runtimes: 16 });
        assert_eq!(threads(usize::MAX), Threads { cores: 64, runtimes: 32 });
    }

    #[test]
    fn runtimes_beyond_the_default_need_memory() {
        let runtimes = |requested, limit| {
            Threads::on_host(64, NonZeroUsize::new(requested)).within(MemoryLimit(limit)).runtimes
        };
        assert_eq!([128, 512, 4096].map(|mib| runtimes(64, Some(mib << 20))), [8, 16, 32]);
        assert_eq!(runtimes(64, None), 32);
        assert_eq!(runtimes(2, Some(128 << 20)), 2);
    }
}
