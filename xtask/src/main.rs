//! Development tasks of this project: `cargo xtask <task>`.

mod mutants;
mod nightly;
mod results;
mod test;

use std::ffi::OsStr;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

const USAGE: &str = "\
Usage: cargo xtask TASK

Run tests by name:
  test FILTER [OPTION...]    Run the Rust tests whose names contain FILTER, and build only their programs.
                             Options such as --ignored go to those programs.

Generate and build:
  proto [kubernetes]         Regenerate the Rust code of the .proto files, or the descriptors of
                             Kubernetes. The descriptors need Go.
  dist                       Build this machine's release programs and etcd-benchmark in target/dist.
  release [STEP]             Build the files of a release in target/artifacts. xtask/release lists
                             the steps and the tools that they need.

Test with other servers and clients:
  reference [FOLDER]         Download the etcd that tests compare with, by default to target/reference.
  compare                    Run the tests that need etcd. To use another release from 3.5 to 3.7, set
                             KEELSON_REFERENCE to its directory.
  previous COMMIT [FILTER]   Test the current programs together with those of an earlier release.
  upstream DIRECTORY         Run etcd's own test programs from DIRECTORY. See testing/suites/upstream/run.
  robustness DIRECTORY [ROUNDS]
                             Run etcd's robustness suite. See testing/suites/upstream/robustness.
  clients                    Test third-party client libraries, with and without faults. Needs the package
                             registries of their languages.
  balancers                  Test etcdctl and Go's client behind HAProxy and nginx.

Test deployments:
  deploy [FOLDER] [PART...]  Test the packages, and deploy/ in Docker and Kubernetes. Needs root, and
                             installs its tools.
  kubernetes [FOLDER]        Measure the CPU time and memory of three members under Kubernetes. Uses
                             target/dist by default, and needs micromamba.
  undo [FOLDER]              Test undo under Patroni and Kubernetes. Uses target/debug by default. Needs
                             root, and installs its tools.
  patroni guide              Follow the Zeabur guide with Patroni and PostgreSQL. Needs root, and installs
                             its tools.
  patroni failover FOLDER... Check that Patroni keeps its primary while members fail. Also needs root.

Before a release:
  results [ROUNDS] [SUITE...]
                             Run the long suites one at a time, by default all for 10 rounds, and write
                             docs/reference/test-results.md. An unknown name lists the suites.

Search for bugs:
  nightly [ROUNDS] [PART...] Run the long tests with new seeds, by default all parts for 10 rounds. An
                             unknown name lists the parts. Some need root.
  ageing [FOLDER]            Run a cluster for 81 simulated years. Uses target/debug by default.
  alerts [NAME...]           Check the alerts and the dashboard with Prometheus and real faults. Needs root.
  slow-members               Check who leads while one member is slow, starved or half connected.
  power-cuts [NAME]          Inject power cuts and disk errors below real file systems. Needs root. See
                             --help.
  fuzz [SECONDS [NAME...]]   Fuzz all parsers or the named ones, by default for 600 seconds each.
  mutants [SEED]             Check that tests catch 150 small changes to the storage code. Needs
                             cargo-mutants and cargo-nextest.
  advisories                 Check the dependencies against the RustSec database. Needs cargo-deny and a
                             network connection.";

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    match words.next().as_deref() {
        Some("test") => test(&Vec::from_iter(words)),
        Some("proto") => proto(words.next()),
        Some("reference") => reference(words.next().map(PathBuf::from)),
        Some("compare") => compare(),
        Some("previous") => previous(words),
        Some("advisories") => advisories(),
        Some("dist") => release(vec!["dist".to_owned()]),
        Some("release") => release(words.collect()),
        Some("clients") => clients("run"),
        Some("balancers") => clients("balancers"),
        Some("upstream") => run_script_with("upstream", words),
        Some("robustness") => run_script("robustness", "upstream/robustness", words),
        Some("results") => exit_code("results", results::run(&Vec::from_iter(words))),
        Some("fuzz") => fuzz(words.collect()),
        Some("mutants") => mutants(words.collect()),
        Some("deploy") => run_script_with("deploy", words),
        Some("kubernetes") => kubernetes(words.next().map(PathBuf::from)),
        Some("undo") => run_script("undo", "undo/run", words),
        Some("patroni") => run_script_with("patroni", words),
        Some("power-cuts") => run_script_with("power-cuts", words),
        Some("ageing") => run_script_with("ageing", words),
        Some("alerts") => run_script_with("alerts", words),
        Some("slow-members") => slow_members(),
        Some("nightly") => nightly::run(&Vec::from_iter(words)),
        _ => {
            eprintln!("{USAGE}");
            ExitCode::FAILURE
        }
    }
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this crate is in the repository")
}

fn suites() -> PathBuf {
    repository().join("testing/suites")
}

fn test(words: &[String]) -> ExitCode {
    let Some((filter, options)) = words.split_first() else {
        eprintln!("cargo xtask test: give the name of a test, or a part of it");
        return ExitCode::FAILURE;
    };
    exit_code("test", test::run(filter, options))
}

/// `outcome` says whether the tests of a task have passed, or why they could not run.
fn exit_code(task: &str, outcome: Result<bool, impl Display>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo xtask {task}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Generates the committed code of crates `proto` and `grpc`. This is a program of its own, because the
/// protobuf compiler takes long to build.
fn proto(part: Option<String>) -> ExitCode {
    let cargo = Command::new("cargo").args(["run", "-q", "-p", "proto_codegen"]).args(part).status();
    if cargo.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the tests that other test runs ignore, because they need the real etcd.
fn compare() -> ExitCode {
    if std::env::var_os("KEELSON_REFERENCE").is_none() && reference(None) == ExitCode::FAILURE {
        return ExitCode::FAILURE;
    }
    // With fewer packages, cargo would select other features and compile most crates again.
    let cargo = Command::new("cargo")
        .args(["test", "--workspace", "--test=*", "--no-fail-fast", "--", "--ignored"])
        .status();
    if cargo.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Builds the commit that the first word names, and runs the trials with its programs. Further words select
/// among these trials.
fn previous(mut words: impl Iterator<Item = String>) -> ExitCode {
    let script = suites().join("previous/build");
    let directory = match Command::new(script).args(words.next()).stderr(Stdio::inherit()).output() {
        Ok(built) if built.status.success() => String::from_utf8_lossy(&built.stdout).trim_end().to_owned(),
        Ok(_) => return ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo xtask previous: {error}");
            return ExitCode::FAILURE;
        }
    };

    let cargo = Command::new("cargo")
        .args(["test", "--workspace", "--test", "conformance", "--"])
        .args(words)
        .env("KEELSON_PREVIOUS", Path::new(&directory).join("bin"))
        .status();
    if cargo.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn slow_members() -> ExitCode {
    let cargo = Command::new("cargo")
        .args(["test", "--workspace", "--test", "conformance", "--", "slow_members::", "--include-ignored"])
        .env("KEELSON_CLUSTERS", "all")
        .status();
    if cargo.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Fails on each advisory that `deny.toml` does not accept. CI does not run this, because the result changes
/// without a change of the code.
fn advisories() -> ExitCode {
    let deny = Command::new("cargo-deny")
        .args(["--locked", "check", "advisories"])
        .current_dir(repository())
        .status();
    match deny {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo xtask advisories: cargo-deny: {error}; run `cargo install --locked cargo-deny`");
            ExitCode::FAILURE
        }
    }
}

/// Runs the script `release`, which calls the compiler and the packers.
fn release(words: Vec<String>) -> ExitCode {
    let script = repository().join("xtask/release");
    match Command::new(script).args(words).status() {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo xtask release: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Tests clients by other authors. This is a script, because it mostly runs package managers.
fn clients(script: &str) -> ExitCode {
    let Some(programs) = nightly::programs() else { return ExitCode::FAILURE };
    let status = Command::new(suites().join("clients").join(script))
        .args([Path::new(&programs).join("etcd"), repository().join("target/clients")])
        .status();
    exit_code("clients", status.map(|status| status.success()))
}

/// Runs the script `run` of a task with the rest of the command line.
fn run_script_with(task: &str, words: impl Iterator<Item = String>) -> ExitCode {
    run_script(task, &format!("{task}/run"), words)
}

fn fuzz(words: Vec<String>) -> ExitCode {
    let seconds = words.first().map_or("600", String::as_str);
    let targets = words.iter().skip(1).map(String::as_str);
    run_script("fuzz", "fuzz/run", [seconds].into_iter().chain(targets))
}

/// Words after the seed are options of cargo-mutants.
fn mutants(words: Vec<String>) -> ExitCode {
    let seed = words.first().map_or(Ok(1), |word| word.parse());
    let seed = seed.map_err(|error| format!("the seed is not a number: {error}"));
    exit_code("mutants", seed.and_then(|seed| mutants::run(seed, words.get(1..).unwrap_or_default())))
}

/// Runs a Kubernetes control plane on the `etcd` in `folder`. The script's exit status distinguishes a fault
/// of the members from a failure of its own.
fn kubernetes(folder: Option<PathBuf>) -> ExitCode {
    let folder = folder.unwrap_or_else(|| repository().join("target/dist"));
    // With -B, Python writes no cache files into the source tree.
    let python = Command::new("python3")
        .env("PYTHONPATH", suites().join("python"))
        .arg("-B")
        .arg(repository().join("testing/benchmark/kubernetes/main.py"))
        .arg(folder)
        .status();
    match python {
        Ok(status) => {
            status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
        Err(error) => {
            eprintln!("cargo xtask kubernetes: python3: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the script of a task. Its first argument is the task's directory in `target`.
fn run_script(task: &str, script: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> ExitCode {
    let directory = repository().join("target").join(task);
    let status = Command::new(suites().join(script)).arg(directory).args(arguments).status();
    exit_code(task, status.map(|status| status.success()))
}

/// Runs the script `reference-etcd`, which mostly calls apt-get.
fn reference(folder: Option<PathBuf>) -> ExitCode {
    let folder = folder.unwrap_or_else(|| repository().join("target/reference"));
    match Command::new(suites().join("reference-etcd")).arg(folder).status() {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo xtask reference: the script can't be run: {error}");
            ExitCode::FAILURE
        }
    }
}
