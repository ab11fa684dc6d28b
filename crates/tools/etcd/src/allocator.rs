//! Installs the allocator, and makes it return freed memory sooner under a small memory limit.
//!
//! mimalloc keeps freed memory for a second, which nearly doubles the peak memory use of a member that writes
//! large values. Safe code can change that delay only through an environment variable, which mimalloc reads
//! before `main`.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VARIABLE: &str = "MIMALLOC_PURGE_DELAY";

/// How long mimalloc keeps freed memory, in milliseconds. Peak memory use is nearly as low as with no delay,
/// and a busy member can still reuse freed memory.
const PURGE_DELAY_MS: &str = "10";

/// The largest memory limit that counts as small. Above it, there is room for the freed memory that mimalloc
/// keeps.
const SMALL_LIMIT_MAX: u64 = 512 << 20;

/// Re-executes this program with the purge delay set, if the memory limit is small and no delay is set yet.
/// The process keeps its ID, name, arguments and open files. Call this before reading any input, because a
/// pipe can be read only once.
pub fn execute_again_if_memory_is_small() {
    let is_small = diagnostics::cgroup::memory_limit().is_some_and(|limit| limit <= SMALL_LIMIT_MAX);
    if !is_small || env::var_os(VARIABLE).is_some() {
        return;
    }
    let mut args = env::args_os();
    let name = fs::read_to_string("/proc/self/comm");
    if let (Ok(program), Some(arg0), Ok(name)) = (env::current_exe(), args.next(), name)
        && is_run_directly(&program, Path::new(&arg0), name.trim_end())
    {
        // `exec` returns only if it fails. The member then runs with the default delay.
        let _ = Command::new(program).arg0(arg0).args(args).env(VARIABLE, PURGE_DELAY_MS).exec();
    }
}

/// Whether this process was started by executing `program` itself. Re-executing `program` would not reproduce
/// a start through a loader, an emulator or a link with another name.
fn is_run_directly(program: &Path, arg0: &Path, process_name: &str) -> bool {
    program.file_name() == arg0.file_name() && program.file_name() == Some(OsStr::new(process_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_is_run_directly_is_executed_again() {
        for (program, arg0, name, expected) in [
            ("/usr/bin/etcd", "etcd", "etcd", true),
            ("/usr/bin/etcd", "./etcd", "etcd", true),
            ("/lib/ld.so", "/usr/bin/etcd", "ld.so", false),
            ("/usr/bin/etcd", "etcd", "qemu-aarch64", false),
            ("/opt/keelson", "etcd", "etcd", false),
        ] {
            assert_eq!(is_run_directly(Path::new(program), Path::new(arg0), name), expected);
        }
    }
}
