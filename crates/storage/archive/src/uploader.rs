//! Finds the history that a member continues, and appends its changes.
//!
//! The member that has written the last section writes the next. The others stand by: they look at the archive when that
//! member is disconnected, or when their own changes have waited for long, and take over if nothing was added. If two try
//! at once, one finds the name of the section taken.

use std::time::Duration;

use mvcc::Table;
use store::Snapshot;
use types::Revision;

use crate::catalog::{Catalog, Changes};
use crate::format::{LastChange, Position};
use crate::restore::ORIGIN_ROW;
use crate::section::{has_news, next_section};
use crate::{Archive, Error, History, HistoryName, Member, Settings};

/// The number of intervals for which an unreadable section must be the last, before a gap follows it.
const UNREADABLE_INTERVALS: u32 = 5;

pub struct Uploader {
    archive: Archive,
    settings: Settings,
    is_probed: bool,
    end: Option<End>,
    /// Since when this member has stood by with changes that it has not seen in the archive.
    waiting_since: Option<Duration>,
    /// The last section, if this member could only continue it with a gap when it last looked.
    gap_after: Option<u64>,
    /// The last section, if it can't be read, and when that was noticed.
    unreadable: Option<(u64, Duration)>,
    /// Members with different keys would otherwise take turns in writing gaps and bases.
    has_skipped_other_key: bool,
    /// Histories that the store does not continue. Later it may seem to, once it has passed their revision.
    diverged: Vec<HistoryName>,
}

/// The end of this member's history, as it was last seen.
#[derive(Clone)]
pub struct Archived {
    pub history: History,
    pub revision: i64,
    pub secs: i64,
    pub uploader: u64,
}

#[derive(Clone)]
pub(crate) struct End {
    pub history: History,
    pub position: Position,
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
            waiting_since: None,
            gap_after: None,
            unreadable: None,
            has_skipped_other_key: false,
            diverged: Vec::new(),
        }
    }

    /// `None` until this member has found its history.
    pub fn archived(&self) -> Option<Archived> {
        self.end.as_ref().map(
            |End {
                 history, position, ..
             }| Archived {
                history: history.clone(),
                revision: position.revision,
                secs: position.secs,
                uploader: position.uploader,
            },
        )
    }

    pub(crate) fn end(&self) -> Option<End> {
        self.end.clone()
    }

    /// For an archive that has lost its last sections.
    pub(crate) fn forget_end(&mut self) {
        self.end = None;
    }

    /// Uploads what the archive lacks, unless another member does. It makes no request if there is nothing new.
    pub fn step(&mut self, member: &Member<'_>) -> Result<(), Error> {
        let end = self.find_end(member)?;
        if !has_news(member, &end.position) {
            self.waiting_since = None;
            return Ok(());
        }
        let validity = self.settings.head_validity();
        let uploads_elsewhere =
            |it: &Position| it.uploader != member.id && (member.is_connected)(it.uploader);
        if uploads_elsewhere(&end.position)
            && member.since(*self.waiting_since.get_or_insert(member.now().uptime)) < validity
        {
            return Ok(());
        }
        let (mut head, gap_after) = (end.position, self.gap_after.take());
        if head.uploader != member.id || member.since(end.seen_at) >= validity {
            head = self.refresh(member, end.clone())?.position;
        }
        self.waiting_since = None;
        if (head.sequence > end.position.sequence && uploads_elsewhere(&head)) || !has_news(member, &head) {
            return Ok(());
        }
        // After an outage of the bucket, the uploader gets another period for the changes that this member lacks.
        if uploads_elsewhere(&head) && member.snapshot()?.all_changes_from(head.next()).is_none() {
            self.gap_after = Some(head.sequence);
            if self.gap_after != gap_after {
                return Ok(());
            }
        }
        self.upload(member).map(drop)
    }

    /// Uploads the missing changes, even if another member is the uploader.
    pub(crate) fn align(&mut self, member: &Member<'_>) -> Result<Aligned, Error> {
        const ATTEMPTS_MAX: usize = 5;
        for _ in 0..ATTEMPTS_MAX {
            let end = self.find_end(member)?;
            self.refresh(member, end)?;
            if let Some(aligned) = self.upload(member)? {
                return Ok(aligned);
            }
        }
        Err(Error::Lagging)
    }

    /// Returns `None` if another member was faster.
    fn upload(&mut self, member: &Member<'_>) -> Result<Option<Aligned>, Error> {
        let (snapshot, secs) = (member.snapshot()?, member.now().secs);
        let mut end = self.find_end(member)?;
        loop {
            let section = next_section(member, &snapshot, &end.position, self.settings.section_bytes)?;
            let (from, to) = (section.from, section.to);
            let is_gap = to.gap == to.sequence;
            // After other events, a mark gives them a time. Alone it says nothing new.
            if !is_gap && (section.events.is_empty() || from.is_timed && section.has_only_marks()) {
                return Ok(Some(Aligned { snapshot, secs, end }));
            }
            if !end
                .history
                .create(&Changes::single(to.sequence).to_string(), vec![section])?
            {
                return self.refresh(member, end).map(|_| None);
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
            end = self.remember(member, end.history, to);
            if (to.revision, to.index) == (snapshot.commit().revision, snapshot.commit().applied_index) {
                return Ok(Some(Aligned { snapshot, secs, end }));
            }
            member.step()?;
        }
    }

    fn remember(&mut self, member: &Member<'_>, history: History, position: Position) -> End {
        member.store.hold(position.revision, position.index);
        self.end
            .insert(End {
                history,
                position,
                seen_at: member.now().uptime,
            })
            .clone()
    }

    /// Reads the end of the history again.
    fn refresh(
        &mut self,
        member: &Member<'_>,
        End {
            history, position, ..
        }: End,
    ) -> Result<End, Error> {
        let catalog = history.catalog_from(position.sequence)?;
        let head = match catalog.last_sequence() {
            last if last == position.sequence => Some(position),
            last if last > position.sequence => self.continued_head(member, &history, &catalog)?,
            _ => None,
        };
        self.end = None;
        match head {
            Some(head) => Ok(self.remember(member, history, head)),
            None => self.find_end(member),
        }
    }

    /// Finds the history that this member continues, or names a new one.
    fn find_end(&mut self, member: &Member<'_>) -> Result<End, Error> {
        if let Some(end) = self.end() {
            return Ok(end);
        }
        if !self.is_probed {
            self.archive
                .probe(member.id)?
                .iter()
                .for_each(crate::warn_cannot_remove);
            self.is_probed = true;
        }
        let histories = self.archive.histories()?;
        let snapshot = member.snapshot()?;
        let origin = snapshot
            .tables()
            .get(&Table::Meta)
            .and_then(|rows| rows.get(ORIGIN_ROW));
        let origin = histories
            .iter()
            .position(|it| origin.is_some_and(|row| *row == it.name.to_string()));
        let later = &histories[origin.map_or(0, |at| at + 1)..];
        // If it can't continue its own history, the cluster has lost its last entries, as by --force-new-cluster.
        let mut may_add_history = later.iter().any(|it| it.name.is_of(member));
        for history in later.iter().rev().filter(|it| it.name.may_be_of(member)) {
            let Some(head) = self.continued_head(member, history, &history.catalog()?)? else {
                continue;
            };
            if history.name.is_of(member) || has_last_change(member, &head)? {
                return Ok(self.remember(member, history.clone(), head));
            }
            // It may be that of another cluster with the same flags, which the retention would remove.
            may_add_history = true;
            break;
        }
        if let Some(other) = later.last().filter(|_| !may_add_history) {
            return Err(Error::OtherHistory(other.name.to_string()));
        }
        let name = HistoryName {
            generation: histories
                .last()
                .map_or(1, |newest| newest.name.generation.saturating_add(1)),
            cluster_id: member.cluster_id,
            id: member.history_id.unwrap_or(0),
        };
        Ok(self.remember(
            member,
            History::new(self.archive.clone(), name),
            Position::default(),
        ))
    }

    /// The end of a history, unless the member's store contradicts it.
    fn continued_head(
        &mut self,
        member: &Member<'_>,
        history: &History,
        catalog: &Catalog,
    ) -> Result<Option<Position>, Error> {
        if self.diverged.contains(&history.name) {
            return Ok(None);
        }
        let head = match history.head_of(catalog) {
            Ok(None) => return Ok(Some(Position::default())),
            Ok(Some(head)) => head,
            Err(error @ Error::WrongKey { .. }) if !history.name.is_of(member) => return Err(error),
            Err(error) => {
                return self
                    .skip_unreadable(member, catalog.last_sequence(), error)
                    .map(Some);
            }
        };
        let is_older = history.name.id == 0 && head.secs < member.founded_secs - 1;
        if is_older || !continues(member, &head)? {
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
        if !may_skip || member.since(since) < self.settings.interval.saturating_mul(UNREADABLE_INTERVALS) {
            return Err(error);
        }
        self.has_skipped_other_key |= has_other_key;
        Ok(Position {
            sequence,
            ..Position::default()
        })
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

/// Whether the store includes a position, as far as it can tell.
fn continues(member: &Member<'_>, head: &Position) -> Result<bool, Error> {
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

/// Whether the store shows that it includes a position. A history without changes has nothing to lose.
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
