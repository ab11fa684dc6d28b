//! Puts keys back, in two steps: the page shows a plan, and the user confirms exactly that plan.
//!
//! | request | effect |
//! |---|---|
//! | GET `plan?kind=&text=&to=&deleted_only=` | makes a plan; for a namespace, an empty `to` means before its deletion |
//! | POST `undo?plan=` | starts that plan, once; it continues if the page is closed |
//! | GET `undo` | returns the progress of the last undo |

use std::cell::RefCell;

use client::Client;
use console_page::{Query, base64};
use past::{Action, Execution, Origin, Plan, Reason, Scope, Selection, Source, State, Step};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::history::parse_moment;
use crate::failure::{Failure, Status};

/// Steps in a response: so many writes, and so many keys that are left out. The summary counts all.
const STEPS_MAX: usize = 200;

#[derive(Default)]
pub struct Undo {
    /// The number of plans so far, and the last one unless it was started.
    plans: RefCell<(i64, Option<Plan>)>,
    /// Confirmed, and not yet taken by [`execute`](Self::execute).
    confirmed: RefCell<Option<Execution>>,
    has_confirmed: Notify,
    report: RefCell<Report>,
}

#[derive(Clone, Default, Serialize)]
pub struct Report {
    plan: i64,
    is_running: bool,
    planned: u64,
    written: u64,
    left_out_count: u64,
    left_out: Vec<Value>,
    /// An undo to this revision takes the writes back.
    revision_before: i64,
    failure: Option<String>,
}

impl Undo {
    pub async fn plan(
        &self,
        client: &Client,
        selection: &Selection,
        query: &Query,
    ) -> Result<Value, Failure> {
        let source = Source::Cluster(client.clone());
        let moment = match (parse_moment(&query.text("to"))?, selection.namespace()) {
            (Some(moment), _) => moment,
            (None, Some(namespace)) => namespace.before_deletion(&source).await?,
            (None, None) => return Err(Failure::arguments("an undo needs a time or a revision")),
        };
        let scope = match query.text("deleted_only").as_str() {
            "true" => Scope::DeletedOnly,
            _ => Scope::All,
        };
        let target = State::open(&source, selection, moment).await?;
        let plan = Plan::new(client, &target, scope).await?;
        let (mut writes, mut left_out) = (Vec::new(), Vec::new());
        for found in plan.steps() {
            let found = found?;
            let list = match found.action {
                Action::LeaveOut(_) => &mut left_out,
                _ => &mut writes,
            };
            if list.len() < STEPS_MAX {
                list.push(step(&found));
            }
        }
        let mut plans = self.plans.borrow_mut();
        let (id, summary) = (plans.0 + 1, plan.summary);
        let response = json!({
            "plan": id,
            "to": target.revision,
            "now": plan.revision,
            "is_from_archive": target.origin == Origin::Archive,
            "is_atomic": plan.is_atomic,
            "is_terminating": plan.is_terminating,
            "create": summary.create,
            "update": summary.update,
            "delete": summary.delete,
            "left_out_count": summary.left_out,
            "recreated": summary.recreated,
            "writes": writes,
            "left_out": left_out,
        });
        *plans = (id, Some(plan));
        Ok(response)
    }

    pub fn start(&self, client: &Client, query: &Query) -> Result<Report, Failure> {
        if self.report.borrow().is_running {
            return Err(Failure::arguments("another undo is still running"));
        }
        let (id, last) = &mut *self.plans.borrow_mut();
        let Some(plan) = last.take_if(|_| *id == query.number("plan")) else {
            return Err(Failure::arguments(
                "this plan was started already, or a newer one was made; plan again",
            ));
        };
        self.report.replace(Report {
            plan: *id,
            is_running: true,
            planned: plan.summary.writes(),
            revision_before: plan.revision,
            ..Report::default()
        });
        // The terminal keeps this if the page or this process is closed.
        eprintln!(
            "An undo writes {} of the keys. Revision {} has the state before it.",
            plan.summary.writes(),
            plan.revision
        );
        self.confirmed.replace(Some(plan.execute(client)));
        self.has_confirmed.notify_one();
        Ok(self.report())
    }

    pub fn report(&self) -> Report {
        self.report.borrow().clone()
    }

    /// Executes the plans that are confirmed, and never returns.
    pub async fn execute(&self) {
        loop {
            self.has_confirmed.notified().await;
            let Some(mut execution) = self.confirmed.take() else {
                continue;
            };
            while self.report.borrow().is_running {
                let next = execution.next().await;
                let (mut report, progress) = (self.report.borrow_mut(), execution.progress());
                (report.written, report.left_out_count) = (progress.written, progress.left_out);
                report.revision_before = progress.revision_before;
                report.is_running = matches!(next, Ok(Some(_)));
                match next {
                    Ok(left_out) => {
                        let room = STEPS_MAX - report.left_out.len();
                        report
                            .left_out
                            .extend(left_out.iter().flatten().take(room).map(step));
                    }
                    Err(error) => report.failure = Some(Failure::from(error).text),
                }
            }
        }
    }

    /// Fails if an undo is running, which the end of the process interrupts.
    pub fn check_finished(&self) -> Result<(), Failure> {
        let report = self.report.borrow();
        let text = format!(
            "an undo was interrupted after {} of {} keys",
            report.written, report.planned
        );
        match report.is_running {
            true => Err(Failure::new(Status::Interrupted, text).advice("Repeat it to write the rest.")),
            false => Ok(()),
        }
    }
}

fn step(step: &Step) -> Value {
    let action = match step.action {
        Action::Create => "create",
        Action::Update => "update",
        Action::Delete => "delete",
        Action::LeaveOut(Reason::LeaseEnded) => "lease_ended",
        Action::LeaveOut(Reason::Lock) => "lock",
        Action::LeaveOut(Reason::ChangedSincePlan) => "changed_since_plan",
        Action::LeaveOut(Reason::TooLarge) => "too_large",
    };
    json!({"key": base64(&step.key), "action": action, "object": step.object})
}
