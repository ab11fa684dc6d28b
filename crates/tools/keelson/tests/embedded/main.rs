//! Tests of embedded members. They run one at a time on the main thread, because some of them examine the
//! whole process.

mod common;
mod directories;
mod manual;
mod panics;
#[cfg(target_os = "linux")]
mod process;
mod serving;

use std::alloc::System;
use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

/// This would not compile if the library had an allocator of its own.
#[global_allocator]
static ALLOCATOR: System = System;

macro_rules! trial {
    ($test:path) => {
        Trial::test(stringify!($test), || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on($test());
            Ok(())
        })
    };
}

fn main() -> ExitCode {
    let trials = vec![
        // These come first, so that no earlier member has had a chance to change the process.
        #[cfg(target_os = "linux")]
        trial!(process::member_leaves_the_settings_of_the_process_alone),
        #[cfg(target_os = "linux")]
        trial!(process::two_hundred_members_leave_no_thread_or_file),
        trial!(serving::twenty_members_run_at_once),
        trial!(serving::member_serves_json_and_advertises_its_port),
        trial!(serving::member_ignores_variables_and_removes_its_temporary_directory),
        trial!(serving::member_restarts_with_its_port_data_and_flags),
        trial!(serving::member_refuses_flags_that_it_would_ignore),
        trial!(manual::code_of_the_manual_works),
        trial!(directories::directory_passes_between_the_library_and_the_binary),
        trial!(directories::directory_in_use_is_refused),
        trial!(directories::damaged_directory_is_refused),
        trial!(directories::directory_of_a_larger_cluster_is_refused),
        trial!(panics::panic_stops_the_member_and_loses_no_write),
    ];
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, trials).exit_code()
}
