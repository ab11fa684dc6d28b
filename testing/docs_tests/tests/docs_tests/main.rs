//! Tests of the documentation, the files of `deploy/`, packages and binaries.

mod deploy;
mod docs;
mod install;
mod packages;
mod programs;
mod reference;
mod zeabur;
mod zsh;

use std::process::ExitCode;

use docs_tests::programs::Programs;
use docs_tests::{needs, sandbox};
use libtest_mimic::Arguments;

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let programs: &'static Result<Programs, String> = Box::leak(Box::new(Programs::find()));
    let lacks = sandbox::lacks().or_else(|| programs.as_ref().err().cloned());
    let mut trials = match docs::trials(programs, &lacks) {
        Ok(trials) => trials,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    trials.extend(deploy::trials(programs, &lacks));
    trials.extend(zeabur::trials(programs, &lacks));
    trials.extend(install::trials());
    trials.extend(reference::trials());
    trials.extend(zsh::trials());
    trials.extend(packages::trials(programs, &lacks));
    trials.push(programs::trial(programs));
    if arguments.ignored {
        // The other ignored trials lack something on this machine, so they could only fail.
        trials.retain(|trial| trial.kind() == needs::WITH_ETCD);
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}
