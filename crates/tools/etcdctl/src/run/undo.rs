//! The command `undo`: shows a plan that puts keys back to an earlier moment, asks, and carries it out.

mod command_line;

use client::Client;
use past::{Action, Execution, Plan, Reason, Scope, Source, State, Step, Summary};

use super::context::Context;
use super::document::{Buffered, Document};
use super::interrupt::interruptible;
use super::moments::{self, count, label};
use super::progress::{Progress, Unit};
use super::prompt;
use crate::arguments::Undo;
use crate::failure::{Failure, Status};
use crate::output::Value;

/// Writes that are listed before the question. `--dry-run` lists all.
const LISTED_WRITES_MAX: u64 = 200;

pub async fn run(context: &Context, undo: &Undo) -> Result<(), Failure> {
    let mut report = Report {
        document: Document::new(context.style, "steps")?,
        out: Buffered::default(),
        in_hex: context.style.hex,
    };
    let (client, plan, target) = match prepare(context, undo, &mut report).await {
        Err(failure) if !undo.dry_run => return Err(unfinished(failure)),
        prepared => prepared?,
    };
    let mut execution = plan.execute(&client);
    if undo.dry_run || plan.summary.writes() == 0 {
        return report.finish(&plan, target, execution.progress(), None);
    }
    let done = interruptible(execute(&mut execution, &plan, &mut report)).await;
    let progress = execution.progress();
    let reverse = command_line::reverse(context, undo, progress.revision_before);
    // After an error, the last transaction may have written too.
    let reverse = (progress.written > 0 || done.is_err()).then_some(reverse);
    let reported = report.finish(&plan, target, progress, reverse);
    let repeat = command_line::repeat(context, undo, target);
    match done {
        Err(failure) => {
            let advice = failure.advice.iter().map(|advice| format!("{advice}\n  "));
            let advice = format!(
                "{}The undo is not complete. To continue it:\n  {repeat}",
                String::from_iter(advice)
            );
            Err(unfinished(failure).advice(advice))
        }
        Ok(()) if progress.left_out > 0 => {
            let text = format!(
                "{} of the plan could not be written",
                count(progress.left_out, "key")
            );
            Err(Failure::new(Status::Interrupted, text).advice(format!("For a new plan:\n  {repeat}")))
        }
        Ok(()) => reported,
    }
}

/// Other commands end successfully when the reader closes their output, but an undo has work left.
fn unfinished(failure: Failure) -> Failure {
    match failure.status {
        0 => Failure::new(
            Status::Interrupted,
            "the undo has stopped because standard output is closed",
        ),
        _ => failure,
    }
}

/// Makes the plan, shows it, and gets the permission for its writes. Also returns the revision to go back to.
async fn prepare(
    context: &Context,
    undo: &Undo,
    report: &mut Report,
) -> Result<(Client, Plan, i64), Failure> {
    let selection = moments::selection("undo", &undo.keys)?;
    refuse_likely_slips(undo)?;
    moments::check_archive_flags(&undo.past, None)?;
    if !(context.is_simple() || undo.dry_run || undo.yes) {
        return Err(Failure::arguments("this output format needs --dry-run or --yes"));
    }
    let (target, source, moment) = moments::earlier_state(context, &selection, &undo.past, undo.rev).await?;
    let is_from_elsewhere = !matches!(source, Source::Cluster(_));
    let client = match source {
        Source::Cluster(client) => client,
        _ => context.connect().await?,
    };
    let scope = if undo.deleted_only {
        Scope::DeletedOnly
    } else {
        Scope::All
    };
    let plan = Plan::new(&client, &target, scope).await?;
    if is_from_elsewhere && plan.summary.delete > 0 && !has_keys(&target).await? {
        let text = format!("{moment} has none of the selected keys, so the undo would only delete");
        return Err(Failure::new(Status::Error, text)
            .advice("Check that --from is of this cluster. `etcdctl del` deletes keys."));
    }
    let revision = target.revision;
    drop(target);
    report.plan(&plan, &moment, undo.dry_run)?;
    if plan.is_terminating {
        eprintln!(
            "Warning: the namespace is still being deleted, so its controller may delete objects again. If it does, \
             repeat the undo."
        );
    }
    if !(undo.yes || undo.dry_run || plan.summary.writes() == 0 || is_confirmed().await?) {
        return Err(
            Failure::new(Status::Interrupted, "nothing was changed").advice("--yes skips the question.")
        );
    }
    Ok((client, plan, revision))
}

/// Refuses words that select many more keys than their author can have meant.
fn refuse_likely_slips(undo: &Undo) -> Result<(), Failure> {
    match &undo.keys.words[..] {
        [_, end] if end == "true" || end == "false" => Err(Failure::arguments(format!(
            "{end:?} would be the end of a range of keys"
        ))
        .advice("A switch takes its value after an equals sign, as in --yes=true.")),
        [key, ..] if key.is_empty() && undo.yes && !undo.dry_run => {
            Err(Failure::arguments("the key is empty, as after an unset variable")
                .advice("To undo all keys without a question, use --match='*'."))
        }
        _ => Ok(()),
    }
}

async fn has_keys(state: &State) -> Result<bool, Failure> {
    let mut pages = state.pages(true);
    while let Some(page) = pages.next().await? {
        if !page.kvs.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits on another thread, so that this one keeps the connection alive.
async fn is_confirmed() -> std::io::Result<bool> {
    tasks::run_blocking(|| prompt::confirm("Continue?"))
        .await
        .unwrap_or(Ok(false))
}

async fn execute(execution: &mut Execution, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    let mut shown = Progress::new("undoing", Unit::Keys, plan.summary.writes());
    while let Some(left_out) = execution.next().await? {
        left_out.iter().try_for_each(|step| report.step(step))?;
        shown.set_done(execution.progress().written + execution.progress().left_out);
    }
    Ok(())
}

struct Report {
    /// `None` for the format `simple`.
    document: Option<Document>,
    out: Buffered,
    in_hex: bool,
}

impl Report {
    fn plan(&mut self, plan: &Plan, moment: &str, lists_all: bool) -> Result<(), Failure> {
        let lists_all = lists_all || self.document.is_some();
        let mut writes = 0;
        for step in plan.steps() {
            let step = step?;
            let is_write = !matches!(step.action, Action::LeaveOut(_));
            writes += u64::from(is_write);
            if lists_all || !is_write || writes <= LISTED_WRITES_MAX {
                self.step(&step)?;
            }
        }
        if self.document.is_some() {
            return Ok(());
        }
        if !lists_all && writes > LISTED_WRITES_MAX {
            self.out.write(format!(
                "... and {} more, which --dry-run lists\n",
                writes - LISTED_WRITES_MAX
            ))?;
        }
        self.out.write(summary(plan, moment))?;
        self.out.flush()
    }

    fn step(&mut self, step: &Step) -> Result<(), Failure> {
        let (action, reason) = match step.action {
            Action::Create => ("create", None),
            Action::Update => ("update", None),
            Action::Delete => ("delete", None),
            Action::LeaveOut(reason) => ("skip", Some(reason)),
        };
        let Some(document) = &mut self.document else {
            let remark = match reason {
                Some(reason) => format!(" ({})", reason.text()),
                None if step.lease != 0 => format!(" (lease {:x})", step.lease),
                None => String::new(),
            };
            let label = label(&step.key, step.object.as_deref(), self.in_hex);
            return self.out.write(format!("{action:<7} {label}{remark}\n"));
        };
        let mut fields = vec![
            ("action", Value::Text(action.into())),
            ("key", Value::Bytes(step.key.clone())),
        ];
        fields.extend(step.object.clone().map(|name| ("object", Value::Text(name))));
        fields.extend((step.lease != 0).then_some(("lease", Value::Int(step.lease))));
        fields.extend(reason.map(|reason| ("reason", Value::Text(reason_name(reason).into()))));
        document.push(fields)
    }

    fn finish(
        mut self,
        plan: &Plan,
        target: i64,
        done: past::Progress,
        reverse: Option<String>,
    ) -> Result<(), Failure> {
        if let Some(document) = self.document {
            let mut fields = vec![
                ("target_revision", Value::Int(target)),
                ("plan_revision", Value::Int(plan.revision)),
                ("create", Value::Uint(plan.summary.create)),
                ("update", Value::Uint(plan.summary.update)),
                ("delete", Value::Uint(plan.summary.delete)),
                ("skip", Value::Uint(plan.summary.left_out + done.left_out)),
                ("atomic", Value::Bool(plan.is_atomic && done.transactions <= 1)),
                ("written", Value::Uint(done.written)),
            ];
            fields.extend(reverse.map(|command| ("undo_command", Value::Text(command))));
            return document.finish(fields);
        }
        if let Some(command) = reverse {
            let (keys, transactions) = (
                count(done.written, "key"),
                count(done.transactions, "transaction"),
            );
            self.out.write(format!(
                "Wrote {keys} in {transactions}. To take back this and any later change of the selected keys:\n  {command}\n"
            ))?;
        }
        self.out.flush()
    }
}

fn summary(plan: &Plan, moment: &str) -> String {
    let Summary {
        create,
        update,
        delete,
        left_out,
        recreated,
    } = plan.summary;
    let mut text = match plan.summary.writes() {
        0 => format!("Nothing to write to go back to {moment}"),
        _ => format!("Back to {moment}: {create} to create, {update} to update, {delete} to delete"),
    };
    if left_out > 0 {
        text += &format!(", {left_out} skipped");
    }
    text += ".\n";
    if recreated > 0 {
        text += &format!(
            "Left to the controllers: {}, such as pods, endpoints and events.\n",
            count(recreated, "object")
        );
    }
    if !plan.is_atomic {
        text += "This takes several transactions, so it is not atomic. If it is interrupted, it can be repeated.\n";
    }
    text
}

fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::LeaseEnded => "lease_ended",
        Reason::Lock => "lock",
        Reason::ChangedSincePlan => "changed",
        Reason::TooLarge => "too_large",
    }
}
