//! Installs the allocator, and decides how soon it returns freed memory to the system.

use std::ffi::c_long;

use mimalloc::option_set;
use mimalloc::sys::{
    mi_option_arena_purge_immediate_size, mi_option_arena_purge_mult, mi_option_purge_delay,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The largest memory limit that counts as small. Above it, there is room for the freed memory that mimalloc
/// keeps for reuse. That memory can double the peak of a member that writes large values.
const SMALL_LIMIT_MAX: u64 = 512 << 20;

/// The delay before freed memory is returned under a small limit, in milliseconds. It is above zero, so that
/// a series of small requests reuses its memory without page faults.
const SHORT_PURGE_DELAY_MS: c_long = 10;

/// Under a small limit, a freed block of this many KiB is returned at once. Even within the short delay, a
/// burst of large values can free enough to exceed the limit.
const PURGED_AT_ONCE_KIB: c_long = 128;

pub fn configure() {
    // mimalloc multiplies its delay of one second by this number, which is 4 by default.
    option_set(mi_option_arena_purge_mult, 1);

    if diagnostics::cgroup::memory_limit().is_some_and(|limit| limit <= SMALL_LIMIT_MAX) {
        option_set(mi_option_purge_delay, SHORT_PURGE_DELAY_MS);
        option_set(mi_option_arena_purge_immediate_size, PURGED_AT_ONCE_KIB);
    }
}
