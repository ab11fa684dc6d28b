//! The file in which a member records which history of the archive it continues. `docs/formats/archive.md`
//! describes the file.
//!
//! The file is in the store's directory, so a member whose store was fetched or replaced has no record.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use archive::{HistoryName, Recorded};
use disk::{Disk, RealDisk};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::ArchiveConfig;

const FILE_NAME: &str = "ARCHIVE";
/// A new section number is saved only this often, because the file's syncs compete with those of the log.
const ADVANCE_PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct RecordFile {
    path: PathBuf,
    /// The inode of the store's directory. A different inode in `content` shows that the directory is a copy.
    inode: u64,
    content: Mutex<Content>,
    /// The uptime at which a section number was last saved.
    advanced_at: Mutex<Option<Duration>>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Content {
    #[serde(flatten)]
    pub entry: Entry,
    /// This member's retention, and the inode that the store's directory had when the retention was set.
    pub retention_secs: u64,
    inode: u64,
    /// The retention that each other member has last reported, in seconds.
    pub retentions: BTreeMap<String, Option<u64>>,
}

/// The history that a member has last continued, and the URL at which it did so.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    history: String,
    /// Only a hash of the URL is kept, because this entry is served on the peer port, and only user root may
    /// see the URL.
    url_hash: u64,
    /// A recent section of the history, and a hash of the two fields above at that time. Release 0.5.0 keeps
    /// fields that it does not know, also when it changes the history or the URL.
    section: u64,
    section_of: u64,
}

impl Entry {
    pub(crate) fn new(history: HistoryName, url: &str) -> Entry {
        Entry { history: history.to_string(), url_hash: hash_url(url), ..Entry::default() }
    }

    pub(crate) fn at(self, section: u64) -> Entry {
        Entry { section, section_of: self.place(), ..self }
    }

    fn place(&self) -> u64 {
        hash(self.url_hash, &self.history)
    }

    pub(crate) fn seen_from(&self, url: &str) -> Option<Recorded> {
        let history = HistoryName::parse(&self.history)?;
        // Release 0.4.0 did not record the URL. Assume that a `file:` URL is unchanged, so that an unmounted
        // volume is noticed. An unmounted volume is likely after the reboot that often comes with an upgrade.
        let is_here = self.url_hash == hash_url(url) || self.url_hash == 0 && url.starts_with("file:");
        let sequence = if self.section_of == self.place() { self.section } else { 0 };
        Some(Recorded { history, is_own: true, is_here, sequence })
    }
}

fn hash_url(url: &str) -> u64 {
    hash(0, url.trim_end_matches('/'))
}

fn hash(start: u64, text: &str) -> u64 {
    text.bytes().fold(start, |hash, byte| types::random::nth(hash ^ u64::from(byte), 0))
}

impl RecordFile {
    /// Reads the record file in the store's directory `dir`. An unreadable file counts as empty.
    pub(crate) fn read(dir: &Path) -> RecordFile {
        let path = dir.join(FILE_NAME);
        let read = || serde_json::from_slice(&disk::read_file(&*RealDisk.open(&path).ok()?).ok()?).ok();
        let content = Mutex::new(read().unwrap_or_default());
        let inode = dir.metadata().map_or(0, |it| it.ino());
        RecordFile { path, inode, content, advanced_at: Mutex::default() }
    }

    /// Reads the record file, and updates it with the member's settings. If the URL is unchanged, a lower
    /// retention is not saved until [`lower_retention`](Self::lower_retention) is called.
    pub(crate) fn at_start(dir: &Path, config: &ArchiveConfig) -> RecordFile {
        let (record, secs) = (RecordFile::read(dir), config.retention.as_secs());
        record.change(|it| {
            if it.entry.seen_from(&config.url).is_some_and(|recorded| recorded.is_here) {
                // A record of release 0.4.0 has no URL. Add the current URL, so that a later change is
                // noticed.
                it.entry.url_hash = hash_url(&config.url);
                if secs < it.retention_secs {
                    return;
                }
            }
            (it.inode, it.retention_secs) = (record.inode, secs);
        });
        record
    }

    /// Sets the retention to `secs`, unless the store's directory is a copy. A copy must not shorten the
    /// history of the original.
    pub(crate) fn lower_retention(&self, secs: u64) {
        self.change(|it| {
            if it.inode == self.inode {
                it.retention_secs = secs;
            }
        });
    }

    /// Records the end of the archive. If only the section has changed, that waits for `ADVANCE_PERIOD` to
    /// pass, unless the member is stopping.
    pub(crate) fn advance(&self, entry: Entry, uptime: Duration, is_stopping: bool) {
        let mut advanced_at = self.advanced_at.lock();
        let is_due = is_stopping || advanced_at.is_none_or(|at| uptime >= at + ADVANCE_PERIOD);
        self.change(|it| {
            if it.entry != entry && (is_due || it.entry.place() != entry.place()) {
                it.entry = entry;
                *advanced_at = Some(uptime);
            }
        });
    }

    pub(crate) fn get(&self) -> Content {
        self.content.lock().clone()
    }

    /// Changes the record and saves it. If the file can't be written, the change lasts only until the member
    /// stops.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Content)) {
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
    fn archive_retention_is_not_lowered_at_the_start_nor_by_a_copy_with_the_same_url() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let start = |dir: &Path, url: &str, secs| {
            let config = ArchiveConfig {
                url: url.to_owned(),
                key_file: None,
                interval: Duration::from_secs(1),
                retention: Duration::from_secs(secs),
            };
            let record = RecordFile::at_start(dir, &config);
            let history = HistoryName::parse("001-0000000000000001-0000000000000007").unwrap();
            record.change(|it| it.entry = Entry::new(history, url));
            let at_start = record.get().retention_secs;
            record.lower_retention(secs);
            (at_start, record.get().retention_secs)
        };
        assert_eq!([90, 30].map(|secs| start(original.path(), "s3://b/p", secs)), [(90, 90), (90, 30)]);
        let copy_record = || std::fs::copy(original.path().join(FILE_NAME), copy.path().join(FILE_NAME));
        copy_record().unwrap();
        assert_eq!(
            [7, 7, 30, 7].map(|secs| start(copy.path(), "s3://b/p", secs)),
            [(30, 30), (30, 30), (30, 30), (30, 7)]
        );
        copy_record().unwrap();
        assert_eq!(start(copy.path(), "s3://b/staging", 7), (7, 7));
    }

    #[test]
    fn archive_record_has_a_recent_section_only_of_its_own_history_and_url() {
        let dir = tempfile::tempdir().unwrap();
        let history = HistoryName::parse("001-0000000000000001-0000000000000007").unwrap();
        let saved = || RecordFile::read(dir.path()).get().entry.seen_from("s3://b/p").unwrap().sequence;
        let record = RecordFile::read(dir.path());
        for (section, is_stopping, expected) in
            [(1, false, 1), (2, false, 1), (11, false, 11), (12, true, 12)]
        {
            let entry = Entry::new(history, "s3://b/p").at(section);
            record.advance(entry, Duration::from_secs(section), is_stopping);
            assert_eq!(saved(), expected);
        }

        // This is how release 0.5.0 records another history.
        record.change(|it| it.entry.history = HistoryName { generation: 2, ..history }.to_string());
        assert_eq!(saved(), 0);
    }

    #[test]
    fn archive_record_knows_its_url_and_takes_a_directory_for_that_of_an_earlier_release() {
        let dir = tempfile::tempdir().unwrap();
        let history = HistoryName::parse("001-0000000000000001-0000000000000007").unwrap();
        let seen_from = |url| RecordFile::read(dir.path()).get().entry.seen_from(url);
        let recorded = |is_here| Some(Recorded { history, is_own: true, is_here, sequence: 0 });
        assert_eq!(seen_from("s3://b/p"), None);

        let of_0_4 =
            format!(r#"{{"runs":[[1,null]],"history":"{history}","running_in":null,"is_compared":true}}"#);
        std::fs::write(dir.path().join(FILE_NAME), of_0_4).unwrap();
        assert_eq!(["s3://b/p", "file:///p"].map(seen_from), [false, true].map(recorded));

        RecordFile::read(dir.path()).change(|it| it.entry = Entry::new(history, "s3://b/p"));
        assert_eq!(["s3://b/p/", "s3://b/q"].map(seen_from), [true, false].map(recorded));
    }
}
