//! The record of a member's runs and of its history in the archive. `docs/formats/archive.md` describes the file.
//!
//! The record is among the files of the store, so a member whose store was fetched or replaced has none.

use std::io::IoSlice;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use archive::{EarlierRun, HistoryName};
use disk::{Disk, RealDisk};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::Index;

const FILE_NAME: &str = "ARCHIVE";
/// A lone member that starts more often than this without an upload takes itself for a copy.
const RUNS_MAX: usize = 1000;

pub struct Record {
    /// 0 if it could not be saved.
    pub run: u64,
    pub earlier_runs: Vec<EarlierRun>,
    path: PathBuf,
    content: Mutex<Content>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Content {
    /// Each run with its last log entry, which the next start fills in.
    runs: Vec<(u64, Option<Index>)>,
    history: String,
    /// The inode of the directory while its member runs. In another one, this is a copy of a running member.
    running_in: Option<u64>,
    is_compared: bool,
    /// Whether the cluster had other members. `--force-new-cluster` then makes this directory another cluster than theirs.
    has_peers: bool,
}

impl Record {
    /// Adds a run to the record in the directory of a store, whose log has ended with `last_index` at the start. A record
    /// that can't be read counts as none.
    pub fn begin(dir: &Path, run: u64, last_index: Index, is_forced: bool) -> Record {
        let path = dir.join(FILE_NAME);
        let read = || serde_json::from_slice(&disk::read_file(&*RealDisk.open(&path).ok()?).ok()?).ok();
        let mut content: Content = read().unwrap_or_default();
        let inode = dir.metadata().ok().map(|it| it.ino());
        let is_hot_copy = content.running_in.is_some() && content.running_in != inode;
        if is_hot_copy || content.has_peers && is_forced {
            content.runs.clear();
        }
        let end_run = |(run, last): &mut (u64, Option<Index>)| EarlierRun {
            run: *run,
            last_index: *last.get_or_insert(last_index),
        };
        let mut record = Record {
            run,
            earlier_runs: content.runs.iter_mut().map(end_run).collect(),
            path,
            content: Mutex::new(content),
        };
        let is_saved = record.change(|content| {
            content
                .runs
                .drain(..content.runs.len().saturating_sub(RUNS_MAX - 1));
            content.runs.push((run, None));
            content.running_in = inode;
            content.has_peers &= !is_forced;
        });
        record.run = if is_saved { run } else { 0 };
        record
    }

    /// From now on, the directory may be moved.
    pub fn end(&self) {
        self.change(|content| content.running_in = None);
    }

    pub fn history(&self) -> Option<HistoryName> {
        HistoryName::parse(&self.content.lock().history)
    }

    pub fn set_history(&self, name: HistoryName) {
        self.change(|content| content.history = name.to_string());
    }

    pub fn set_has_peers(&self, has_peers: bool) {
        self.change(|content| content.has_peers = has_peers);
    }

    /// Whether the archive has been compared with this store, or had no base when the store was new.
    pub fn is_compared(&self) -> bool {
        self.content.lock().is_compared
    }

    pub fn set_compared(&self) {
        self.change(|content| content.is_compared = true);
    }

    /// Returns false if the file could not be written. The change then lasts at least until the member stops.
    fn change(&self, change: impl FnOnce(&mut Content)) -> bool {
        let mut content = self.content.lock();
        let before = content.clone();
        change(&mut content);
        let save = |json: Vec<u8>| disk::replace_file(&RealDisk, &self.path, &[IoSlice::new(&json)]).is_ok();
        *content == before || serde_json::to_vec(&*content).is_ok_and(save)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(record: Record) -> Vec<(u64, Index)> {
        record
            .earlier_runs
            .iter()
            .map(|it| (it.run, it.last_index))
            .collect()
    }

    #[test]
    fn archive_record_keeps_its_runs_unless_it_was_copied_from_a_running_member() {
        let [origin, hot, cold] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let copy_to = |to: &Path| std::fs::copy(origin.path().join(FILE_NAME), to.join(FILE_NAME)).unwrap();
        // The first run ends with a crash.
        Record::begin(origin.path(), 1, 0, false).set_compared();
        let second = Record::begin(origin.path(), 2, 10, false);
        assert!(second.is_compared());
        copy_to(hot.path());
        second.end();
        copy_to(cold.path());
        assert_eq!(runs(Record::begin(hot.path(), 3, 20, false)), [(0, 0); 0]);
        assert_eq!(runs(Record::begin(cold.path(), 3, 20, false)), [(1, 10), (2, 20)]);
        assert_eq!(Record::begin(&origin.path().join("missing"), 3, 20, false).run, 0);
    }

    #[test]
    fn archive_record_loses_its_runs_only_if_it_is_forced_away_from_peers() {
        for (has_peers, is_forced) in [(false, true), (true, false), (true, true)] {
            let dir = tempfile::tempdir().unwrap();
            Record::begin(dir.path(), 1, 0, false).set_has_peers(has_peers);
            let kept = runs(Record::begin(dir.path(), 2, 10, is_forced));
            assert_eq!(kept.is_empty(), has_peers && is_forced);
        }
    }
}
