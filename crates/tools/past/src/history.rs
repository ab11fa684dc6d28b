//! The changes of a selection in a period, with their times.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use client::Client;
use prost::Message;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use timeline::Timeline;
use types::Revision;

use crate::archived::{self, Archived};
use crate::state::{Located, locate};
use crate::{Error, Moment, Selection, Source, State, cluster, kubernetes, local};

/// Interval of progress requests to a watch that is catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Together somewhat more than a second.
const TIME_POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIME_POLLS_MAX: u32 = 6;

/// Bytes of changes that are read from a backup at a time.
const PART_BYTES: usize = 1 << 20;

/// The changes after `since`, up to `until`. By default these are all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    pub since: Option<Moment>,
    pub until: Moment,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// As in a watch event: `mod_revision` is the revision of the change, and a deletion has only that and the key.
    pub kv: KeyValue,
    pub is_deletion: bool,
    /// The seconds since 1970 in which the change was made, if they are known.
    pub time: Option<RangeInclusive<i64>>,
    /// Kind and name, if the key has an object of Kubernetes.
    pub object: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct History {
    /// Oldest first.
    pub changes: Vec<Change>,
    /// The header of the cluster's response. Other sources have only a revision.
    pub header: ResponseHeader,
    /// Whether the limit has cut off older changes.
    pub has_more: bool,
    /// Set if changes up to this revision are missing because they are compacted. The last put of each key that existed at
    /// that revision is not missing.
    pub compacted: Option<i64>,
    /// Why the archive or the raft log of the source could not be used.
    pub warning: Option<String>,
}

/// Returns the newest `limit` changes in a period; 0 means all.
pub async fn history(
    source: &Source,
    selection: &Selection,
    period: Period,
    limit: usize,
) -> Result<History, Error> {
    let mut found = Found::new(selection, period.since, limit);
    if period.since == Some(Moment::Latest) {
        return Ok(found.into_history());
    }
    match source {
        Source::Cluster(client) => found.read_cluster(client, period.until).await?,
        Source::Archive(location) => {
            let request = archived::request(selection, period.until, found.first_wanted());
            found.read_archive(Archived::at(location, request)).await?;
        }
        Source::Path(path) => {
            found.timelines.extend(local::times(path));
            if found.timelines.is_empty() && matches!(period.since, Some(Moment::Time(_))) {
                return Err(Error::PathWithoutTimes(path.clone()));
            }
            let copy = local::open_path(path, period.until).await?;
            found.read_copy(copy).await?;
        }
    }
    Ok(found.into_history())
}

/// Like [`history`] for all changes, but without the archive, which takes long to read.
pub(crate) async fn uncompacted_history(client: &Client, selection: &Selection) -> Result<History, Error> {
    let mut found = Found::new(selection, None, 0);
    found.uses_archive = false;
    found.read_cluster(client, Moment::Latest).await?;
    Ok(found.into_history())
}

/// Collects the newest changes, which may arrive in any order.
struct Found<'a> {
    selection: &'a Selection,
    since: Option<Moment>,
    limit: usize,
    uses_archive: bool,
    /// By revision and order of arrival.
    changes: BTreeMap<(i64, u64), Change>,
    arrived: u64,
    /// The newest revision of which the limit has cut off a change.
    cut: i64,
    /// All changes after this revision are found.
    complete_after: i64,
    timelines: Vec<Timeline>,
    header: ResponseHeader,
    warning: Option<String>,
}

impl<'a> Found<'a> {
    fn new(selection: &'a Selection, since: Option<Moment>, limit: usize) -> Self {
        Found {
            selection,
            since,
            limit: if limit == 0 { usize::MAX } else { limit },
            uses_archive: true,
            changes: BTreeMap::new(),
            arrived: 0,
            cut: 0,
            complete_after: 0,
            timelines: Vec::new(),
            header: ResponseHeader::default(),
            warning: None,
        }
    }

    /// The revision after which the period begins. If its time is not known, this is an earlier one.
    fn first_wanted(&self) -> i64 {
        let revision = match self.since {
            Some(Moment::Revision(revision)) => Some(revision),
            Some(Moment::Time(secs)) => {
                let at_most = |timeline: &Timeline| match timeline.revision_at(secs) {
                    Ok(revision) => Some(revision),
                    Err(nearest) => nearest.before.map(|mark| mark.revision),
                };
                self.timelines.iter().filter_map(at_most).max()
            }
            None | Some(Moment::Latest) => None,
        };
        revision.unwrap_or(0).max(Revision::FIRST)
    }

    fn add(&mut self, kv: KeyValue, is_deletion: bool) {
        if !self.selection.contains(&kv.key) {
            return;
        }
        self.arrived += 1;
        let place = (kv.mod_revision, self.arrived);
        // A copy, so that a few changes do not keep the memory of many large responses.
        let kv = KeyValue {
            key: kv.key.to_vec().into(),
            value: kv.value.to_vec().into(),
            ..kv
        };
        let (time, object) = (None, None);
        self.changes.insert(
            place,
            Change {
                kv,
                is_deletion,
                time,
                object,
            },
        );
        if self.changes.len() > self.limit
            && let Some(((revision, _), _)) = self.changes.pop_first()
        {
            self.cut = self.cut.max(revision);
        }
    }

    fn add_stored(&mut self, revision: i64, is_deletion: bool, kv: bytes::Bytes) -> Result<(), Error> {
        let kv = KeyValue {
            mod_revision: revision,
            ..KeyValue::decode(kv)?
        };
        self.add(kv, is_deletion);
        Ok(())
    }

    /// Whether compacted changes would be part of the result.
    fn lacks_changes(&self) -> bool {
        let is_full = self.changes.len() == self.limit;
        let oldest = self.changes.keys().next().map_or(0, |(revision, _)| *revision);
        self.complete_after > self.first_wanted() && !(is_full && oldest > self.complete_after)
    }

    async fn read_cluster(&mut self, client: &Client, until: Moment) -> Result<(), Error> {
        let located = locate(client, self.selection, until, self.first_wanted()).await?;
        let times = cluster::times(client).await;
        match self.since {
            Some(Moment::Time(_)) => self.timelines.push(times?.ok_or(Error::ClusterWithoutTimes)?),
            // The changes are useful without their times too.
            _ => self.timelines.extend(times.ok().flatten()),
        }
        let until = match located {
            Located::Cluster(revision) => revision,
            Located::Archive(archived) => return self.read_archive(archived).await,
        };
        let header = cluster::probe(client, self.selection, 0).await?;
        self.complete_after = self.first_wanted();
        loop {
            match self.watch(client, until).await {
                Err(client::Error::Compacted { revision }) => {
                    (self.changes, self.cut) = (BTreeMap::new(), 0);
                    self.complete_after = revision.min(until);
                }
                watched => break watched?,
            }
        }
        if self.lacks_changes() {
            self.read_compacted(client).await?;
        }
        self.header = header;
        self.wait_for_times(client).await
    }

    /// A member knows the time of a change only after the end of its second.
    async fn wait_for_times(&mut self, client: &Client) -> Result<(), Error> {
        let newest = self
            .changes
            .keys()
            .next_back()
            .map_or(0, |(revision, _)| *revision);
        for _ in 0..TIME_POLLS_MAX {
            let Some(times) = self.timelines.first_mut() else {
                break;
            };
            if times
                .marks()
                .next_back()
                .is_none_or(|last| last.revision >= newest)
            {
                break;
            }
            tokio::time::sleep(TIME_POLL_INTERVAL).await;
            *times = cluster::times(client).await?.unwrap_or_default();
        }
        Ok(())
    }

    /// Adds the events after `complete_after`. A progress notification shows that there are no more.
    async fn watch(&mut self, client: &Client, until: i64) -> Result<(), client::Error> {
        if self.complete_after >= until {
            return Ok(());
        }
        let request = WatchCreateRequest {
            key: self.selection.key.clone(),
            range_end: self.selection.range_end.clone(),
            start_revision: self.complete_after + 1,
            ..Default::default()
        };
        let mut watcher = client.watch(request).await?;
        let mut progress_interval = tokio::time::interval(PROGRESS_INTERVAL);
        let mut reached = 0;
        while reached < until {
            let response = tokio::select! {
                next = watcher.next() => next.unwrap_or(Err(client::Error::Closed))?,
                // The server does not respond to a progress request while the watch is catching up.
                _ = progress_interval.tick() => {
                    watcher.request_progress().await?;
                    continue;
                }
            };
            if response.events.is_empty() {
                reached = response.header.map_or(0, |header| header.revision);
            }
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                reached = kv.mod_revision;
                if reached <= until {
                    self.add(kv, is_deletion);
                }
            }
        }
        Ok(())
    }

    /// Adds the changes up to the compact revision from the archive, or else the puts that the compaction has kept.
    async fn read_compacted(&mut self, client: &Client) -> Result<(), Error> {
        let compacted = Moment::Revision(self.complete_after);
        let request = archived::request(self.selection, compacted, self.first_wanted());
        let archived = match self.uses_archive {
            true => Archived::of_cluster(client, &request).await,
            false => Ok(None),
        };
        match archived {
            Ok(Some(archived)) => return self.read_archive(archived).await,
            Ok(None) => {}
            Err(error) => self.warning = Some(format!("the archive was not used: {error}")),
        }
        let state = State::open(&Source::Cluster(client.clone()), self.selection, compacted).await?;
        let mut pages = state.pages(false);
        while let Some(page) = pages.next().await? {
            page.kvs.into_iter().for_each(|kv| self.add(kv, false));
        }
        Ok(())
    }

    async fn read_archive(&mut self, mut archived: Archived) -> Result<(), Error> {
        let (mut marks, mut first) = (Vec::new(), 0);
        while let Some(message) = archived.next().await? {
            for change in message.changes {
                self.add_stored(change.main, change.tombstone, change.kv)?;
            }
            marks.extend(message.marks);
            first = first.max(message.first_revision);
            self.header = local::header(message.revision);
        }
        self.complete_after = first;
        self.timelines.push(cluster::timeline(&marks));
        Ok(())
    }

    async fn read_copy(&mut self, copy: local::Copy) -> Result<(), Error> {
        self.complete_after = copy.mvcc.compacted().max(Revision::FIRST);
        let mut next = Some(Revision::new(self.complete_after + 1, 0));
        while let Some(from) = next {
            let (mvcc, until) = (copy.mvcc.clone(), copy.revision);
            let part = tasks::run_blocking(move || mvcc.history(from, until, PART_BYTES)).await??;
            for change in part.changes {
                self.add_stored(change.rev.main, change.tombstone, change.kv)?;
            }
            next = part.next;
        }
        if self.lacks_changes() {
            let mut pages = State::of_copy(&copy, self.selection, self.complete_after).pages(false);
            while let Some(page) = pages.next().await? {
                page.kvs.into_iter().for_each(|kv| self.add(kv, false));
            }
        }
        (self.header, self.warning) = (local::header(copy.revision), copy.warning);
        Ok(())
    }

    fn into_history(self) -> History {
        let (since, lacks_changes) = (self.first_wanted(), self.lacks_changes());
        // A deletion has no value, so it takes the name from the put before it.
        let mut names = HashMap::new();
        let with_details = |change: Change| {
            let known = names.remove(&change.kv.key).filter(|_| change.is_deletion);
            let object = known.or_else(|| kubernetes::object_name(&change.kv.key, &change.kv.value));
            names.extend(object.clone().map(|name| (change.kv.key.clone(), name)));
            let times = self
                .timelines
                .iter()
                .filter_map(|it| it.time_of(change.kv.mod_revision));
            let time = times.min_by_key(|time| time.end().abs_diff(*time.start()));
            Change {
                time,
                object,
                ..change
            }
        };
        let changes = self.changes.into_values();
        let changes: Vec<_> = changes
            .filter(|it| it.kv.mod_revision > since)
            .map(with_details)
            .collect();
        History {
            has_more: self.cut > since || (changes.len() == self.limit && self.complete_after > since),
            changes,
            header: self.header,
            compacted: lacks_changes.then_some(self.complete_after),
            warning: self.warning,
        }
    }
}
