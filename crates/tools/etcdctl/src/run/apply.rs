//! The command `apply`: makes the keys of a prefix equal to those in a file, by a plan like an undo's.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

use client::Client;
use undo::key_file::{BYTES_MAX, KeyFile, Problem};
use undo::{Options, UndoPlan, Unlisted};

use super::context::{Context, bytes, one_argument};
use super::interrupt::interruptible;
use super::plans::{self, Job};
use super::prompt;
use crate::arguments::Apply;
use crate::failure::{ExitReason, Failure};
use crate::output::{count, quoted, size};

const STANDARD_INPUT: &str = "-";

/// Advice on how to carry out a plan that is refused with `--yes`.
const IF_MEANT: &str = "If it is meant, omit --yes. In a script, add --dry-run --plan-file=FILE, and then \
                        run apply --continue=FILE --yes.";

pub async fn run(context: &Context, apply: &Apply) -> Result<(), Failure> {
    let job = Job {
        context,
        command: "apply",
        flags: &apply.plan,
        is_dry_run: apply.plan.dry_run || apply.check,
        may_stop_early: apply.plan.dry_run && !apply.check,
        shows_changed_lines: !apply.keys_only,
        is_input_used: apply.words == [STANDARD_INPUT],
        undo: None,
    };
    job.check_format()?;
    if let Some(directory) = &apply.temp_dir {
        undo::temporary::set_directory(directory.clone());
    }

    let (client, plan) = if apply.plan.names_saved_plan() {
        if !apply.words.is_empty() || apply.prune || apply.to_prefix.is_some() {
            return Err(Failure::arguments("the file of a plan has its keys, so no others can be given"));
        }
        plans::saved(context, &apply.plan).await?
    } else {
        propose(&job, apply).await?
    };
    job.carry_out(&client, &plan).await?;
    if apply.check { check(&plan) } else { Ok(()) }
}

async fn propose(job: &Job<'_>, apply: &Apply) -> Result<(Client, UndoPlan), Failure> {
    let path = Path::new(one_argument(&apply.words, "apply command needs one argument as file, or -")?);
    let is_unasked = apply.plan.yes && !job.is_dry_run;
    if job.is_input_used {
        check_prompts(job)?;
    }

    let name =
        if job.is_input_used { "standard input".to_owned() } else { undo::harmless(&path.to_string_lossy()) };
    let text = read(path).map_err(|error| refused(&name, unreadable(&error)))?;
    let mut file = KeyFile::parse(&text).map_err(|problem| refused(&name, problem))?;
    drop(text);
    if let Some(prefix) = apply.to_prefix.as_ref().map(bytes) {
        if is_unasked && lacks_name(&prefix) && !lacks_name(file.prefix()) {
            return Err(Failure::arguments("--to-prefix has no name, as after an unset variable")
                .advice(format!("The keys would lose their prefix.\n  {IF_MEANT}")));
        }
        check_slashes(file.prefix(), &prefix, is_unasked)?;
        file = file.renamed(prefix).map_err(|problem| refused(&name, problem))?;
    }
    if apply.prune && is_unasked {
        check_pruned_prefix(file.prefix())?;
    }

    let client = job.context.connect_for_pages().await?;
    let unlisted = if apply.prune { Unlisted::Delete } else { Unlisted::Keep };
    let options = Options {
        allowed: apply.plan.allow.clone(),
        kubernetes_prefix: Some(apply.kubernetes_prefix.clone()),
        ..Options::default()
    };
    let plan = interruptible(undo::propose_file(&client, file, &name, unlisted, &options)).await?;
    Ok((client, plan))
}

/// Whether `prefix` is what `$NAME` or `$NAME/` give without that variable.
fn lacks_name(prefix: &[u8]) -> bool {
    matches!(prefix, b"" | b"/")
}

/// Fails if `prefix` probably covers more keys than the user means to prune.
fn check_pruned_prefix(prefix: &[u8]) -> Result<(), Failure> {
    let (problem, effect) = if lacks_name(prefix) {
        ("has no name, as after an unset variable", "the keys of all other applications")
    } else if !prefix.last().is_some_and(u8::is_ascii_punctuation) {
        ("does not end with a slash or another separator", "directories whose names begin so")
    } else {
        return Ok(());
    };
    Err(Failure::arguments(format!("the prefix {} {problem}", quoted(prefix)))
        .advice(format!("--prune would also delete {effect}.\n  {IF_MEANT}")))
}

/// Fails if a question could not be answered, because standard input has the file.
fn check_prompts(job: &Job) -> Result<(), Failure> {
    if job.context.needs_password() && !io::stdin().is_terminal() {
        return Err(Failure::arguments("standard input has the file, so it cannot have the password too")
            .advice("Use --password-file."));
    }
    if !job.is_dry_run && !job.flags.yes && prompt::terminal().is_err() {
        return Err(Failure::arguments("standard input has the file, and there is no terminal to ask at")
            .advice("--dry-run shows the plan, and --yes carries it out."));
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if path == Path::new(STANDARD_INPUT) {
        io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    } else {
        let file = File::open(path)?;
        if file.metadata()?.len() > BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    }
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    types::text::decode(&bytes)
}

fn unreadable(error: &io::Error) -> Problem {
    let (text, advice) = match error.kind() {
        io::ErrorKind::FileTooLarge => (
            format!("it is larger than {}", size(BYTES_MAX)),
            "Export and apply longer prefixes, one at a time.",
        ),
        _ => (error.to_string(), "apply reads one file, as `etcdctl export PREFIX` prints it."),
    };
    Problem { line: None, text, advice }
}

fn refused(name: &str, Problem { line, text, advice }: Problem) -> Failure {
    let line = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    Failure::new(ExitReason::Input, format!("cannot apply {name}: {line}{text}")).advice(advice)
}

/// A missing slash garbles every key, and extends `--prune` from `/staging/` to `/staging-eu/`. A warning is
/// enough only if the user can still decline the plan.
fn check_slashes(old: &[u8], new: &[u8], is_unasked: bool) -> Result<(), Failure> {
    if old.is_empty() || new.is_empty() || old.ends_with(b"/") == new.ends_with(b"/") {
        return Ok(());
    }
    let [old, new] = [old, new].map(quoted);
    let text = format!("{old} becomes {new}, and only one of them ends with a slash");
    if is_unasked {
        let advice = format!("End both prefixes with a slash.\n  {IF_MEANT}");
        return Err(Failure::arguments(text).advice(advice));
    }
    eprintln!("Warning: {text}.");
    Ok(())
}

/// Fails if the plan has writes, or skips a key that does not have the file's value.
fn check(plan: &UndoPlan) -> Result<(), Failure> {
    let mut differing = 0;
    for step in plan.steps() {
        let step = step?;
        let [wanted, found] = [step.wanted, step.found].map(|content| content.map(|it| it.value));
        differing += u64::from(step.reason.is_none() || (wanted.is_some() && wanted != found));
    }
    if differing > 0 {
        let text = format!("the cluster differs from the file in {}", count(differing, "key"));
        return Err(Failure::new(ExitReason::Interrupted, text));
    }
    Ok(())
}
