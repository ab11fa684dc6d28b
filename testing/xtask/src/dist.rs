//! Builds the release binaries with profile-guided optimization.
//!
//! A server runs many different functions for a short time each, so it spends most of its time fetching code
//! from memory. The compiler can place functions that run together next to each other, if it knows which these
//! are. So `etcd` is built twice: the first build counts what runs while it serves a training workload
//! (`testing/benchmark/training`), and the second one uses these counts. The rustc book describes the method.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Why the build failed.
#[derive(Debug)]
pub enum Failed {
    /// The LLVM tools of the compiler are not installed.
    NoTools(PathBuf),
    NotStarted(String, io::Error),
    /// A step failed and has printed the reason.
    Step(String),
    File(PathBuf, io::Error),
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failed::NoTools(path) => write!(
                f,
                "{} is not there: rustup component add llvm-tools",
                path.display()
            ),
            Failed::NotStarted(program, error) => write!(f, "{program} can't be run: {error}"),
            Failed::Step(step) => write!(f, "failed: {step}"),
            Failed::File(path, error) => write!(f, "{}: {error}", path.display()),
        }
    }
}

/// Builds `etcd`, `etcdctl`, `etcdutl` and `etcd-benchmark` into `target/dist`.
pub fn build() -> Result<(), Failed> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let root = &workspace
        .canonicalize()
        .map_err(|error| Failed::File(workspace, error))?;
    let merge = llvm_profdata()?;
    // With an explicit target, cargo applies RUSTFLAGS only to the binaries, and not to build scripts.
    let host = rustc(&["--print", "host-tuple"])?;
    let work = root.join("target/pgo");
    let (counts, profile) = (work.join("counts"), work.join("counts.profdata"));
    recreate_directory(&counts)?;
    run(cargo(root, &["-p", "benchmark"]))?;

    // Both builds need the same options, because the counts refer to names that the compiler generates.
    let mut counting = cargo(root, &["-p", "etcd"]);
    counting
        .env("CARGO_TARGET_DIR", work.join("counting"))
        .args(["--target", &host])
        .env("RUSTFLAGS", format!("-Cprofile-generate={}", counts.display()));
    run(counting)?;

    let mut training = Command::new(root.join("testing/benchmark/training"));
    training.arg(work.join("counting").join(&host).join("dist/etcd"));
    run(training)?;

    let mut merging = Command::new(merge);
    merging.args(["merge", "-o"]).arg(&profile).arg(&counts);
    run(merging)?;

    let mut optimized = cargo(root, &["-p", "etcd", "-p", "etcdctl", "-p", "etcdutl"]);
    optimized
        .env("CARGO_TARGET_DIR", work.join("guided"))
        .args(["--target", &host])
        .env("RUSTFLAGS", format!("-Cprofile-use={}", profile.display()));
    run(optimized)?;
    for program in ["etcd", "etcdctl", "etcdutl"] {
        let from = work.join("guided").join(&host).join("dist").join(program);
        let to = root.join("target/dist").join(program);
        fs::copy(&from, &to).map_err(|error| Failed::File(from, error))?;
        println!("{}", to.display());
    }
    Ok(())
}

fn cargo(root: &Path, args: &[&str]) -> Command {
    let mut command = Command::new("cargo");
    command
        .current_dir(root)
        .args(["build", "--profile", "dist"])
        .args(args);
    command
}

/// Path of the tool that belongs to the installed compiler. The format of the counts changes with each
/// version.
fn llvm_profdata() -> Result<PathBuf, Failed> {
    let tool = Path::new(&rustc(&["--print", "target-libdir"])?).join("../bin/llvm-profdata");
    if tool.exists() {
        Ok(tool)
    } else {
        Err(Failed::NoTools(tool))
    }
}

fn rustc(args: &[&str]) -> Result<String, Failed> {
    let output = Command::new("rustc").args(args).output();
    let output = output.map_err(|error| Failed::NotStarted("rustc".to_owned(), error))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn recreate_directory(directory: &Path) -> Result<(), Failed> {
    let emptied = match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::create_dir_all(directory),
    };
    emptied.map_err(|error| Failed::File(directory.to_owned(), error))
}

fn run(mut command: Command) -> Result<(), Failed> {
    let step = format!("{command:?}");
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failed::Step(step)),
        Err(error) => Err(Failed::NotStarted(step, error)),
    }
}
