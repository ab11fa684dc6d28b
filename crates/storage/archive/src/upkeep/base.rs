//! Decides when a history needs a new base (a full copy of the state), and writes the base.

use parking_lot::Mutex;

use crate::catalog::{BaseName, Catalog};
use crate::format::{Event, ObjectKind, Section, SectionEnd, all_rows};
use crate::uploader::Aligned;
use crate::{ArchivingMember, Error, HistoryDirectory, Settings, Uploader};

/// The volume of changes triggers a new base (full copy) only above the size of this many full sections.
/// Replaying that much takes a few seconds, so a small base need not be rewritten often.
const SECTIONS_MIN: u64 = 32;
const AGE_MAX_SECS: u64 = 24 * 3600;

/// Whether a new base (full copy) is needed: the newest base can't restore `head`, needs an old key, is
/// followed by so many changes that a restore is slow, or is so old that it delays retention.
pub(super) fn is_due(
    member: &ArchivingMember<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    head: &SectionEnd,
    settings: &Settings,
) -> Result<bool, Error> {
    let Some(base) = catalog.newest_base() else {
        return Ok(true);
    };
    let name = base.name;
    let bytes: u64 = catalog.following(name.sequence).map(|changes| changes.bytes).sum();
    // The first section after a base may hold nothing but the mark for the base's time, so it does not count
    // as a change.
    let has_changes = head.revision > name.revision || head.sequence > name.sequence + 1;
    let is_old = member.now().secs.abs_diff(name.secs) > AGE_MAX_SECS.min(member.retention.as_secs() / 2);
    if catalog.has_failed_check(name)
        || name.sequence < head.gap
        || catalog.reach(name.sequence) < head.sequence
        || bytes > base.bytes().max(SECTIONS_MIN * settings.section_bytes as u64)
        || (has_changes && is_old)
    {
        return Ok(true);
    }
    // After a key rotation, the latest revision must be restorable with the new key alone.
    match history.read_with(&history.archive.keys()?.current(), &base.part(base.last_part.unwrap_or(0))) {
        Err(Error::WrongKey { .. } | Error::Damaged { .. } | Error::Cold(_)) => Ok(true),
        read => read.map(|_| false),
    }
}

pub(super) fn write(
    member: &ArchivingMember<'_>,
    uploader: &Mutex<Uploader>,
    catalog: &Catalog,
    settings: &Settings,
) -> Result<(), Error> {
    let Aligned { snapshot, secs, end } = uploader.lock().align(member, false)?;
    let same_section = catalog.bases.iter().filter(|base| base.name.sequence == end.position.sequence);
    let name = BaseName {
        sequence: end.position.sequence,
        secs: same_section.map(|base| base.name.secs).fold(secs.max(end.position.secs), i64::max) + 1,
        revision: end.position.revision,
        member: member.id,
    };
    let mut number = 0;
    let mut upload = |events, is_last| {
        let part = name.part(number, is_last);
        number += 1;
        let section =
            Section { to: end.position, events, writer: member.writer.to_owned(), ..Section::default() };
        end.findings.lock().objects.trust_part(name, part.clone());
        let is_new = end.history.create(&part, vec![section])?;
        // No other member uses this name, so a taken name means that the request was retried after a lost
        // response. It is then enough to check that the part can be read.
        if is_new { Ok(()) } else { end.history.read(&part).map(drop) }
    };
    let mut events = Vec::from_iter(all_rows(snapshot.tables()).map(Event::from));
    let mut bytes = 0;
    for change in snapshot.changes() {
        let change = change?;
        bytes += size_of::<Event>() + change.kv.len();
        events.push(ObjectKind::from(change).into());
        if bytes >= settings.section_bytes {
            upload(std::mem::take(&mut events), false)?;
            bytes = 0;
        }
        member.step()?;
    }
    upload(events, false)?;
    // The last part is empty, so that reading it is a cheap test of which key encrypted the base.
    upload(Vec::new(), true)?;
    end.findings.lock().base_secs = name.secs;
    tracing::info!(revision = name.revision, parts = number, "added a base to the archive");
    Ok(())
}
