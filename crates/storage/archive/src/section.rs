//! Builds the next section (the changes of one upload) from a snapshot of the store.

use mvcc::Table;
use proto::keelson::v1::Mark;
use store::{Changes, Snapshot};
use types::{Index, Revision};

use crate::format::{
    Event, LastChange, ObjectKind, RepeatedTimes, RunningChecksum, Section, SectionEnd, all_rows, rows_of,
};
use crate::history_directory::LastSection;
use crate::{ArchivingMember, Error};

/// If an archived time is further in the future than this, a clock must have been wrong.
pub(crate) const CLOCK_SKEW_MAX_SECS: i64 = 60;

/// An idle cluster archives a time mark at this interval, so that the archive shows how long the cluster kept
/// running.
pub(crate) const QUIET_MARK_SECS: i64 = 300;

/// A table change or a time mark, which belongs after the key changes of `revision` in the section.
struct Placed {
    revision: i64,
    index: Index,
    kind: ObjectKind,
}

/// Whether the member has anything to upload after `head`. It reads no files, so it is cheap to call often.
pub(crate) fn has_news(member: &ArchivingMember<'_>, head: &SectionEnd) -> bool {
    let commit = member.store.appended();
    let has_rows = || member.store.rows_after(head.index).is_none_or(|rows| !rows.is_empty());
    head.gap == 0
        || commit.revision > head.revision
        || commit.applied_index > head.index && has_rows()
        || !head.is_timed && !marks(member, head).is_empty()
}

/// Returns the seconds from the archive's last time mark to the member's last mark, or `None` if the member
/// has no mark that the archive lacks.
pub(crate) fn unmarked_secs(member: &ArchivingMember<'_>, head: &SectionEnd) -> Option<i64> {
    let last = member.timeline.lock().marks().next_back()?;
    (last.secs > marked_until(member, head) && follows(&last, head))
        .then(|| last.secs.saturating_sub(head.secs))
}

/// Builds the section that follows `last`. `snapshot` must be at least as new as `last`. The result is a gap
/// (a section without events) if the history is new, if the store no longer has the next changes, or if a
/// forced start has bumped the revision since `last`.
pub(crate) fn next_section(
    member: &ArchivingMember<'_>,
    snapshot: &Snapshot,
    last: &LastSection,
    bytes_max: usize,
) -> Result<Section, Error> {
    let head = &last.position;
    let to = SectionEnd { sequence: head.sequence + 1, uploader: member.id, ..*head };
    let mut section = Section {
        from: *head,
        to,
        run: member.run,
        writer: member.writer.to_owned(),
        checksum: last.checksum,
        ..Section::default()
    };
    let is_bumped = mvcc::bump_row(snapshot.tables()).is_some_and(|it| it.main > head.revision);
    match snapshot.all_changes_from(head.next()).filter(|_| head.gap > 0 && !is_bumped) {
        Some(changes) => section.fill(member, snapshot, changes, bytes_max)?,
        None => section.skip_to(snapshot, member.now().secs)?,
    }
    if section.to.index == snapshot.commit().applied_index
        && section.to.revision == snapshot.commit().revision
    {
        section.tables = Some(state_transfer::digest_tables(snapshot.tables()));
    }
    Ok(section)
}

impl Section {
    fn skip_to(&mut self, snapshot: &Snapshot, secs: i64) -> Result<(), Error> {
        let commit = snapshot.commit();
        let last = snapshot.changes_from(Revision::new(commit.revision, 0)).last();
        self.to = SectionEnd {
            gap: self.to.sequence,
            revision: commit.revision,
            index: commit.applied_index,
            last: last.transpose()?.as_ref().map(LastChange::from),
            is_timed: false,
            ..self.to
        };
        self.checksum = Some(RunningChecksum::beginning_at(self.to.next()));
        self.set_time(secs);
        Ok(())
    }

    fn set_time(&mut self, secs: i64) {
        let before = std::mem::replace(&mut self.to.secs, secs);
        if before > secs + CLOCK_SKEW_MAX_SECS {
            let earlier = self.to.repeated;
            self.to.repeated = Some(RepeatedTimes {
                sequence: self.to.sequence,
                first: earlier.map_or(secs, |it| it.first.min(secs)),
                last: earlier.map_or(before, |it| it.last.max(before)),
            });
        }
    }

    fn fill(
        &mut self,
        member: &ArchivingMember<'_>,
        snapshot: &Snapshot,
        changes: Changes<'_>,
        bytes_max: usize,
    ) -> Result<(), Error> {
        let commit = snapshot.commit();
        let (placed, has_each_row) = rows_and_marks(member, snapshot, &self.from);
        self.has_each_row = Some(has_each_row);
        self.checksum.get_or_insert(RunningChecksum::beginning_at(self.from.next()));
        let mut placed = placed.into_iter().peekable();
        let mut bytes = 0;
        for change in changes {
            let change = change?;
            self.to.revision = change.rev.main - 1;
            while let Some(event) = placed.next_if(|it| it.revision < change.rev.main) {
                // Advance the index only once all rows of the batch are in the section. Another member may
                // continue from this index, and members group log entries into different batches.
                if has_each_row && placed.peek().is_none_or(|next| next.index > event.index) {
                    self.to.index = event.index;
                }
                self.push(event.kind);
            }
            if bytes >= bytes_max {
                return Ok(());
            }
            bytes += size_of::<Event>() + change.kv.len();
            let last = LastChange::from(&change);
            self.to.last = Some(last);
            if let Some(checksum) = &mut self.checksum {
                checksum.add(last);
            }
            self.push(change.into());
        }
        placed.for_each(|event| self.push(event.kind));
        (self.to.revision, self.to.index) = (commit.revision, commit.applied_index);
        Ok(())
    }

    fn push(&mut self, kind: ObjectKind) {
        self.to.is_timed = matches!(kind, ObjectKind::Mark(_));
        if let ObjectKind::Mark(mark) = &kind {
            self.set_time(mark.secs);
        }
        self.events.push(kind.into());
    }
}

/// Returns the table changes and marks between `head` and `snapshot`, in order, and whether every table
/// change is included. If the store no longer has them all, the events instead replace the whole tables at
/// the end. In that case the current leases are also written at the start, because the key changes may refer
/// to them.
fn rows_and_marks(
    member: &ArchivingMember<'_>,
    snapshot: &Snapshot,
    head: &SectionEnd,
) -> (Vec<Placed>, bool) {
    let (commit, tables) = (snapshot.commit(), snapshot.tables());
    let place = |revision, index| move |kind| Placed { revision, index, kind };
    let rows = member.store.rows_after(head.index);
    let has_each_row = rows.is_some();
    let mut placed: Vec<Placed> = match rows {
        Some(rows) => rows.into_iter().map(|row| place(row.revision, row.index)(row.change.into())).collect(),
        None => {
            let leases = rows_of(tables, Table::Lease).map(place(head.revision, head.index));
            leases.chain(all_rows(tables).map(place(commit.revision, commit.applied_index))).collect()
        }
    };
    placed.extend(marks(member, head));
    placed.retain(|it| it.index <= commit.applied_index);
    // The sort is stable, so a mark follows the rows of its batch.
    placed.sort_by_key(|it| (it.index, it.revision));
    (placed, has_each_row)
}

/// Returns the second up to which the member's marks count as archived. If the archive's time is in the
/// future, a wrong clock wrote it, and the result is 0 so that all marks count as new.
fn marked_until(member: &ArchivingMember<'_>, head: &SectionEnd) -> i64 {
    let is_ahead = head.secs > member.now().secs + CLOCK_SKEW_MAX_SECS;
    if is_ahead { 0 } else { head.secs }
}

fn follows(mark: &human_time::timeline::Mark, head: &SectionEnd) -> bool {
    Revision::new(mark.revision + 1, 0) >= head.next() && mark.index >= head.index
}

fn marks(member: &ArchivingMember<'_>, head: &SectionEnd) -> Vec<Placed> {
    let after = marked_until(member, head);
    let timeline = member.timeline.lock();
    let later = timeline.marks_after(after).filter(|it| follows(it, head));
    let place = |human_time::timeline::Mark { secs, revision, index }| Placed {
        revision,
        index,
        kind: ObjectKind::Mark(Mark { secs, revision }),
    };
    later.map(place).collect()
}
