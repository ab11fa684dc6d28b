//! Runs the long suites one at a time, and writes their results into the manual.

mod page;
mod suites;

use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use self::page::{PAGE, Row};
use self::suites::{SUITES, Suite};
use crate::{nightly, repository};

const LOGS: &str = "target/results";

/// A suite describes its outcome in lines with this beginning.
const RESULT_PREFIX: &str = "result: ";

/// `words` are the number of rounds and the names of suites, both of which are optional. Returns whether all
/// these suites have passed.
pub(crate) fn run(words: &[String]) -> Result<bool, String> {
    let (rounds, names) = nightly::rounds_and_names(words, &SUITES.map(|suite| suite.name))?;
    env::set_current_dir(repository()).map_err(|error| error.to_string())?;
    let commit = tested_commit()?;
    let programs = programs()?;
    check_reference(&programs)?;

    let mut have_passed = true;
    for suite in SUITES.iter().filter(|suite| names.contains(&suite.name)) {
        let command = suite.command_with(rounds);
        println!("== {}: {command}", suite.name);
        let (has_passed, output) =
            run_suite(suite, &command, &programs).map_err(|error| format!("{}: {error}", suite.name))?;
        have_passed &= has_passed;

        // The page is written after each suite, so that an interruption loses only one result.
        let row = Row { command, result: summarize(has_passed, &output), commit: commit.clone() };
        page::record(suite.name, row).map_err(|error| format!("{PAGE}: {error}"))?;
    }
    Ok(have_passed)
}

/// A result is evidence only for a commit, so nothing but the page of results may have changed.
fn tested_commit() -> Result<String, String> {
    let changes = output_of(Command::new("git").args(["status", "--porcelain", "--", &format!(":!{PAGE}")]))?;
    if !changes.is_empty() {
        return Err(format!("commit these changes first, because each result names its commit:\n{changes}"));
    }
    output_of(Command::new("git").args(["rev-parse", "--short=8", "HEAD"]))
}

/// Returns the directory of `KEELSON_ETCD`, or else builds the programs that the README installs.
fn programs() -> Result<PathBuf, String> {
    if let Some(server) = env::var_os("KEELSON_ETCD") {
        let server = fs::canonicalize(server).map_err(|error| format!("KEELSON_ETCD: {error}"))?;
        return Ok(server.with_file_name(""));
    }
    let arguments = ["build", "--release", "--locked", "--bin=etcd", "--bin=etcdctl", "--bin=etcdutl"];
    let build = Command::new("cargo").args(arguments).status().map_err(|error| format!("cargo: {error}"))?;
    build.success().then(|| repository().join("target/release")).ok_or("the build has failed".to_owned())
}

/// The page says that the etcd in these tests has the version that Keelson reports.
fn check_reference(programs: &Path) -> Result<(), String> {
    let version_in = |directory: &Path| {
        let output = output_of(Command::new(directory.join("etcd")).arg("--version"))?;
        Ok::<_, String>(output.lines().next().unwrap_or_default().to_owned())
    };
    let ours = version_in(programs)?;
    match env::var_os("KEELSON_REFERENCE") {
        Some(reference) if version_in(reference.as_ref())? == ours => Ok(()),
        _ => Err(format!("set KEELSON_REFERENCE to the directory of an etcd that prints \"{ours}\"")),
    }
}

fn output_of(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Returns whether the suite has passed, and its output, which also goes to the terminal and to a log.
fn run_suite(suite: &Suite, command: &str, programs: &Path) -> io::Result<(bool, String)> {
    let (reader, writer) = io::pipe()?;
    let mut shell = Command::new("bash")
        .args(["-uc", command])
        .env("PROGRAMS", programs)
        .env("KEELSON_ETCD", programs.join("etcd"))
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;

    let mut output = String::new();
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned() + "\n";
        io::stdout().write_all(line.as_bytes())?;
        output += &line;
    }
    fs::create_dir_all(LOGS)?;
    fs::write(format!("{LOGS}/{}.log", suite.name), &output)?;
    Ok((shell.wait()?.success(), output))
}

/// Combines the verdict, the suite's own descriptions, and the totals of all its Rust test programs.
fn summarize(has_passed: bool, output: &str) -> String {
    let mut sentences = vec![if has_passed { "Passed." } else { "**Failed.**" }.to_owned()];
    sentences.extend(output.lines().filter_map(|line| line.strip_prefix(RESULT_PREFIX)).map(str::to_owned));

    let total = |outcome: &str| -> u32 {
        let reports = output.lines().filter_map(|line| line.strip_prefix("test result: "));
        let counts = reports.flat_map(|report| report.split(['.', ';']));
        counts.filter_map(|count| count.strip_suffix(outcome)?.trim().parse::<u32>().ok()).sum()
    };
    let [passed, failed, ignored] = ["passed", "failed", "ignored"].map(total);
    if passed + failed + ignored > 0 {
        sentences.push(format!("Tests: {passed} passed, {failed} failed, {ignored} ignored."));
    }
    sentences.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_adds_up_the_test_programs_and_quotes_the_suite() {
        let output = "\
            test a_result: 7 passed ... ok\n\
            test result: ok. 2 passed; 0 failed; 1 ignored; 0 measured; 9 filtered out; finished in 1.50s\n\
            result: 300 clusters.\n\
            test result: FAILED. 3 passed; 4 failed; 0 ignored; 0 measured; 0 filtered out\n";
        assert_eq!(
            summarize(false, output),
            "**Failed.** 300 clusters. Tests: 5 passed, 4 failed, 1 ignored."
        );
        assert_eq!(summarize(true, "anything else\n"), "Passed.");
    }
}
