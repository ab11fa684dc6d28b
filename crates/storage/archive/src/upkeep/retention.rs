//! Finds the objects that no moment within the retention needs.

use crate::catalog::{Base, BaseName, Catalog, CheckName};
use crate::history_directory::note_unreadable;
use crate::section::CLOCK_SKEW_MAX_SECS;
use crate::{Error, HistoryDirectory, Member};

/// Another member's unfinished base that is older than this is not being written any more.
const ABANDONED_SECS: i64 = 24 * 3600;
/// Results of checks that are kept.
const CHECKS_MAX: usize = 8;

/// Returns groups of names, to be removed one after the other. Whichever of them are removed, the rest of the history
/// restores all moments from `cutoff` on. `damaged` remembers bases that could not be read.
pub(super) fn outdated(
    member: &Member<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    cutoff: i64,
    damaged: &mut Vec<BaseName>,
) -> Result<Vec<Vec<String>>, Error> {
    let oldest = oldest_needed(member, history, catalog, cutoff, damaged)?;
    let is_outdated = |base: &&Base| match base.last_part {
        Some(_) => oldest.is_some_and(|oldest| base.name < oldest),
        None => base.name.member == member.id || base.written_secs < catalog.written_secs - ABANDONED_SECS,
    };
    let bases = catalog.bases.iter().filter(is_outdated);
    let last_parts = bases.clone().filter_map(|base| Some(base.part(base.last_part?)));
    let parts = bases.flat_map(|base| base.parts.keys().map(|number| base.part(*number)));
    let changes = catalog
        .changes
        .iter()
        .filter(|it| oldest.is_some_and(|oldest| it.last < oldest.sequence));
    // A check with a wrong time would hide the later ones.
    let now = member.now().secs;
    let (checks, future): (Vec<&CheckName>, Vec<&CheckName>) = catalog
        .checks
        .iter()
        .partition(|it| it.secs <= now + CLOCK_SKEW_MAX_SECS);
    let future = future.iter().filter(|it| !checks.is_empty() && !it.has_failed);
    let checks = checks.iter().rev().skip(CHECKS_MAX).chain(future);
    let rest = parts
        .chain(changes.map(ToString::to_string))
        .chain(checks.map(ToString::to_string))
        .chain(catalog.outdated_starts().map(ToString::to_string));
    Ok(vec![last_parts.collect(), rest.collect()])
}

/// The newest base that is not later than `cutoff` and can be read, if anything precedes it.
fn oldest_needed(
    member: &Member<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    cutoff: i64,
    damaged: &mut Vec<BaseName>,
) -> Result<Option<BaseName>, Error> {
    // The times in the names are those of the members' clocks, which may be wrong.
    let early: Vec<&Base> = catalog
        .complete_bases()
        .take_while(|base| base.written_secs < cutoff)
        .collect();
    for base in early.into_iter().rev() {
        let has_older_base = catalog
            .bases
            .iter()
            .any(|it| it.name < base.name && it.last_part.is_some());
        if !has_older_base && catalog.changes.iter().all(|it| it.last >= base.name.sequence) {
            break;
        }
        let has_failed = catalog
            .checks
            .iter()
            .any(|check| check.has_failed && check.base == base.name);
        if has_failed || damaged.contains(&base.name) {
            continue;
        }
        match note_unreadable(history.verify_base(member, base), &mut Vec::new())? {
            Some(()) => return Ok(Some(base.name)),
            None => damaged.push(base.name),
        }
    }
    Ok(None)
}
