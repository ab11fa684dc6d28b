//! The archive's status: the result of a restore without flags, compared with the cluster.

use crate::catalog::Catalog;
use crate::format::Position;
use crate::history_directory::Head;
use crate::uploader::continues;
use crate::{Archived, Error, Member, Repair, Settings, Summary, Target};

/// The lag that passes, beyond one interval. The largest object is uploaded within it on any usable link.
const UPLOAD_SECS_MAX: i64 = 30;

#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The summary of this member's history.
    pub summary: Summary,
    /// The revisions of the cluster that the restore would lack, and the age of the first change that it would lack.
    pub lag_revisions: i64,
    pub lag_secs: i64,
    /// Why the restore would fail, give other data, or lag by more than an upload.
    pub problem: Option<Error>,
}

impl Status {
    pub fn passes(&self) -> bool {
        let check = self.summary.last_check.as_ref();
        self.problem.is_none() && check.is_none_or(|it| it.failure.is_empty())
    }

    /// The work with which the member can end the problem.
    pub fn repair(&self) -> Repair {
        match self.problem {
            None | Some(Error::Lagging | Error::Unread(_)) => Repair::None,
            Some(Error::Differs { .. }) => Repair::Compare,
            Some(Error::Damaged { .. }) => Repair::Check,
            Some(_) => Repair::Review,
        }
    }
}

impl Archived {
    /// Lists each history, and reads a few objects of this one. It changes nothing, and waits for no upload.
    pub fn status(&self, member: &Member<'_>, settings: &Settings) -> Result<Status, Error> {
        let is_current = (member.catch_up)();
        let (history, revision) = (&self.history, member.store.appended().revision);
        let descent = history.archive.descent()?;
        let empty = Catalog::default();
        let catalog = descent.catalog(history.name).unwrap_or(&empty);
        let summary = history.summary_of(catalog)?;
        let end = summary.spans.last().map(|it| it.end).unwrap_or_default();
        let lag_secs = lag_secs(member, revision, &end, summary.head.as_ref())?;
        let find_problem = || {
            let plan =
                history.plan_with(catalog.clone(), &summary.spans, &summary.problems, Target::Latest)?;
            if let Some(base) = plan.bases.last().filter(|_| plan.bases.len() > 1) {
                history.read_base_end(base)?;
            }
            if catalog.last_sequence() < self.sequence {
                return Err(history.missing_section(self.sequence));
            }
            if !is_current {
                return Err(Error::Lagging);
            }
            let head = summary
                .head
                .as_ref()
                .ok_or_else(|| history.missing_section(end.sequence))?;
            if catalog.has_unknown_start(member) || !continues(member, catalog, head, Some(self.sequence))? {
                return Err(Error::Diverged(history.name.to_string()));
            }
            match descent.default() {
                Ok(default) if default.name == history.name => {}
                Ok(other) => return Err(Error::Rivals(other.name.to_string())),
                Err(Error::Ambiguous { names }) => return Err(Error::Rivals(names)),
                Err(error) => return Err(error),
            }
            if head.contradicts_tables(member)? {
                return Err(Error::Differs {
                    revision: end.revision,
                    what: "the leases, alarms, users or roles",
                });
            }
            if lag_secs > UPLOAD_SECS_MAX.saturating_add_unsigned(settings.interval.as_secs()) {
                return Err(Error::Behind { secs: lag_secs });
            }
            if plan
                .bases
                .last()
                .is_some_and(|it| it.name.sequence < self.old_key_end)
            {
                return Err(Error::KeyChanged);
            }
            self.inspection.run(history, &plan, summary.uploader == member.id)
        };
        let problem = find_problem().err();
        Ok(Status {
            lag_revisions: (revision - end.revision).max(0),
            lag_secs,
            problem,
            summary,
        })
    }
}

/// The time since the cluster was last known to have nothing that follows `end`. It is at least 1 if the archive lags.
fn lag_secs(member: &Member<'_>, revision: i64, end: &Position, head: Option<&Head>) -> Result<i64, Error> {
    let first_lacking_row = match (member.store.rows_after(end.index), head) {
        (Some(rows), _) => rows.first().map(|row| row.index),
        (None, Some(head)) => head
            .has_other_tables(member)?
            .then_some(end.index.saturating_add(1)),
        (None, None) => None,
    };
    if revision <= end.revision && first_lacking_row.is_none() {
        return Ok(0);
    }
    let (now, timeline) = (member.now().secs, member.timeline.lock());
    let is_archived = |mark: &moment::timeline::Mark| {
        mark.revision <= end.revision && first_lacking_row.is_none_or(|index| mark.index < index)
    };
    let own = timeline.marks().rev().find(is_archived).map(|mark| mark.secs);
    let archived = Some(end.secs).filter(|secs| (1..=now).contains(secs));
    // The time in the archive may be that of another clock.
    let latest = timeline
        .marks()
        .find(|mark| !is_archived(mark))
        .map(|mark| mark.secs - 1);
    let since = own.max(archived).into_iter().chain(latest).min();
    Ok(since.map_or(1, |secs| now.saturating_sub(secs).saturating_abs().max(1)))
}
