//! Tests an embedded member's effects on its process, as Linux reports them.

use std::sync::Arc;
use std::{fs, panic};

use keelson::embed::Member;
use keelson::messages::WatchCreateRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::common::{PAUSE, connect, get, put};

/// Ends a wait for threads that will never exit.
const PAUSES_MAX: usize = 20_000;

pub(crate) async fn member_leaves_the_settings_of_the_process_alone() {
    // The C library installs a signal handler when the first thread starts.
    std::thread::spawn(|| ()).join().unwrap();
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(500), ..files }).unwrap();
    let held_by_hook = Arc::new(());
    let hook_is_installed = Arc::downgrade(&held_by_hook);
    panic::set_hook(Box::new(move |_| drop(held_by_hook.clone())));
    let before = settings();

    let member = Member::start().unwrap();
    put(&connect(member.endpoint()).await, "a", "1").await.unwrap();
    let after = settings();
    let is_hook_kept = hook_is_installed.strong_count() == 1;
    drop(panic::take_hook());
    setrlimit(Resource::Nofile, files).unwrap();

    assert_eq!(after, before);
    assert!(is_hook_kept);
    assert!(!tracing::dispatcher::has_been_set());
}

/// The limits of the process, and the distinct settings of its threads. Landlock would need `NoNewPrivs`.
fn settings() -> Vec<String> {
    let names = ["SigIgn", "SigCgt", "NoNewPrivs", "Umask", "THP_enabled"];
    let mut settings = vec![fs::read_to_string("/proc/self/limits").unwrap()];
    for thread in fs::read_dir("/proc/self/task").unwrap() {
        let status = fs::read_to_string(thread.unwrap().path().join("status")).unwrap_or_default();
        // A thread that is exiting has no memory, and shows no signal handlers.
        if status.contains("VmSize") && !status.contains("Threads:\t0") {
            let lines = status.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
            settings.extend(lines.map(str::to_owned));
        }
    }
    settings.sort();
    settings.dedup();
    settings
}

pub(crate) async fn two_hundred_members_leave_no_thread_or_file() {
    let count = |directory| fs::read_dir(directory).unwrap().count();
    let threads_before = count("/proc/self/task");
    let files_before = count("/proc/self/fd");

    for round in 0..200 {
        let member = Member::start().unwrap();
        let client = connect(member.endpoint()).await;
        let watch = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let _watcher = client.watch(watch).await.unwrap();
        // Reading a large value starts further threads.
        let value = "v".repeat(if round % 50 == 0 { 1 << 20 } else { 1 });
        put(&client, "a", &value).await.unwrap();
        assert!(get(&client, "a").await == value);
        drop(member);
    }

    // The clients close their sockets in the background, and Linux lists a thread briefly after its end.
    let new_threads = || count("/proc/self/task").saturating_sub(threads_before);
    for _ in 0..PAUSES_MAX {
        if new_threads() == 0 && count("/proc/self/fd") == files_before {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    assert_eq!(new_threads(), 0);
    assert_eq!(count("/proc/self/fd"), files_before);
}
