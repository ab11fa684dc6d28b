//! Finds the history that a member continues, and appends its changes.
//!
//! The member that has written the last section writes the next. The others stand by: they look at the archive when that
//! member is disconnected, or when their own changes have waited for long, and take over if nothing was added. If two try
//! at once, one finds the name of the section taken.
//!
//! A copy of a data directory has the IDs of the original; [`crate::starts`] tells the two apart. A member that has lost
//! its place to another copy begins a new history. One of several members first waits, because it may only have returned
//! with an old directory to the cluster that writes the history.

use std::sync::Arc;
use std::time::Duration;

use mvcc::Table;
use store::Snapshot;
use types::Revision;

use crate::catalog::{Catalog, Changes};
use crate::descent::{Descent, ORIGIN_ROW, ParentName};
use crate::format::{LastChange, Position};
use crate::history_directory::{Head, note_unreadable};
use crate::inspection::Inspection;
use crate::section::{QUIET_MARK_SECS, has_news, next_section, unmarked_secs};
use crate::starts::has_written;
use crate::{Archive, Error, Fork, HistoryDirectory, HistoryName, Member, Settings};

/// The number of intervals for which an unreadable section must be the last, before a gap follows it.
const UNREADABLE_INTERVALS: u32 = 5;

/// After a loss, this many more numbers are skipped. Another member may have used them, and still continue from there.
const UNSEEN_SECTIONS_MAX: u64 = 1000;

/// The intervals for which a displaced member waits for its changes to be archived. A takeover needs up to 60.
const DISPLACED_INTERVALS: u32 = 90;

pub struct Uploader {
    archive: Archive,
    settings: Settings,
    is_probed: bool,
    end: Option<End>,
    /// The last end that was seen, even if it no longer counts. No number up to it is used again.
    last_seen: Option<End>,
    /// Since when this member has stood by with changes that it has not seen in the archive.
    waiting_since: Option<Duration>,
    /// The last section, if this member could only continue it with a gap when it last looked.
    gap_after: Option<u64>,
    /// The last section, if it can't be read, and when that was noticed.
    unreadable: Option<(u64, Duration)>,
    /// Members with different keys would otherwise take turns in writing gaps and bases.
    has_skipped_other_key: bool,
    /// The public key that the key file had at the last read.
    key: String,
    /// The last section that this member has written, and the last one that it has written with an earlier key.
    written: Option<(HistoryName, u64)>,
    written_with_old_key: Option<(HistoryName, u64)>,
    /// Histories that the store does not continue. It could seem to later, once it has passed their revision.
    diverged: Vec<HistoryName>,
    /// The history in which this run is announced.
    announced: Option<HistoryName>,
    /// Whether another copy of this member has started in the history since this one last ran. It then only reads.
    is_displaced: bool,
    inspection: Arc<Inspection>,
}

/// The end of this member's history, as it was last seen.
#[derive(Clone)]
pub struct Archived {
    pub history: HistoryDirectory,
    pub revision: i64,
    pub secs: i64,
    pub uploader: u64,
    pub(crate) sequence: u64,
    pub(crate) old_key_end: u64,
    pub(crate) inspection: Arc<Inspection>,
}

#[derive(Clone)]
pub(crate) struct End {
    pub history: HistoryDirectory,
    pub position: Position,
    /// The last section that this member has written with an earlier key, or 0. That key may be removed at any time, so a
    /// base has to follow.
    pub old_key_end: u64,
    run: u64,
    seen_at: Duration,
}

/// The state at the end of the archive, and when the store had it.
pub(crate) struct Aligned {
    pub snapshot: Snapshot,
    pub secs: i64,
    pub end: End,
}

impl Uploader {
    pub fn new(archive: Archive, settings: Settings) -> Self {
        Uploader {
            archive,
            settings,
            is_probed: false,
            end: None,
            last_seen: None,
            waiting_since: None,
            gap_after: None,
            unreadable: None,
            has_skipped_other_key: false,
            key: String::new(),
            written: None,
            written_with_old_key: None,
            diverged: Vec::new(),
            announced: None,
            is_displaced: false,
            inspection: Arc::default(),
        }
    }

    /// `None` until this member has found its history.
    pub fn archived(&self) -> Option<Archived> {
        let End {
            history,
            position,
            old_key_end,
            ..
        } = self.end()?;
        Some(Archived {
            history,
            revision: position.revision,
            secs: position.secs,
            uploader: position.uploader,
            sequence: position.sequence,
            old_key_end,
            inspection: self.inspection.clone(),
        })
    }

    /// The end of the history to which this member may write.
    pub(crate) fn end(&self) -> Option<End> {
        self.end.clone().filter(|_| !self.is_displaced)
    }

    /// Makes the next step look for the history again, as after a loss of its last sections.
    pub(crate) fn forget_end(&mut self) {
        self.end = None;
    }

    /// Uploads what the archive lacks, unless another member does. It makes no request if there is nothing new.
    pub fn step(&mut self, member: &Member<'_>) -> Result<(), Error> {
        self.step_with_mark_after(member, QUIET_MARK_SECS)
    }

    /// The step before a stop. It also records until when the cluster has run.
    pub fn last_step(&mut self, member: &Member<'_>) -> Result<(), Error> {
        self.step_with_mark_after(member, 1)
    }

    fn step_with_mark_after(&mut self, member: &Member<'_>, quiet_secs: i64) -> Result<(), Error> {
        let is_mark_due =
            |end: &End| unmarked_secs(member, &end.position).is_some_and(|secs| secs >= quiet_secs);
        let is_due = |end: &End| has_news(member, &end.position) || is_mark_due(end);
        let seen = self.find_end(member)?;
        if self.is_displaced {
            return self.wait_displaced(member, seen);
        }
        if !is_due(&seen) {
            self.waiting_since = None;
            return Ok(());
        }
        let validity = self.settings.head_validity();
        let uploads_elsewhere =
            |it: &Position| it.uploader != member.id && (member.is_connected)(it.uploader);
        if uploads_elsewhere(&seen.position)
            && member.since(*self.waiting_since.get_or_insert(member.now().uptime)) < validity
        {
            return Ok(());
        }
        let (mut end, gap_after) = (seen.clone(), self.gap_after.take());
        if end.position.uploader != member.id || member.since(end.seen_at) >= validity || !end.is_stored()? {
            end = self.refresh(member, end, false)?;
        }
        self.waiting_since = None;
        let head = end.position;
        if (head.sequence > seen.position.sequence && uploads_elsewhere(&head)) || !is_due(&end) {
            return Ok(());
        }
        // After an outage of the bucket, the uploader gets another period for the changes that this member lacks.
        if uploads_elsewhere(&head) && member.snapshot()?.all_changes_from(head.next()).is_none() {
            self.gap_after = Some(head.sequence);
            if self.gap_after != gap_after {
                return Ok(());
            }
        }
        self.upload(member, is_mark_due(&end)).map(drop)
    }

    /// A new change that arrives in both the store and the history shows that this member's cluster writes the history.
    /// If the changes of the store do not arrive, the whole cluster is a copy, and leaves the history.
    fn wait_displaced(&mut self, member: &Member<'_>, seen: End) -> Result<(), Error> {
        if has_news(member, &seen.position) {
            // The time counts only while the storage works, so that another member could upload the changes.
            let since = self.waiting_since.take().unwrap_or(member.now().uptime);
            self.archive.probe(member.id)?;
            let End {
                history, position, ..
            } = self.refresh(member, seen.clone(), false)?;
            self.waiting_since = Some(since);
            // A takeover needs two steps, however long they are.
            let steps = self.settings.interval.saturating_mul(3);
            let patience = self.settings.intervals(DISPLACED_INTERVALS).max(steps);
            if position.last != seen.position.last && has_last_change(member, &position)? {
                self.announce(member, &history, &history.catalog()?)?;
            } else if !has_news(member, &position) {
                self.waiting_since = None;
            } else if self.is_displaced && member.since(since) >= patience {
                self.diverged.push(history.name);
                self.forget_end();
            }
        }
        self.writable_end(member).map(drop)
    }

    fn announce(
        &mut self,
        member: &Member<'_>,
        history: &HistoryDirectory,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        history.announce(member, catalog)?;
        (self.announced, self.is_displaced) = (Some(history.name), false);
        Ok(())
    }

    fn writable_end(&mut self, member: &Member<'_>) -> Result<End, Error> {
        let name = self.find_end(member)?.history.name;
        self.end().ok_or_else(|| Error::Displaced(name.to_string()))
    }

    /// Looks for this member's history anew. If another history has replaced it, one more section ends that.
    pub(crate) fn review(&mut self, member: &Member<'_>) -> Result<(), Error> {
        self.forget_end();
        let end = self.writable_end(member)?;
        if end.position.gap == 0 || self.archive.descent()?.is_replaced(end.history.name) {
            self.upload(member, true)?;
        }
        Ok(())
    }

    /// Uploads the missing changes, and if `adds_mark` the time, even if another member is the uploader.
    pub(crate) fn align(&mut self, member: &Member<'_>, adds_mark: bool) -> Result<Aligned, Error> {
        const ATTEMPTS_MAX: usize = 5;
        for _ in 0..ATTEMPTS_MAX {
            let end = self.find_end(member)?;
            let end = self.refresh(member, end, true)?;
            let insists = adds_mark && unmarked_secs(member, &end.position).is_some();
            if let Some(aligned) = self.upload(member, insists)? {
                return Ok(aligned);
            }
        }
        Err(Error::Lagging)
    }

    /// Returns `None` if another member was faster. If it `insists`, it writes a section even without changes.
    fn upload(&mut self, member: &Member<'_>, insists: bool) -> Result<Option<Aligned>, Error> {
        let mut end = self.writable_end(member)?;
        // A member that lags must not begin anew at an earlier revision than the lost sections had.
        if end.position.gap == 0 && !(member.catch_up)() {
            return Err(Error::Lagging);
        }
        let (snapshot, secs) = (member.snapshot()?, member.now().secs);
        loop {
            let section = next_section(member, &snapshot, &end.position, self.settings.section_bytes)?;
            let (from, to) = (section.from, section.to);
            let is_gap = to.gap == to.sequence;
            // After other events, a mark gives them a time. Alone it only says that the cluster still runs.
            let is_idle = section.events.is_empty() || from.is_timed && section.has_only_marks();
            if is_idle && !is_gap && !insists {
                return Ok(Some(Aligned { snapshot, secs, end }));
            }
            let takes_over = from.gap > 0 && from.uploader != member.id;
            if takes_over && !end.is_open_to(member)? {
                self.forget_end();
                return self.find_end(member).map(|_| None);
            }
            let name = Changes::single(to.sequence).to_string();
            if !end.history.create(&name, vec![section])? {
                let now = self.refresh(member, end.clone(), true)?;
                if (now.history.name, now.position.sequence) == (end.history.name, from.sequence) {
                    let name = end.history.path(&name);
                    return Err(Error::Bucket(format!(
                        "the storage refuses to create {name}, but does not list it; look for a lock on the bucket"
                    )));
                }
                return Ok(None);
            }
            if is_gap && to.sequence > 1 {
                tracing::warn!(
                    "archived-revision" = from.revision,
                    revision = to.revision,
                    "the archive has a gap: the changes between these revisions cannot be restored; a new base follows"
                );
            } else if from.uploader != member.id {
                tracing::info!(history = %end.history.name, revision = to.revision, "this member uploads the archive");
            }
            self.written = Some((end.history.name, to.sequence));
            end = self.remember(member, end.history, to, member.run);
            if (to.revision, to.index) == (snapshot.commit().revision, snapshot.commit().applied_index) {
                return Ok(Some(Aligned { snapshot, secs, end }));
            }
            member.step()?;
        }
    }

    fn remember(
        &mut self,
        member: &Member<'_>,
        history: HistoryDirectory,
        position: Position,
        run: u64,
    ) -> End {
        member.store.hold(position.revision, position.index);
        let old_key_section = self
            .written_with_old_key
            .filter(|(name, _)| *name == history.name);
        let end = End {
            history,
            position,
            old_key_end: old_key_section.map_or(0, |(_, sequence)| sequence),
            run,
            seen_at: member.now().uptime,
        };
        self.last_seen = Some(end.clone());
        self.end.insert(end).clone()
    }

    /// The last position that this member has seen in a history.
    fn seen_in(&self, name: HistoryName) -> Option<Position> {
        let end = self.last_seen.as_ref().filter(|it| it.history.name == name)?;
        Some(end.position)
    }

    /// Reads the end of the history again. A check `keeps_damaged` as the end, so that it can report it.
    fn refresh(&mut self, member: &Member<'_>, end: End, keeps_damaged: bool) -> Result<End, Error> {
        let catalog = end.history.catalog_from(end.position.sequence)?;
        let head = match catalog.last_sequence().cmp(&end.position.sequence) {
            std::cmp::Ordering::Less => None,
            // Another section may have taken the number of a lost one.
            std::cmp::Ordering::Equal => match end.history.head_of(&catalog) {
                Ok(Some(head)) if head.position != end.position => None,
                Err(Error::Damaged { .. }) if !keeps_damaged => None,
                Err(error) if !error.is_damage() && !matches!(error, Error::WrongKey { .. }) => {
                    return Err(error);
                }
                _ => return Ok(self.remember(member, end.history, end.position, end.run)),
            },
            std::cmp::Ordering::Greater => self.continued_head(member, &end.history, &catalog)?,
        };
        self.end = None;
        match head {
            Some(head) => Ok(self.remember(member, end.history, head.position, head.run)),
            None => self.find_end(member),
        }
    }

    /// Finds the history that this member continues, or begins a new one.
    fn find_end(&mut self, member: &Member<'_>) -> Result<End, Error> {
        // Another key counts like a restart: it continues only a section that the present keys open.
        let key = self.archive.keys()?.public_key();
        if key != self.key {
            self.written_with_old_key = self.written;
            (self.key, self.end, self.has_skipped_other_key) = (key, None, false);
        }
        if let Some(end) = self.end.clone() {
            return Ok(end);
        }
        if !self.is_probed {
            self.archive
                .probe(member.id)?
                .iter()
                .for_each(crate::warn_cannot_remove);
            self.is_probed = true;
        }
        let (descent, snapshot) = (self.archive.descent()?, member.snapshot()?);
        let histories: Vec<_> = descent.histories().collect();
        let origin = snapshot
            .tables()
            .get(&Table::Meta)
            .and_then(|rows| rows.get(ORIGIN_ROW));
        let origin = histories
            .iter()
            .position(|(it, _)| origin.is_some_and(|row| *row == it.name.to_string()));
        let last_name = self.last_seen.as_ref().map(|it| it.history.name);
        let last_name = last_name
            .or(member.last_history)
            .filter(|it| it.may_be_of(member));
        // A history without an identity that was there before the restore is that of the former cluster.
        let may_be_own = |at: usize, name: HistoryName| {
            name.may_be_of(member)
                && (name.is_of(member) || last_name == Some(name) || origin.is_none_or(|it| at > it))
        };
        let restored =
            Fork::of_restored(snapshot.tables()).filter(|(it, _)| descent.catalog(it.parent).is_some());
        let (mut fork, mut is_descendant) = (None, origin.is_some() || restored.is_some());
        let mut of_other_copy = None;
        let mut own: Vec<_> = histories.iter().enumerate().rev().collect();
        own.retain(|(at, (it, _))| may_be_own(*at, it.name));
        own.sort_by_key(|(_, (it, _))| descent.is_replaced(it.name));
        for (_, (history, catalog)) in own {
            let name = history.name;
            let is_own = last_name.map_or(name.is_of(member), |it| it == name);
            let Some(head) = self.continued_head(member, history, catalog)? else {
                if is_own && fork.is_none() {
                    fork = Some(self.fork_of_copy(member, history, catalog)?);
                }
                continue;
            };
            // Any other history may be that of a copy, or of another cluster with the same flags.
            let is_of_lone_copy = head.is_alone && !member.is_alone && last_name.is_some();
            let has_lost_its_end = catalog.last_number() > head.position.sequence;
            let has_same_end = || {
                Ok::<_, Error>(has_last_change(member, &head.position)? && !head.contradicts_tables(member)?)
            };
            if is_own || !is_of_lone_copy && !has_lost_its_end && has_same_end()? {
                if last_name != Some(name) {
                    match catalog.is_of_other_copy(member)? {
                        Some(true) => {
                            history.dispute(catalog)?;
                            (of_other_copy, is_descendant) = (Some(name), true);
                            continue;
                        }
                        // Two copies have claimed the history, and no member can tell which one this is.
                        None if catalog.is_disputed => {
                            self.diverged.push(name);
                            return self.find_end(member);
                        }
                        _ => {}
                    }
                }
                // The storage may have failed between the two objects of `record_parent`.
                if let Some((from, Some(sequence))) = restored
                    && catalog.parent.is_some_and(|it| it.fork.parent == from.parent)
                    && catalog.last_number() == 0
                    && catalog.replaced.is_empty()
                {
                    descent.record_replaced(history, from.parent, sequence)?;
                }
                // A store that was fetched has no record of its runs.
                self.is_displaced = member.last_history.is_some() && catalog.has_unknown_start(member);
                if self.is_displaced {
                    history.dispute(catalog)?;
                } else {
                    self.announce(member, history, catalog)?;
                }
                let position = self.skip_lost(name, catalog, head.position);
                return Ok(self.remember(member, history.clone(), position, head.run));
            }
            is_descendant = true;
        }
        // The members with a record decide whether the cluster begins a history.
        if let (None, Some(name)) = (last_name, of_other_copy) {
            return Err(Error::Displaced(name.to_string()));
        }
        let is_lost = |name: &HistoryName| descent.catalog(*name).is_none();
        let has_own = histories.iter().any(|(it, _)| it.name.is_of(member));
        let other = histories
            .last()
            .filter(|_| !is_descendant && !has_own && fork.is_none());
        let name = match (last_name.filter(is_lost), other) {
            (_, Some((other, _))) => return Err(Error::OtherHistory(other.name.to_string())),
            (Some(lost), None) => lost,
            (None, None) => HistoryName {
                generation: descent.next_generation(),
                cluster_id: member.cluster_id,
                id: member.history_id.unwrap_or(0),
            },
        };
        let history = HistoryDirectory::new(self.archive.clone(), name);
        if let Some(parent) = fork.map(|it| (it, None)).or(restored) {
            record_parent(&history, &descent, snapshot.commit().revision, parent)?;
        }
        self.announce(member, &history, &Catalog::default())?;
        let position = self.skip_lost(name, &Catalog::default(), Position::default());
        Ok(self.remember(member, history, position, 0))
    }

    /// Returns a position after which a gap follows, if the numbers after `head` have been used before.
    fn skip_lost(&self, name: HistoryName, catalog: &Catalog, head: Position) -> Position {
        let seen = self.seen_in(name).unwrap_or_default();
        if catalog.last_number().max(seen.sequence) <= head.sequence {
            return head;
        }
        // A position without a gap is an earlier result of this function.
        let after_seen = seen.sequence + if seen.gap == 0 { 0 } else { UNSEEN_SECTIONS_MAX };
        let sequence = after_seen.max(catalog.last_number() + UNSEEN_SECTIONS_MAX);
        Position {
            sequence,
            secs: head.secs,
            repeated: head.repeated,
            ..Position::default()
        }
    }

    /// The place up to which this member is known to share a history that it can't continue.
    fn fork_of_copy(
        &self,
        member: &Member<'_>,
        history: &HistoryDirectory,
        catalog: &Catalog,
    ) -> Result<Fork, Error> {
        let head = note_unreadable(history.head_of(catalog), &mut Vec::new())?;
        let head = head.flatten().unwrap_or_default().position;
        // The other cluster's marks may be later than its first own change of a table.
        let shared = match self.seen_in(history.name) {
            Some(seen) => seen,
            None if has_last_change(member, &head)? => Position { secs: 0, ..head },
            None => Position::default(),
        };
        Ok(Fork {
            parent: history.name,
            revision: shared.revision,
            secs: shared.secs,
        })
    }

    /// The end of a history, unless the member's store or its runs contradict it.
    fn continued_head(
        &mut self,
        member: &Member<'_>,
        history: &HistoryDirectory,
        catalog: &Catalog,
    ) -> Result<Option<Head>, Error> {
        // Only a member of several that has just started in its own history can be one with an old directory.
        let may_wait = !member.is_alone
            && self.announced != Some(history.name)
            && member.last_history.is_none_or(|it| it == history.name);
        if self.diverged.contains(&history.name) || !may_wait && catalog.has_unknown_start(member) {
            return Ok(None);
        }
        let head = match history.head_of(catalog) {
            Ok(None) => return Ok(Some(Head::default())),
            Ok(Some(head)) => head,
            Err(error @ Error::WrongKey { .. }) if !history.name.is_of(member) => return Err(error),
            Err(error) => {
                let position = self.skip_unreadable(member, catalog.last_sequence(), error)?;
                return Ok(Some(Head {
                    position,
                    ..Head::default()
                }));
            }
        };
        let seen = self.seen_in(history.name).map(|it| it.sequence);
        if !continues(member, catalog, &head, seen)? {
            self.diverged.push(history.name);
            return Ok(None);
        }
        Ok(Some(head))
    }

    /// Returns a position after which a gap follows, once no other member seems to continue the unreadable section.
    fn skip_unreadable(
        &mut self,
        member: &Member<'_>,
        sequence: u64,
        error: Error,
    ) -> Result<Position, Error> {
        let has_other_key = matches!(error, Error::WrongKey { .. });
        let may_skip = matches!(error, Error::Damaged { .. }) || has_other_key && !self.has_skipped_other_key;
        self.unreadable.take_if(|(known, _)| *known != sequence);
        let (_, since) = *self.unreadable.get_or_insert((sequence, member.now().uptime));
        if !may_skip || member.since(since) < self.settings.intervals(UNREADABLE_INTERVALS) {
            return Err(error);
        }
        self.has_skipped_other_key |= has_other_key;
        Ok(Position {
            sequence,
            ..Position::default()
        })
    }
}

impl End {
    /// Whether a member can take over here. The previous uploader may have written a base for a section that was then
    /// lost, or belong to a copy of the cluster.
    fn is_open_to(&self, member: &Member<'_>) -> Result<bool, Error> {
        let catalog = self.history.catalog()?;
        Ok(catalog.last_number() <= self.position.sequence
            && !catalog.has_unknown_start(member)
            && !catalog.has_overlap(member, self.run, &self.position)?)
    }

    /// Whether the archive still has this very section. If it was lost, another member may have used its number again,
    /// and only a restore would find that the next one does not continue it.
    fn is_stored(&self) -> Result<bool, Error> {
        let read = self.history.read_changes(Changes::single(self.position.sequence));
        let last = note_unreadable(read, &mut Vec::new())?.and_then(|mut sections| sections.pop());
        Ok(last.is_some_and(|it| it.to == self.position))
    }
}

impl HistoryName {
    fn is_of(&self, member: &Member<'_>) -> bool {
        member.history_id == Some(self.id)
    }

    fn may_be_of(&self, member: &Member<'_>) -> bool {
        self.cluster_id == member.cluster_id
            && (self.id == 0 || member.history_id.is_none_or(|id| id == self.id))
    }
}

/// Writes the parent of a new history, before its first section. With the parent's last section, it replaces the parent.
fn record_parent(
    history: &HistoryDirectory,
    descent: &Descent,
    first_revision: i64,
    (fork, last_sequence): (Fork, Option<u64>),
) -> Result<(), Error> {
    if last_sequence.is_none() {
        tracing::warn!(
            history = %history.name,
            parent = %fork.parent,
            "this cluster begins a second history in the archive; a restore has to be told which one is meant"
        );
    }
    let name = ParentName { fork, first_revision };
    history.create(&name.to_string(), Vec::new())?;
    last_sequence.map_or(Ok(()), |it| descent.record_replaced(history, fork.parent, it))
}

/// Whether the member's cluster has written the last section, as far as it can tell. `seen` is the last one that the
/// member has accepted since its start.
pub(crate) fn continues(
    member: &Member<'_>,
    catalog: &Catalog,
    head: &Head,
    seen: Option<u64>,
) -> Result<bool, Error> {
    let position = &head.position;
    let is_of_earlier_run = has_written(member.earlier_runs, head.run, position);
    // Release 0.3.0 records no runs.
    let is_unknown_run = head.run != 0 && head.run != member.run && !is_of_earlier_run;
    // One member of several may return with an old copy of its directory, and catch up with the others.
    let should_be_own = position.uploader == member.id
        && (member.is_alone || seen.is_some_and(|seen| position.sequence > seen));
    let has_left_its_cluster = member.is_forced && member.is_alone && !head.is_alone;
    if is_unknown_run && should_be_own
        || has_left_its_cluster
        || catalog.has_overlap(member, head.run, position)?
        || !includes(member, position)?
    {
        return Ok(false);
    }
    // A cluster from which this one was copied may have changed nothing but tables since.
    let was_away = seen.is_none()
        && member
            .earlier_runs
            .last()
            .is_some_and(|it| it.last_index < position.index);
    Ok(!(was_away && head.contradicts_tables(member)?))
}

/// Whether the store includes a position, as far as it can tell.
fn includes(member: &Member<'_>, head: &Position) -> Result<bool, Error> {
    let has_reached = || {
        let commit = member.store.appended();
        commit.applied_index >= head.index && Revision::new(commit.revision + 1, 0) >= head.next()
    };
    if !has_reached() && !(member.catch_up)() {
        return Err(Error::Lagging);
    }
    if !has_reached() {
        return Ok(false);
    }
    let snapshot = member.snapshot()?;
    let Some(mut changes) = head
        .last
        .and_then(|last| snapshot.all_changes_from(Revision::new(last.main, last.sub)))
    else {
        return Ok(true);
    };
    let own = changes.next().transpose().map_err(Error::of_store)?;
    Ok(own.as_ref().map(LastChange::from) == head.last)
}

/// Whether the store has the last change before a position. If there is no such change, any store fits.
fn has_last_change(member: &Member<'_>, head: &Position) -> Result<bool, Error> {
    let Some(last) = head.last else {
        return Ok(head.revision == Revision::FIRST || head.sequence == 0);
    };
    let (snapshot, first) = (member.snapshot()?, Revision::new(last.main, last.sub));
    let mut changes = snapshot
        .all_changes_from(first)
        .unwrap_or_else(|| snapshot.changes_from(first));
    let own = changes.next().transpose().map_err(Error::of_store)?;
    Ok(own.as_ref().map(LastChange::from) == Some(last))
}
