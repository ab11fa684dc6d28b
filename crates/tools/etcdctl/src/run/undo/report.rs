//! Prints the plan of an undo and its result.

use std::time::SystemTime;

use human_time::Zone;
use undo::{Action, Note, PlanFile, PlanSummary, Reason, Selection, Step, UndoPlan};

use super::command_line::{self, Commands};
use crate::failure::Failure;
use crate::output::{Value, count, int, map, text, uint};
use crate::run::document::{Buffered, Document};
use crate::run::moments::label;

/// The maximum number of writes that are listed before the confirmation prompt. `--dry-run` lists all.
const LISTED_WRITES_MAX: u64 = 200;

pub struct UndoReport<'a> {
    /// `None` for the format `simple`.
    document: Option<Document>,
    out: Buffered,
    commands: &'a Commands<'a>,
}

impl<'a> UndoReport<'a> {
    pub fn new(commands: &'a Commands<'a>) -> Result<Self, Failure> {
        Ok(UndoReport {
            document: Document::new(commands.context.style, "steps")?,
            out: Buffered::default(),
            commands,
        })
    }

    /// Prints the plan. The description and summary come after the steps, so that both are still on the
    /// screen at the confirmation prompt.
    pub fn plan(&mut self, plan: &UndoPlan, lists_all: bool) -> Result<(), Failure> {
        let lists_all = lists_all || self.document.is_some();
        let mut writes = 0;
        for step in plan.steps() {
            let step = step?;
            writes += u64::from(step.reason.is_none());
            if lists_all || step.reason.is_some() || writes <= LISTED_WRITES_MAX {
                self.step(&step)?;
            }
        }
        if self.document.is_some() {
            return Ok(());
        }
        if !lists_all && writes > LISTED_WRITES_MAX {
            self.out
                .write(format!("... and {} more, which --dry-run lists\n", writes - LISTED_WRITES_MAX))?;
        }
        for (label, text) in statement(plan) {
            self.out.write(format!("{:<10} {text}\n", format!("{label}:")))?;
        }
        self.out.write(summary(plan))?;
        for note in &plan.notes {
            let offer = note.alternative.as_ref().map(|it| format!("  {}\n", self.commands.offer(it)));
            self.out.write(format!("Note: {}\n{}", note.text, offer.unwrap_or_default()))?;
        }
        self.out.flush()
    }

    pub fn step(&mut self, step: &Step) -> Result<(), Failure> {
        let action = match step.action() {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::LeaveOut(_) => "skip",
        };
        let Some(document) = &mut self.document else {
            let remark = match step.reason {
                Some(reason @ Reason::SharedLease) => {
                    format!(" ({}; lease {:x})", reason.text(), step.lease())
                }
                Some(reason) => format!(" ({})", reason.text()),
                None if step.lease() != 0 => format!(" (lease {:x})", step.lease()),
                None => String::new(),
            };
            let label = label(&step.key, step.object().as_deref(), self.commands.context.style.hex);
            return self.out.write(format!("{action:<7} {label}{remark}\n"));
        };
        let mut fields = vec![text("action", action), ("key", Value::Bytes(step.key.clone()))];
        fields.extend(step.object().map(|name| text("object", name)));
        fields.extend((step.lease() != 0).then_some(int("lease", step.lease())));
        fields.extend(step.reason.map(|reason| text("reason", reason.name())));
        document.push(map(fields))
    }

    pub fn finish(
        mut self,
        plan: &UndoPlan,
        selection: Option<&Selection>,
        done: undo::UndoProgress,
        file: Option<&PlanFile>,
    ) -> Result<(), Failure> {
        let written = file.filter(|_| done.written > 0 || done.is_in_doubt);
        let reverse = written.map(|file| command_line::taken_back(self.commands.context, file));
        if let Some(document) = self.document {
            let note = |note: &Note| {
                let mut fields = vec![text("kind", note.kind), text("text", &note.text)];
                fields.extend(note.alternative.as_ref().map(|it| text("command", self.commands.of(it))));
                map(fields)
            };
            let mut fields = vec![
                int("target_revision", plan.statement().revision),
                int("plan_revision", plan.revision()),
                uint("create", plan.summary.create),
                uint("update", plan.summary.update),
                uint("delete", plan.summary.delete),
                uint("skip", plan.summary.left_out() + done.left_out),
                ("atomic", Value::Bool(plan.is_atomic && done.transactions <= 1)),
                uint("written", done.written),
            ];
            let before = done.revision_before.unwrap_or(plan.revision());
            let reverted = written.and(selection).map(|it| self.commands.reverted(it, before));
            fields.extend(reverted.map(|command| text("undo_command", command)));
            let texts = statement(plan).map(|(_, line)| Value::Text(line));
            fields.extend(["selection", "target", "source"].into_iter().zip(texts));
            fields.push(("notes", Value::List(plan.notes.iter().map(note).collect())));
            fields.extend(file.map(|file| text("plan_file", file.path().display().to_string())));
            fields.extend(reverse.map(|command| text("take_back_command", command)));
            return document.finish(fields);
        }
        if let Some(command) = reverse {
            let (keys, transactions) = (count(done.written, "key"), count(done.transactions, "transaction"));
            let doubt = if done.is_in_doubt { "; the outcome of one more is not known" } else { "" };
            self.out
                .write(format!("Wrote {keys} in {transactions}{doubt}. To take that back:\n  {command}\n"))?;
        }
        self.out.flush()
    }
}

fn statement(plan: &UndoPlan) -> [(&'static str, String); 3] {
    plan.statement().lines(&Zone::local(), human_time::secs(SystemTime::now()))
}

fn summary(plan: &UndoPlan) -> String {
    let PlanSummary { create, update, delete, reasons, recreated } = &plan.summary;
    let revision = plan.statement().revision;
    let mut text = match plan.summary.writes() {
        0 => format!("Nothing to write to go back to revision {revision}"),
        _ => {
            format!("Back to revision {revision}: {create} to create, {update} to update, {delete} to delete")
        }
    };
    if !reasons.is_empty() {
        text += &format!(", {} skipped", plan.summary.left_out());
    }
    text += ".\n";
    for allow in reasons.keys().filter_map(|reason| reason.overridden_by()) {
        text += &format!("--allow={} {}.\n", allow.name(), allow.text());
    }
    if *recreated > 0 {
        let objects = count(*recreated, "object");
        text += &format!("Left to the controllers: {objects}, such as pods, endpoints and events.\n");
    }
    if !plan.is_atomic {
        text += "This takes several transactions, so it is not atomic. If it is interrupted, it can be \
                 continued.\n";
    }
    text
}
