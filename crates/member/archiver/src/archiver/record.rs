//! The record of a member's history in the archive. `docs/formats/archive.md` describes the file.
//!
//! The record is among the files of the store, so a member whose store was fetched or replaced has none.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use archive::{HistoryName, Recorded};
use disk::{Disk, RealDisk};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "ARCHIVE";

pub struct Record {
    path: PathBuf,
    content: Mutex<Content>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Content {
    #[serde(flatten)]
    pub entry: Entry,
    /// The retention that each other member has last reported, in seconds.
    pub retentions: BTreeMap<String, u64>,
    /// Without its fields, release 0.4.0 would take a member that goes back to it for a copy.
    #[serde(flatten)]
    others: BTreeMap<String, serde_json::Value>,
}

/// The history that a member has last continued, and where.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    history: String,
    /// Only root may see the URL, and the peer port shows this.
    url_hash: u64,
}

impl Entry {
    pub fn new(history: HistoryName, url: &str) -> Entry {
        let add = |hash: u64, byte: u8| types::random::nth(hash ^ u64::from(byte), 0);
        Entry {
            history: history.to_string(),
            url_hash: url.trim_end_matches('/').bytes().fold(0, add),
        }
    }

    pub fn seen_from(&self, url: &str) -> Option<Recorded> {
        let history = HistoryName::parse(&self.history)?;
        let is_here = *self == Entry::new(history, url);
        Some(Recorded { history, is_here })
    }
}

impl Record {
    /// Reads the record in the directory of a store. One that can't be read counts as empty.
    pub fn read(dir: &Path) -> Record {
        let path = dir.join(FILE_NAME);
        let read = || serde_json::from_slice(&disk::read_file(&*RealDisk.open(&path).ok()?).ok()?).ok();
        let content = Mutex::new(read().unwrap_or_default());
        Record { path, content }
    }

    pub fn get(&self) -> Content {
        self.content.lock().clone()
    }

    /// If the file can't be written, the change lasts until the member stops.
    pub fn change(&self, change: impl FnOnce(&mut Content)) {
        let mut content = self.content.lock();
        let before = content.clone();
        change(&mut content);
        if *content != before
            && let Ok(json) = serde_json::to_vec(&*content)
        {
            let _ = disk::replace_file(&RealDisk, &self.path, &[IoSlice::new(&json)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_record_knows_its_url_unless_an_earlier_release_has_written_it() {
        let dir = tempfile::tempdir().unwrap();
        let history = HistoryName::parse("001-0000000000000001-0000000000000007").unwrap();
        let seen_from = |url| Record::read(dir.path()).get().entry.seen_from(url);
        let recorded = |is_here| Some(Recorded { history, is_here });
        assert_eq!(seen_from("s3://b/p"), None);

        let of_0_4 =
            format!(r#"{{"runs":[[1,null]],"history":"{history}","running_in":null,"is_compared":true}}"#);
        std::fs::write(dir.path().join(FILE_NAME), of_0_4).unwrap();
        assert_eq!(seen_from("s3://b/p"), recorded(false));

        Record::read(dir.path()).change(|it| it.entry = Entry::new(history, "s3://b/p"));
        let saved = std::fs::read_to_string(dir.path().join(FILE_NAME)).unwrap();
        assert!(saved.contains(r#""runs":[[1,null]]"#), "{saved}");
        assert_eq!(
            ["s3://b/p/", "s3://b/q"].map(seen_from),
            [true, false].map(recorded)
        );
    }
}
