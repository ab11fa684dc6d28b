//! The slow work on a history: bases, checks, merging and retention. It runs beside the [`Uploader`], on the same member.

mod base;
mod merge;
mod retention;

use std::time::Duration;

use parking_lot::Mutex;
use proto::keelson::v1::ArchiveCheck;

use crate::catalog::{Base, BaseName, Catalog, Changes, CheckName};
use crate::format::Section;
use crate::uploader::{Aligned, End};
use crate::{Error, HistoryDirectory, Member, Settings, Uploader};

const HOUR: Duration = Duration::from_secs(3600);
const CHECK_PERIOD_SECS: u64 = 24 * 3600;
/// The uploader of an idle cluster may be gone unnoticed. Any member does a check that is overdue by this time.
const CHECK_GRACE_SECS: u64 = 3600;
/// A member that stands by lists the archive only to find an overdue check, once in this many periods.
const STANDBY_PERIODS: u32 = 10;
/// The number of intervals after which a failed round is repeated.
const RETRY_INTERVALS: u32 = 5;

pub struct Upkeep {
    settings: Settings,
    last_round: Option<Round>,
    /// The objects that merged ones covered in the last round.
    covered: Vec<Changes>,
    /// Bases that retention has found damaged.
    damaged_bases: Vec<BaseName>,
    removal_failed_at: Option<Duration>,
    rechecked_at: Option<Duration>,
    compared_at: Option<Duration>,
    /// The repair that was requested, and is not done yet.
    repair: Repair,
}

/// Work that can't wait for the next round. Each includes the one before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repair {
    #[default]
    None,
    /// Find the end of the history anew, and write a base if none leads there.
    Review,
    /// Compare the archive with the store, unless that was asked for within the hour.
    Compare,
    /// Compare them in any case, because an object is damaged.
    Check,
}

#[derive(Clone, Copy)]
struct Round {
    at: Duration,
    sequence: u64,
    gap: u64,
    old_key_end: u64,
    is_uploader: bool,
    /// Whether work is left even if no section is added.
    is_unfinished: bool,
    has_failed: bool,
}

impl Upkeep {
    pub fn new(settings: Settings) -> Self {
        Upkeep {
            settings,
            last_round: None,
            covered: Vec::new(),
            damaged_bases: Vec::new(),
            removal_failed_at: None,
            rechecked_at: None,
            compared_at: None,
            repair: Repair::None,
        }
    }

    /// Makes the next step do a round.
    pub fn request(&mut self, repair: Repair) {
        self.repair = self.repair.max(repair);
    }

    /// Does a round of work if one is due, and returns whether it was. After that, no request is left.
    pub fn step(&mut self, member: &Member<'_>, uploader: &Mutex<Uploader>) -> Result<bool, Error> {
        let end = uploader.lock().end();
        let Some(end) = end.filter(|end| end.position.gap > 0 && self.is_due(member, end)) else {
            return Ok(false);
        };
        let result = self.round(member, uploader, end.clone());
        let has_failed_check = |it: &Catalog| it.checks.last().is_some_and(|it| it.has_failed);
        self.last_round = Some(Round {
            at: member.now().uptime,
            sequence: end.position.sequence,
            gap: end.position.gap,
            old_key_end: end.old_key_end,
            is_uploader: end.position.uploader == member.id,
            is_unfinished: !self.covered.is_empty() || result.as_ref().is_ok_and(has_failed_check),
            has_failed: result.is_err(),
        });
        result?;
        self.repair = Repair::None;
        Ok(true)
    }

    fn is_due(&self, member: &Member<'_>, end: &End) -> bool {
        let Some(last) = self.last_round else {
            return true;
        };
        let (period, is_uploader) = (self.settings.upkeep_period(), end.position.uploader == member.id);
        let pause = if last.has_failed {
            self.settings.intervals(RETRY_INTERVALS)
        } else if self.repair != Repair::None
            || end.old_key_end != last.old_key_end
            || is_uploader && (end.position.gap != last.gap || !last.is_uploader)
        {
            Duration::ZERO
        } else if end.position.sequence == last.sequence && !last.is_unfinished {
            HOUR.min(self.settings.retention).max(period)
        } else {
            period.saturating_mul(if is_uploader { 1 } else { STANDBY_PERIODS })
        };
        member.since(last.at) >= pause
    }

    fn round(
        &mut self,
        member: &Member<'_>,
        uploader: &Mutex<Uploader>,
        mut end: End,
    ) -> Result<Catalog, Error> {
        if self.repair != Repair::None {
            let mut uploader = uploader.lock();
            uploader.review(member)?;
            end = uploader.end().unwrap_or(end);
        }
        let history = &end.history;
        let mut catalog = history.catalog()?;
        if catalog.last_sequence() < end.position.sequence {
            uploader.lock().forget_end();
            return Err(history.missing_section(end.position.sequence));
        }
        // After a loss, another member may go on far ahead, so that this one never finds a name taken.
        let mut own = uploader.lock();
        let is_passed =
            |it: End| it.position.uploader == member.id && it.position.sequence < catalog.last_sequence();
        if own.end().is_some_and(is_passed) {
            own.forget_end();
        }
        drop(own);
        // A check may be in the future, if a clock was wrong.
        let ages = catalog
            .checks
            .iter()
            .map(|check| member.now().secs.abs_diff(check.secs));
        let since_check = ages.min();
        let is_overdue = since_check.is_some_and(|secs| secs >= CHECK_PERIOD_SECS + CHECK_GRACE_SECS);
        let may_compare = self.compared_at.is_none_or(|at| member.since(at) >= HOUR);
        let compares = (self.repair == Repair::Check || self.repair == Repair::Compare && may_compare)
            && catalog.complete_bases().next().is_some();
        let stands_in = self.repair != Repair::None && !(member.is_connected)(end.position.uploader);
        let newest_base = catalog.complete_bases().next_back();
        let needs_old_key = newest_base.is_some_and(|it| it.name.sequence < end.old_key_end);
        if end.position.uploader != member.id && !(is_overdue || compares || stands_in || needs_old_key) {
            self.covered.clear();
            return Ok(catalog);
        }
        // This comes first, because a full bucket takes no base.
        if self.remove(member, history, &catalog)? {
            catalog = history.catalog()?;
        }
        let is_check_due = since_check.is_none_or(|secs| secs >= CHECK_PERIOD_SECS);
        let may_recheck = self.rechecked_at.is_none_or(|at| member.since(at) >= HOUR);
        let rechecks = may_recheck && catalog.checks.last().is_some_and(|check| check.has_failed);
        if needs_old_key || base::is_due(member, history, &catalog, &end.position, &self.settings)? {
            base::write(member, uploader, &catalog, &self.settings)?;
            catalog = history.catalog()?;
        }
        if is_check_due || rechecks || compares {
            self.rechecked_at = rechecks.then_some(member.now().uptime).or(self.rechecked_at);
            self.check(member, uploader)?;
            self.compared_at = compares.then_some(member.now().uptime).or(self.compared_at);
            catalog = history.catalog()?;
        }
        if merge::merge(member, history, &catalog, &self.settings)? {
            catalog = history.catalog()?;
        }
        self.covered = merge::covered(&catalog);
        Ok(catalog)
    }

    /// Reads the archive as a restore would, compares the result with the store, and records the outcome. If the
    /// comparison fails, a new base follows.
    pub fn check(&mut self, member: &Member<'_>, uploader: &Mutex<Uploader>) -> Result<ArchiveCheck, Error> {
        if !(member.catch_up)() {
            return Err(Error::Lagging);
        }
        match self.check_newest_base(member, uploader) {
            Err(Error::NoBase) => self.check_newest_base(member, uploader),
            result => result,
        }
    }

    /// If there is no base to check, this writes one instead.
    fn check_newest_base(
        &mut self,
        member: &Member<'_>,
        uploader: &Mutex<Uploader>,
    ) -> Result<ArchiveCheck, Error> {
        let Aligned { snapshot, secs, end } = uploader.lock().align(member, true)?;
        let (history, position) = (end.history, end.position);
        let catalog = history.catalog()?;
        let is_written = |base: &&Base| {
            base.last_part.is_some() && (position.gap..=position.sequence).contains(&base.name.sequence)
        };
        let Some(base) = catalog.bases.iter().rev().find(is_written) else {
            base::write(member, uploader, &catalog, &self.settings)?;
            return Err(Error::NoBase);
        };
        let compare = || {
            if let Some(number) = base.missing_part() {
                return Err(Error::Missing(history.path(&base.part(number))));
            }
            history.compare(member, &catalog, base, (&snapshot, position.sequence))?;
            verify_skipped(member, &history, &catalog, base)
        };
        let failure = match compare() {
            Ok(()) => String::new(),
            Err(
                error @ (Error::Missing(_)
                | Error::Damaged { .. }
                | Error::Differs { .. }
                | Error::WrongKey { .. }),
            ) => error.to_string(),
            Err(error) => return Err(error),
        };
        drop(snapshot);
        let name = CheckName {
            secs,
            base: base.name,
            has_failed: !failure.is_empty(),
        };
        history.create(
            &name.to_string(),
            vec![Section {
                to: position,
                failure: failure.clone(),
                ..Section::default()
            }],
        )?;
        if name.has_failed {
            tracing::error!(
                error = failure,
                "the check of the archive has failed; a new base follows"
            );
            base::write(member, uploader, &catalog, &self.settings)?;
        } else {
            tracing::info!(
                revision = position.revision,
                "the archive restores what the store has"
            );
        }
        self.last_round = self.last_round.map(|last| Round {
            is_unfinished: true,
            ..last
        });
        Ok(ArchiveCheck {
            secs,
            revision: position.revision,
            failure,
        })
    }

    /// Removes covered and outdated objects. Returns whether there were any.
    fn remove(
        &mut self,
        member: &Member<'_>,
        history: &HistoryDirectory,
        catalog: &Catalog,
    ) -> Result<bool, Error> {
        if self
            .removal_failed_at
            .is_some_and(|at| member.since(at) < HOUR.min(self.settings.retention))
        {
            return Ok(false);
        }
        // One wrong clock must not end the retention.
        let now = member.now().secs.min(catalog.written_secs);
        let cutoff = now.saturating_sub_unsigned(self.settings.retention.as_secs());
        let mut groups = retention::outdated(member, history, catalog, cutoff, &mut self.damaged_bases)?;
        groups.push(merge::removable(history, catalog, &self.covered)?);
        let has_any = groups.iter().any(|group| !group.is_empty());
        match groups.into_iter().try_for_each(|group| history.remove(group)) {
            Ok(()) => {}
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            Err(error) => {
                self.removal_failed_at = Some(member.now().uptime);
                warn_cannot_remove(&error);
            }
        }
        Ok(has_any)
    }
}

pub fn warn_cannot_remove(error: &Error) {
    tracing::warn!(
        %error,
        cure = "permit the members to delete objects",
        "cannot remove old objects from the archive; it keeps growing"
    );
}

/// Reads the sections before `base` that no check has read. After a failed one, their damage is known already.
fn verify_skipped(
    member: &Member<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    base: &Base,
) -> Result<(), Error> {
    let Some(last_check) = catalog.checks.last().filter(|check| !check.has_failed) else {
        return Ok(());
    };
    let skipped = catalog
        .following(last_check.base.sequence)
        .take_while(|it| it.last <= base.name.sequence);
    for changes in skipped {
        match history.read_changes(changes) {
            Ok(_) | Err(Error::WrongKey { .. }) => member.step()?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
