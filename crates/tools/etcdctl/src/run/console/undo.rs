//! The console's undo, which restores keys in two steps: the page shows a plan, and the user confirms exactly
//! that plan.
//!
//! | request | effect |
//! |---|---|
//! | GET `plan?kind=&text=&to=&deleted_only=&allow=` | makes a plan; for a namespace, an empty `to` means before its deletion |
//! | GET `plan?again=&allow=` | makes a plan from the file of the last undo; `again` is `continue` or `take_back` |
//! | GET `step?plan=&number=&secrets=` | the difference that a step of the last plan makes |
//! | POST `undo?plan=` | starts that plan, once; it continues if the page is closed |
//! | GET `undo` | returns the progress of the last undo |

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::SystemTime;

use client::Client;
use console_page::{Query, base64};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Notify;
use undo::{
    Action, Allow, Alternative, Error, Execution, Form, Note, Options, PlanFile, Scope, Source, Step,
    UndoPlan,
};

use super::history;
use crate::failure::{ExitReason, Failure};
use crate::run::context::Context;
use crate::run::undo::command_line;

/// The maximum number of steps in a response, applied separately to writes and to skipped keys. The summary
/// counts all steps.
const STEPS_MAX: usize = 200;

#[derive(Default)]
pub struct Undo {
    /// The ID of the latest plan (plans are numbered from 1), and the plan itself until it is started.
    plans: RefCell<(i64, Option<UndoPlan>)>,
    /// A confirmed plan that [`execute`](Self::execute) has not picked up yet.
    confirmed: RefCell<Option<Execution>>,
    has_confirmed: Notify,
    report: RefCell<UndoState>,
}

#[derive(Clone, Default, Serialize)]
pub struct UndoState {
    plan: i64,
    is_running: bool,
    planned: u64,
    written: u64,
    left_out_count: u64,
    left_out: Vec<Value>,
    /// The file to which the plan was saved.
    file: PathBuf,
    /// Whether a transaction was sent whose outcome is not known.
    is_in_doubt: bool,
    failure: Option<String>,
    advice: Option<String>,
}

impl Undo {
    pub async fn plan(
        &self,
        client: &Client,
        query: &Query,
        kubernetes_prefix: &str,
    ) -> Result<Value, Failure> {
        let allowed = Vec::from_iter(query.text("allow").split(',').filter_map(Allow::parse));
        let UndoState { file, is_running, .. } = self.report();
        let planned = match query.text("again").as_str() {
            "" => {
                let selection = history::selection(query, kubernetes_prefix)?;
                let moment = history::moment_in(client, &selection, query, "to").await?;
                if moment.is_none() && selection.namespace().is_none() {
                    return Err(Failure::arguments("an undo needs a time or a revision"));
                }
                let options = Options {
                    scope: if query.text("deleted_only") == "true" { Scope::DeletedOnly } else { Scope::All },
                    allowed,
                    kubernetes_prefix: Some(kubernetes_prefix.to_owned()),
                    ..Options::default()
                };
                undo::propose(client, &Source::Cluster(client.clone()), &selection, moment, &options).await
            }
            _ if is_running || file.as_os_str().is_empty() => {
                return Err(Failure::arguments("no undo has ended yet"));
            }
            "continue" => PlanFile::continued(&file, client, &allowed).await,
            _ => PlanFile::taken_back(&file, client, &allowed).await,
        };
        let plan = match planned {
            Err(Error::Rivals { why, readings }) => {
                return Ok(json!({"why": why, "readings": Vec::from_iter(readings.iter().map(alternative))}));
            }
            planned => planned?,
        };
        let mut response = describe(&plan, query)?;
        let mut plans = self.plans.borrow_mut();
        *plans = (plans.0 + 1, Some(plan));
        response["plan"] = plans.0.into();
        Ok(response)
    }

    /// Returns the diff that one step of the latest plan would make. The values come from the plan itself, so
    /// this works even after a compaction.
    pub fn step(&self, query: &Query) -> Result<Value, Failure> {
        let (id, last) = &*self.plans.borrow();
        let plan = last.as_ref().filter(|_| *id == query.number("plan")).ok_or_else(outdated)?;
        let is_other = |step: &Step| step.number as i64 != query.number("number");
        let step = plan.steps().find(|step| !step.as_ref().is_ok_and(is_other)).ok_or_else(outdated)??;
        let values = [&step.found, &step.wanted].map(|side| side.as_ref().map(|it| &it.value[..]));
        Ok(history::difference(&step.key, values, query))
    }

    pub fn start(&self, context: &Context, client: &Client, query: &Query) -> Result<UndoState, Failure> {
        if self.report.borrow().is_running {
            return Err(Failure::arguments("another undo is still running"));
        }
        let (id, last) = &mut *self.plans.borrow_mut();
        let plan = last.take_if(|_| *id == query.number("plan")).ok_or_else(outdated)?;
        if plan.is_refused {
            return Err(crate::run::plans::refused_take_back(&plan));
        }
        let file = plan.save(None)?;
        self.report.replace(UndoState {
            plan: *id,
            is_running: true,
            planned: plan.summary.writes(),
            file: file.path().to_owned(),
            ..UndoState::default()
        });
        // Print the follow-up commands to the terminal, where they stay visible if the page is closed or this
        // process ends.
        eprintln!(
            "An undo writes {} of the keys. To continue it, or to take it back:\n  {}\n  {}",
            plan.summary.writes(),
            command_line::continued(context, &file),
            command_line::taken_back(context, &file),
        );
        self.confirmed.replace(Some(plan.execute(client, file)));
        self.has_confirmed.notify_one();
        Ok(self.report())
    }

    pub fn report(&self) -> UndoState {
        self.report.borrow().clone()
    }

    /// Executes each plan that the user confirms. Never returns.
    pub async fn execute(&self) {
        loop {
            self.has_confirmed.notified().await;
            let Some(mut execution) = self.confirmed.take() else {
                continue;
            };
            while self.report.borrow().is_running {
                let next = match execution.next().await {
                    Ok(None) => execution.finish().map(|()| None),
                    next => next,
                };
                let (mut report, progress) = (self.report.borrow_mut(), execution.progress());
                (report.written, report.left_out_count) = (progress.written, progress.left_out);
                report.is_in_doubt = progress.is_in_doubt;
                report.is_running = matches!(next, Ok(Some(_)));
                match next {
                    Ok(left_out) => {
                        let room = STEPS_MAX - report.left_out.len();
                        report.left_out.extend(left_out.iter().flatten().take(room).map(step));
                    }
                    Err(error) => {
                        let failure = Failure::from(error);
                        (report.failure, report.advice) = (Some(failure.text), failure.advice);
                    }
                }
            }
        }
    }

    /// Fails if an undo is still running. Called just before the process exits, since exiting interrupts the
    /// undo.
    pub fn check_finished(&self) -> Result<(), Failure> {
        let report = self.report.borrow();
        let text = format!("an undo was interrupted after {} of {} keys", report.written, report.planned);
        if report.is_running {
            return Err(Failure::new(ExitReason::Interrupted, text).advice("The command above continues it."));
        }
        Ok(())
    }
}

fn outdated() -> Failure {
    Failure::arguments("this plan was started already, or a newer one was made; plan again")
}

fn describe(plan: &UndoPlan, query: &Query) -> Result<Value, Failure> {
    let (mut writes, mut left_out) = (Vec::new(), Vec::new());
    for found in plan.steps() {
        let found = found?;
        let list = if found.reason.is_some() { &mut left_out } else { &mut writes };
        if list.len() < STEPS_MAX {
            list.push(step(&found));
        }
    }
    let (summary, statement) = (&plan.summary, plan.statement());
    let note = |note: &Note| {
        let offer = note.alternative.as_ref().map(alternative);
        json!({"kind": note.kind, "subjects": note.subjects, "text": note.text, "alternative": offer})
    };
    let allowances = summary.reasons.keys().filter_map(|reason| reason.overridden_by());
    Ok(json!({
        "statement": statement.lines(&history::zone(query)?, human_time::secs(SystemTime::now())),
        "to": statement.revision,
        "time": [statement.earliest, statement.latest],
        "is_from_archive": plan.is_from_archive,
        "is_atomic": plan.is_atomic,
        "create": summary.create,
        "update": summary.update,
        "delete": summary.delete,
        "left_out_count": summary.left_out(),
        "recreated": summary.recreated,
        "allowances": Vec::from_iter(allowances.map(Allow::name)),
        "notes": Vec::from_iter(plan.notes.iter().map(note)),
        "writes": writes,
        "left_out": left_out,
    }))
}

/// Converts a suggested alternative to the undo plan into JSON.
///
/// Returns null for a key range, which the page cannot select. That case does not arise for the page's own
/// plans.
fn alternative(alternative: &Alternative) -> Value {
    let (kind, text) = match alternative.selection.form() {
        Form::Key(key) => ("key", key),
        Form::Prefix(prefix) => ("prefix", prefix),
        Form::Pattern(pattern) => ("pattern", pattern),
        Form::Namespace(namespace) => ("namespace", namespace.name().as_bytes()),
        Form::From(_) | Form::Range(..) => return Value::Null,
    };
    json!({
        "kind": alternative.kind,
        "meaning": alternative.meaning,
        "selection": {"kind": kind, "text": base64(text)},
        "revision": alternative.revision,
        "time": alternative.time,
        "deleted_only": alternative.scope == Scope::DeletedOnly,
    })
}

fn step(step: &Step) -> Value {
    let action = match step.action() {
        Action::Create => "create",
        Action::Update => "update",
        Action::Delete => "delete",
        Action::LeaveOut(reason) => reason.name(),
    };
    json!({"number": step.number, "key": base64(&step.key), "action": action, "object": step.object()})
}
