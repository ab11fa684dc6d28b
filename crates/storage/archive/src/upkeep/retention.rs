//! Removes the objects that are not needed to restore any point in the retention period.

use crate::catalog::{Base, BaseName, Catalog, Changes, CheckName};
use crate::descent::Descent;
use crate::section::CLOCK_SKEW_MAX_SECS;
use crate::{ArchivingMember, Error, HistoryDirectory, HistoryName, Listed};

/// Another member's unfinished base (full copy) counts as abandoned once no part was added for this long.
const ABANDONED_SECS: i64 = 24 * 3600;
/// The number of check results that are kept.
const CHECKS_MAX: usize = 8;

/// Removes expired and abandoned objects, in an order that keeps every point from `cutoff` on restorable even
/// if the removal is interrupted. `damaged` collects the bases that could not be read.
pub(super) fn remove_outdated(
    member: &ArchivingMember<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    cutoff: i64,
    damaged: &mut Vec<BaseName>,
) -> Result<(), Error> {
    let oldest = oldest_needed(member, history, catalog, cutoff, damaged)?;
    let is_outdated = |base: &&Base| match base.last_part {
        Some(_) => oldest.is_some_and(|oldest| base.name < oldest),
        None => base.name.member == member.id || base.written_secs < catalog.written_secs - ABANDONED_SECS,
    };
    let bases = catalog.bases.iter().filter(is_outdated);
    let last_parts = bases.clone().filter_map(|base| Some(base.part(base.last_part?)));
    let parts = bases.flat_map(|base| base.parts.keys().map(|number| base.part(*number)));
    // A passed check that is dated in the future would hide the results of later checks, so it is removed.
    let now = member.now().secs;
    let (checks, future): (Vec<&CheckName>, Vec<&CheckName>) =
        catalog.checks.iter().partition(|it| it.secs <= now + CLOCK_SKEW_MAX_SECS);
    let future = future.iter().filter(|it| !checks.is_empty() && !it.has_failed);
    // A failed check stays as long as its base, because it marks the moments after that base as doubtful.
    let marks_base =
        |check: &CheckName| check.has_failed && catalog.bases.iter().any(|it| it.name == check.base);
    let checks = checks.iter().rev().skip(CHECKS_MAX).filter(|it| !marks_base(it)).chain(future);

    if let Some(oldest) = oldest {
        tracing::info!(
            history = %history.name,
            retention = %types::go::duration(member.retention),
            "before-revision" = oldest.revision,
            "before-time" = human_time::format(oldest.secs),
            "removing expired moments from the archive"
        );
    }
    history.remove(last_parts)?;
    history.remove(parts.chain(checks.map(ToString::to_string)))?;
    let Some(oldest) = oldest else {
        return Ok(());
    };
    remove_listed(history, "changes", |it| Changes::of(it).is_some_and(|it| it.last < oldest.sequence))
}

/// Removes the histories whose replacement an operator confirmed before `cutoff`. It does nothing unless a
/// restore without flags would read `own`.
pub(super) fn remove_replaced(
    member: &ArchivingMember<'_>,
    own: &HistoryDirectory,
    descent: &Descent,
    cutoff: i64,
) -> Result<(), Error> {
    if !descent.default().is_ok_and(|it| it.name == own.name) {
        return Ok(());
    }

    // The oldest history is removed first, because a later one may hold the only record that it was replaced.
    let mut staying: Vec<(HistoryName, &Catalog)> = Vec::new();
    for kept in descent.kept_beside(own.name, member.retention) {
        let Some((history, catalog)) = descent.histories().find(|(it, _)| it.name == kept.history) else {
            continue;
        };
        let has_expired = kept.confirmed_secs.is_some_and(|secs| secs < cutoff);
        let has_needed_record =
            staying.iter().any(|(name, older)| catalog.replaced.iter().any(|it| it.holds_for(*name, older)));
        if !has_expired || has_needed_record {
            staying.push((history.name, catalog));
            continue;
        }

        // Remove the objects named after the last section last, in case the removal is interrupted. The
        // history counts as replaced only while an object's name has that number.
        let last = format!("{:012}", catalog.last_number());
        remove_listed(history, "", |it| !it.name.contains(&last))?;
        remove_listed(history, "", |_| true)?;
        tracing::info!(history = %history.name, "removed a replaced history from the archive, because it has \
            expired");
    }
    Ok(())
}

/// Removes the objects below `dir` for which `is_outdated` holds. Works in batches, to avoid keeping all
/// names in memory.
fn remove_listed(
    history: &HistoryDirectory,
    dir: &str,
    is_outdated: impl Fn(&Listed) -> bool,
) -> Result<(), Error> {
    let (max, mut before) = (history.archive.listed_max, Vec::new());
    loop {
        let mut names = Vec::new();
        history.list(dir, "", &mut |it| {
            names.extend(is_outdated(&it).then_some(it.name));
            names.len() < max
        })?;
        // Also stop if the listing is unchanged: an object store may acknowledge removals without making
        // them.
        if names.is_empty() || names == before {
            return Ok(());
        }
        history.archive.bucket.remove(&names)?;
        before = names;
    }
}

/// Returns the oldest base (full copy) that retention must keep: the newest readable base written before
/// `cutoff`. Returns `None` if there is no such base, or if nothing older is left to remove.
fn oldest_needed(
    member: &ArchivingMember<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    cutoff: i64,
    damaged: &mut Vec<BaseName>,
) -> Result<Option<BaseName>, Error> {
    // Use the object store's timestamps. The times in the names come from the members' clocks, which may be
    // wrong.
    let early: Vec<&Base> = catalog.complete_bases().take_while(|base| base.written_secs < cutoff).collect();
    for base in early.into_iter().rev() {
        let has_older_base = catalog.bases.iter().any(|it| it.name < base.name && it.last_part.is_some());
        if !has_older_base && catalog.changes.iter().all(|it| it.last >= base.name.sequence) {
            break;
        }
        if catalog.has_failed_check(base.name) || damaged.contains(&base.name) {
            continue;
        }
        match history.keys_at(member, catalog, base, base.name.sequence) {
            Ok(_) => return Ok(Some(base.name)),
            // Each later base will be cold too by the time it is this old, so the status has to report it.
            Err(error @ Error::Cold(_)) => return Err(error),
            Err(error) if error.is_unreadable() => damaged.push(base.name),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
