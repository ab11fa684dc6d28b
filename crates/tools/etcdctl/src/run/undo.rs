//! The command `undo`: shows a plan that restores keys to an earlier time or revision, prompts for
//! confirmation, and executes the plan.

pub mod command_line;
mod report;
mod stray_word;

use cli::progress::{Progress, Unit};
use client::Client;
use undo::{Allow, Error, Execution, Form, Options, PlanFile, Reason, Scope, Selection, Source, UndoPlan};

use super::context::Context;
use super::interrupt::interruptible;
use super::moments;
use super::prompt;
use super::split_time::SplitTime;
use crate::arguments::{Keys, Undo};
use crate::failure::{ExitReason, Failure};
use crate::output::count;
use command_line::Commands;
use report::UndoReport;

pub async fn run(context: &Context, undo: &Undo) -> Result<(), Failure> {
    let commands = Commands { context, undo };
    let mut report = UndoReport::new(&commands)?;
    let (client, plan, selection) = match prepare(context, undo, &commands, &mut report).await {
        Err(failure) if !undo.dry_run => return Err(unfinished(failure)),
        prepared => prepared?,
    };
    let (writes, selection) = (plan.summary.writes(), selection.as_ref());
    if undo.dry_run || writes == 0 || plan.is_refused {
        let file = undo.plan_file.as_deref().map(|path| plan.save(Some(path))).transpose()?;
        report.finish(&plan, selection, undo::UndoProgress::default(), file.as_ref())?;
        return match plan.summary.conflicts() {
            _ if undo.dry_run => Ok(()),
            0 => Ok(()),
            _ if plan.is_refused => Err(refused_take_back()),
            conflicts => Err(not_written(conflicts)),
        };
    }
    let file = plan.save(undo.plan_file.as_deref())?;
    // Print the plan file's path before writing any key, so that the user has the path even if the process is
    // killed.
    eprintln!("The plan, with the old and the new values, is kept in {}", file.path().display());
    let (mut execution, mut reasons) = (plan.execute(&client, file.clone()), Vec::new());
    let done = interruptible(execute(&mut execution, writes, &mut report, &mut reasons)).await;
    let progress = execution.progress();
    let reported = report.finish(&plan, selection, progress, Some(&file));
    let continued = command_line::continued(context, &file);
    if let Err(failure) = done {
        let has_written = progress.written > 0 || progress.is_in_doubt;
        let state = if has_written {
            "The undo is not complete. To continue it"
        } else {
            "Nothing was written. To try again"
        };
        let advice = failure.advice.iter().cloned().chain([format!("{state}:"), continued]);
        let advice = Vec::from_iter(advice).join("\n  ");
        return Err(unfinished(failure).advice(advice));
    }
    let missing = reasons.len() as u64 + plan.summary.conflicts();
    if missing == 0 {
        return reported;
    }
    let mut advice = Vec::new();
    if reasons.contains(&Reason::TooLarge) {
        advice.push(
            "The server's --max-request-bytes limits a request, and so does etcdctl's if it is set. \
                     Raise it, and continue:"
                .into(),
        );
        advice.push(continued);
        advice.push(format!("--allow={} {}.", Allow::Unguarded.name(), Allow::Unguarded.text()));
    }
    if let Some(selection) = selection.filter(|_| reasons.iter().any(|it| *it != Reason::TooLarge)) {
        advice.extend(["For a new plan:".into(), commands.repeated(selection, plan.statement().revision)]);
    }
    Err(Failure { advice: (!advice.is_empty()).then(|| advice.join("\n  ")), ..not_written(missing) })
}

pub fn refused_take_back() -> Failure {
    Failure::new(
        ExitReason::Interrupted,
        "nothing was written, because keys have or may have changed since \
        the undo",
    )
    .advice(
        "--allow=changed overwrites them. To write only the others, add --plan-file=FILE, and then run undo \
         --continue=FILE.",
    )
}

fn not_written(keys: u64) -> Failure {
    let text = format!("{} of the plan could not be written", count(keys, "key"));
    Failure::new(ExitReason::Interrupted, text)
}

/// Turns the exit status 0, which `print` returns for a closed standard output, into an error. Other commands
/// may simply end then, but an undo still has writes to make.
fn unfinished(failure: Failure) -> Failure {
    match failure.status {
        0 => Failure::new(ExitReason::Interrupted, "the undo has stopped because standard output is closed"),
        _ => failure,
    }
}

/// Makes the plan, shows it, and gets the user's confirmation. The returned selection is `None` for a plan
/// that was read from a file.
async fn prepare(
    context: &Context,
    undo: &Undo,
    commands: &Commands<'_>,
    report: &mut UndoReport<'_>,
) -> Result<(Client, UndoPlan, Option<Selection>), Failure> {
    let has_file = undo.continued.is_some() || undo.take_back.is_some();
    let selection = if has_file { None } else { Some(checked_selection(undo, commands)?) };
    if !(context.is_simple() || undo.dry_run || undo.yes) {
        return Err(Failure::arguments("this output format needs --dry-run or --yes"));
    }
    let (client, plan) = match &selection {
        Some(selection) => propose(context, undo, selection, commands).await?,
        None => from_file(context, undo).await?,
    };
    moments::warn(plan.warning.as_deref());
    report.plan(&plan, undo.dry_run)?;
    let writes_nothing = undo.dry_run || plan.summary.writes() == 0 || plan.is_refused;
    if !(undo.yes || writes_nothing || is_confirmed().await?) {
        return Err(
            Failure::new(ExitReason::Interrupted, "nothing was changed").advice("--yes skips the question.")
        );
    }
    Ok((client, plan, selection))
}

/// Returns the selected keys. Rejects arguments that are probably mistakes and would select far more keys
/// than the user meant.
fn checked_selection(undo: &Undo, commands: &Commands) -> Result<Selection, Failure> {
    let keys = &undo.keys;
    if let Some(at) = &undo.past.at
        && let Some(split) = SplitTime::find("at", at, &keys.words, keys.need_words())
    {
        let with_words =
            |words: &[_]| moments::selection("undo", &Keys { words: words.to_vec(), ..keys.clone() });
        let readings = [(&split.words, &split.time), (&keys.words, at)].map(|(words, time)| {
            let selection = with_words(words).ok()?;
            Some(format!("For {selection}, as of {time:?}:\n    {}", commands.at(&selection, time)))
        });
        let readings = Vec::from_iter(readings.into_iter().flatten());
        let advice = [vec!["A time with a space needs quotes.".to_owned()], readings].concat();
        return Err(split.failure("at").advice(advice.join("\n  ")));
    }
    let selection = moments::selection("undo", keys)?;
    moments::check_archive_flags(&undo.past, None)?;
    match &keys.words[..] {
        [_, end] if (end == "true" || end == "false") && !undo.range => {
            Err(Failure::arguments(format!("{end:?} would be the end of a range of keys"))
                .advice("A switch takes its value after an equals sign, as in --yes=true."))
        }
        words if undo.range && words.len() != 2 => Err(Failure::arguments("--range needs two arguments")),
        [key, ..] if key.is_empty() && undo.yes && !undo.dry_run => {
            Err(Failure::arguments("the key is empty, as after an unset variable")
                .advice("To undo all keys without a question, use --match='*'."))
        }
        _ if matches!(selection.form(), Form::Range(start, end) if end <= start) => {
            Err(Failure::arguments(format!("{selection} is empty, because its end is not after its start"))
                .advice(
                    "Two arguments are the start and the end of a range. For two keys, undo one at a time.",
                ))
        }
        _ => Ok(selection),
    }
}

async fn propose(
    context: &Context,
    undo: &Undo,
    selection: &Selection,
    commands: &Commands<'_>,
) -> Result<(Client, UndoPlan), Failure> {
    let moment = moments::earlier_moment(selection, &undo.past, undo.rev)?;
    let source = moments::source(context, undo.past.from.as_deref(), &undo.past).await?;
    let client = match &source {
        Source::Cluster(client) => client.clone(),
        _ => context.connect_for_any_size().await?,
    };
    let options = Options {
        scope: if undo.deleted_only { Scope::DeletedOnly } else { Scope::All },
        allowed: undo.allow.clone(),
        kubernetes_prefix: Some(undo.keys.kubernetes_prefix.clone()),
        is_range_implied: undo.keys.words.len() == 2 && !undo.range,
        has_stray_word: stray_word::is_among(&undo.keys.words, undo.past.at.is_some()),
    };
    let with_readings = |error: Error| {
        let (Error::Rivals { readings, .. } | Error::UnclearRange { readings, .. }) = &error else {
            return Failure::from(error);
        };
        let readings = Vec::from_iter(readings.iter().map(|reading| commands.offer(reading)));
        Failure::from(error).advice(readings.join("\n  "))
    };
    let proposed = undo::propose(&client, &source, selection, moment, &options);
    let plan = interruptible(async { proposed.await.map_err(with_readings) }).await?;
    Ok((client, plan))
}

async fn from_file(context: &Context, undo: &Undo) -> Result<(Client, UndoPlan), Failure> {
    let keys = &undo.keys;
    let selects = !keys.words.is_empty()
        || !keys.need_words()
        || keys.prefix
        || keys.from_key
        || undo.range
        || undo.deleted_only;
    if selects || undo.rev != 0 || undo.past.is_given() {
        return Err(Failure::arguments(
            "the file of a plan has its keys and its moment, so no others can be given",
        ));
    }
    if undo.continued.is_some() && (undo.take_back.is_some() || undo.plan_file.is_some()) {
        return Err(Failure::arguments("--continue cannot be set with --take-back or --plan-file"));
    }
    moments::use_temp_dir(&undo.past);
    let client = context.connect_for_any_size().await?;
    let plan = match (&undo.continued, &undo.take_back) {
        (Some(path), _) => PlanFile::continued(path, &client, &undo.allow).await?,
        (None, path) => PlanFile::taken_back(&path.clone().unwrap_or_default(), &client, &undo.allow).await?,
    };
    Ok((client, plan))
}

/// Prompts for confirmation on another thread, so that this thread can keep the connection alive.
async fn is_confirmed() -> std::io::Result<bool> {
    tasks::run_blocking(|| prompt::confirm("Continue?")).await.unwrap_or(Ok(false))
}

/// Executes the plan, and adds the reason for each failed write to `reasons`. A write that is skipped because
/// a Kubernetes controller has recreated the object is not a failure.
async fn execute(
    execution: &mut Execution,
    writes: u64,
    report: &mut UndoReport<'_>,
    reasons: &mut Vec<Reason>,
) -> Result<(), Failure> {
    let mut shown = Progress::new("undoing", Unit::Keys, writes);
    while let Some(left_out) = execution.next().await? {
        for step in left_out {
            report.step(&step)?;
            reasons.extend(step.reason.filter(|reason| *reason != Reason::Recreated));
        }
        shown.set_done(execution.progress().written + execution.progress().left_out);
    }
    Ok(())
}
