//! The binaries that tests start: those of this workspace, and the real etcd's if they have been fetched.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

/// The server and its tools.
pub const NAMES: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// The file, beside the binaries, that records which run of `cargo test` has built them.
const BUILD_RECORD: &str = "testkit-build";

/// The directory with this workspace's own [`NAMES`], in the build profile of the running test.
///
/// Cargo does not build the binaries of other packages for a test. So the first test process of a `cargo
/// test` runs `cargo build`, and records it for the other test processes. Otherwise a test could pass with an
/// outdated binary.
pub fn built() -> Result<PathBuf, String> {
    let test = std::env::current_exe().map_err(|error| error.to_string())?;
    // Cargo puts a test program at `PROFILE/build/PACKAGE/HASH/out/NAME`.
    let profile = test.ancestors().nth(5);
    let profile = profile.ok_or_else(|| format!("{} is not in a target directory", test.display()))?;
    let Some(cargo) = std::env::var_os("CARGO") else {
        // The test was not started by cargo: use the binaries of the last `cargo build`.
        return Ok(profile.to_owned());
    };
    let record = profile.join(BUILD_RECORD);
    let Some(run) = test_run() else {
        return build(&cargo, &test);
    };
    let recorded = fs::read_to_string(&record).unwrap_or_default();
    if let Some((of_run, directory)) = recorded.split_once('\n')
        && of_run == run
        && Path::new(directory).join(NAMES[0]).exists()
    {
        return Ok(directory.into());
    }
    let directory = build(&cargo, &test)?;
    // Without the record, the next test process runs `cargo build` again.
    let _ = fs::write(&record, format!("{run}\n{}", directory.display()));
    Ok(directory)
}

/// Identifies the `cargo test` that started this process, by its process ID and its start time. `None`
/// without `/proc`.
fn test_run() -> Option<String> {
    let cargo = parent_id();
    let stat = fs::read_to_string(format!("/proc/{cargo}/stat")).ok()?;
    // The second field is the name in parentheses, which may contain blanks. The start time is the 22nd
    // field.
    let (_, fields) = stat.rsplit_once(") ")?;
    Some(format!("{cargo} {}", fields.split(' ').nth(19)?))
}

/// Runs `cargo build` and returns the directory of the binaries.
fn build(cargo: impl AsRef<std::ffi::OsStr>, test: &Path) -> Result<PathBuf, String> {
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--message-format=json"]);
    for name in NAMES {
        build.args(["--bin", name]);
    }
    if test.iter().any(|directory| directory == "release") {
        build.arg("--release");
    }

    // In the root of the workspace, the features are those of plain `cargo test`. So after that command,
    // nothing is left to compile.
    let output = build
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo: {error}"))?;
    if !output.status.success() {
        return Err("the programs to test do not build".into());
    }
    let built = executables(&String::from_utf8_lossy(&output.stdout));
    let directory = built.get(NAMES[0]).and_then(|binary| binary.parent());
    directory.map(Path::to_owned).ok_or_else(|| "cargo does not say where it put the programs".into())
}

/// Paths of the binaries in cargo's messages. Where cargo puts them depends on the user's configuration.
fn executables(messages: &str) -> BTreeMap<String, PathBuf> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    messages
        .filter_map(|message| {
            let name = message["target"]["name"].as_str()?;
            let binary = message["executable"].as_str()?;
            Some((name.to_owned(), binary.into()))
        })
        .collect()
}

/// The directory with the real etcd's [`NAMES`]: `KEELSON_REFERENCE`, else the one that
/// `cargo xtask reference` fills.
pub fn reference() -> PathBuf {
    std::env::var_os("KEELSON_REFERENCE").map_or_else(fetched, PathBuf::from)
}

/// The directory with the etcd of Debian 12 or 13, which `cargo xtask reference` fills.
pub fn of_debian(release: u32) -> PathBuf {
    fetched().join(format!("debian-{release}"))
}

fn fetched() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/reference")
}

/// Writes an executable shell script.
///
/// A child process writes it. If this process had the file open, a child that another test starts at that
/// moment would inherit it for a while, and running the script would fail with "Text file busy".
pub fn write_script(path: &Path, commands: &str) -> Result<(), String> {
    let output = Command::new("sh")
        .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod 755 "$0""#])
        .arg(path)
        .arg(commands)
        .output()
        .map_err(|error| format!("sh: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_script_runs_while_other_threads_start_processes() {
        let write_and_run = |thread: usize| {
            let path = std::env::temp_dir().join(format!("keelson-script-{}-{thread}", std::process::id()));
            for _ in 0..50 {
                write_script(&path, r#"printf '%s\n' "$1""#).unwrap();
                assert_eq!(Command::new(&path).arg("a b").output().unwrap().stdout, b"a b\n");
                fs::remove_file(&path).unwrap();
            }
        };
        std::thread::scope(|scope| {
            for thread in 0..8 {
                scope.spawn(move || write_and_run(thread));
            }
        });
    }

    #[test]
    fn binaries_are_found_by_the_messages_of_cargo() {
        let messages = r#"{"reason":"compiler-artifact","target":{"name":"types"},"executable":null}
{"reason":"compiler-artifact","target":{"name":"etcd"},"executable":"/elsewhere/debug/etcd"}
{"reason":"build-finished","success":true}"#;
        let expected = [("etcd".to_owned(), PathBuf::from("/elsewhere/debug/etcd"))];
        assert_eq!(executables(messages), expected.into());
    }
}
