//! Reads a bbolt file into a store.
//!
//! Every change in bucket `key` becomes a record with the same bytes, including tombstones and obsolete
//! changes. When the store is read back, its usual rules decide what a compaction has dropped. The other
//! buckets become tables, except for the rows of `meta` that the store keeps in its commit record.
//! `--bump-revision` leaves a row without a value in bucket `key`. That row is not a change, so it becomes
//! the row [`BUMP_ROW`] of `meta`.
//!
//! The pages of a bbolt file have no checksum, so the content is checked: keys must be revisions that ascend,
//! values must belong to their revision, and buckets and versions must be known.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use mvcc::{BUMP_ROW, Batch, KvFields, RestoredChange, Table};
use proto::raftpb::ConfState;
use proto::storepb::Commit;
use state_machine::Membership;
use store::{Load, LoadError, Loaded, OpenError, Options, Store, Tables};
use types::advice::DAMAGED_DATA;
use types::{Index, Revision, Term};

use crate::{CONF_STATE, CONSISTENT_INDEX, FINISHED_COMPACT, KEY_BUCKET, SCHEDULED_COMPACT, TERM};
use crate::{conf_state, members};

/// The row of bucket `meta` with the version of the storage format. The row exists from etcd 3.6 on.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";

/// The newest storage version that can be read. Version 3.8 is accepted because it has the same buckets as
/// 3.7, and an unknown bucket would be refused anyway.
const NEWEST: (u64, u64) = (3, 8);

/// Bytes of the index checkpoint that are written between two syncs.
const CHECKPOINT_STEP_BYTES: u64 = 64 << 20;

/// The reason why a file was not imported. Nothing has changed, unless the store itself failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("cannot open {}: {error}", file.display())]
    Open { file: PathBuf, error: std::io::Error },
    /// The file cannot be read, or is not a bbolt database.
    #[error(
        "cannot import {}: {error}; if the file was copied, copy it again while its server is stopped. \
         {DAMAGED_DATA}", file.display()
    )]
    Read { file: PathBuf, error: bbolt::ReadError },
    /// The file is a bbolt database, but has rows that etcd does not write.
    #[error(
        "cannot import {}: bucket {bucket}, key {}: {what}; the file is damaged. {DAMAGED_DATA}",
        file.display(), key.escape_ascii()
    )]
    Damaged { file: PathBuf, bucket: String, key: Vec<u8>, what: &'static str },
    /// The file is a bbolt database of another application.
    #[error(
        "cannot import {}: it is a bbolt database, but not etcd's: it has no bucket \
         {KEY_BUCKET:?}", .0.display()
    )]
    NotEtcd(PathBuf),
    #[error(
        "cannot import {}: it has the unknown bucket {bucket:?}; it was written by a newer version or by \
         another program", file.display()
    )]
    UnknownBucket { file: PathBuf, bucket: String },
    #[error(
        "cannot import {}: it has storage version {version}, but this version supports only up to {}.{}; \
         downgrade its cluster first, or use a newer version", file.display(), NEWEST.0, NEWEST.1
    )]
    Newer { file: PathBuf, version: String },
    /// The file includes later log entries than the caller expects.
    #[error(
        "cannot import {}: it contains the state up to log entry {found}, but only entries up to {given} \
         were expected; this is the database of another member or snapshot", file.display()
    )]
    Ahead {
        file: PathBuf,
        /// The applied index in the file.
        found: Index,
        /// The applied index that the caller expects.
        given: Index,
    },
    /// Neither the file nor the caller specifies which log entries the file includes.
    #[error(
        "cannot import {}: its applied index is missing, so it is unknown which entries of the raft log it \
         includes", .0.display()
    )]
    NoLogPosition(PathBuf),
    /// A new file or directory cannot be written.
    #[error("cannot write {}: {error}", path.display())]
    Write { path: PathBuf, error: std::io::Error },
    #[error(transparent)]
    Store(#[from] LoadError),
}

impl From<OpenError> for ImportError {
    fn from(error: OpenError) -> Self {
        ImportError::Store(error.into())
    }
}

/// A progress callback. It gets the number of bytes done, and the total.
pub type OnProgress<'a> = &'a mut dyn FnMut(u64, u64);

/// The position of a bbolt file in the raft log. A field that the caller sets overrides the value in the
/// file. For a raft snapshot, the position comes from the message that accompanied the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogPosition {
    /// The last entry whose effects are in the file.
    pub index: Option<Index>,
    /// The term of entry `index`.
    pub term: Option<Term>,
    /// The membership as of entry `index`.
    pub conf_state: Option<ConfState>,
    /// The members according to the raft snapshot and the log. They correct a database from
    /// etcd 3.5 or older.
    pub logged: Membership,
    /// Whether the log begins with a restore. `logged` then corrects a database of any release, because the
    /// tool that restored it may be older.
    pub is_restored: bool,
}

/// Reads the applied index, term and conf state from a bbolt file.
pub fn log_position(disk: &dyn Disk, db: &Path) -> Result<LogPosition, ImportError> {
    let source = ImportFile::open(disk, db)?;
    let mut tables = source.tables()?;
    let has_term = tables.get(&Table::Meta).is_some_and(|rows| rows.contains_key(TERM.as_bytes()));
    let commit = source.take_commit(&mut tables, &LogPosition::default())?;
    Ok(LogPosition {
        index: Some(commit.applied_index),
        term: has_term.then_some(commit.term),
        conf_state: commit.conf_state,
        ..LogPosition::default()
    })
}

/// Reads all buckets of a bbolt file except bucket `key`.
pub fn tables(disk: &dyn Disk, db: &Path) -> Result<Tables, ImportError> {
    ImportFile::open(disk, db)?.tables()
}

/// Converts a bbolt file to a store in the new directory `into`, which must not exist yet and is created
/// atomically and durably. The caller must prevent concurrent imports.
pub fn import(
    disk: &Arc<dyn Disk>,
    db: &Path,
    into: &Path,
    position: &LogPosition,
) -> Result<Commit, ImportError> {
    create_store(disk, into, |store| load(&**disk, db, position, store))
}

/// Creates a store in the new directory `into`, atomically and durably, with the content that `fill` loads.
pub(crate) fn create_store<E: From<ImportError>>(
    disk: &Arc<dyn Disk>,
    into: &Path,
    fill: impl FnOnce(&Store) -> Result<Loaded<'_>, E>,
) -> Result<Commit, E> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| ImportError::Write { path, error }
    };
    let new = disk::with_suffix(into, ".new");
    disk::remove_dir_if_exists(&**disk, &new).map_err(failed(&new))?;
    let build = || {
        let opened = Store::open(disk.clone(), &new, Options::default());
        let (store, recovered) = opened.map_err(ImportError::from)?;
        let adopted = fill(&store)?.adopt(&recovered.mvcc).map_err(ImportError::from)?;

        // An index checkpoint saves the first start from reading every segment. The store does not need one,
        // and an error that affects the store itself makes `close` fail too.
        while let Ok(true) = store.checkpoint_step(&recovered.mvcc, CHECKPOINT_STEP_BYTES, &|| {}) {}
        store.close().map_err(|error| ImportError::Store(error.into()))?;
        Ok::<_, E>(adopted.commit)
    };
    // Ignore a failure to remove the half-built directory: the next import removes it.
    let commit = build().inspect_err(|_| drop(disk.remove_dir_all(&new)))?;
    disk::rename(&**disk, &new, into, disk::IfTaken::Replace).map_err(failed(into))?;
    Ok(commit)
}

/// Reads a bbolt file into new files of `store`. [`Loaded::adopt`] then replaces the store's content.
pub fn load<'a>(
    disk: &dyn Disk,
    db: &Path,
    position: &LogPosition,
    store: &'a Store,
) -> Result<Loaded<'a>, ImportError> {
    let source = ImportFile::open(disk, db)?;
    let mut tables = source.tables()?;
    let mut commit = source.take_commit(&mut tables, position)?;
    if let Some(group) = &commit.conf_state {
        members::correct(&mut tables, group, position)
            .map_err(|(id, what)| source.damaged(Table::Members.name(), id.to_string().as_bytes(), what))?;
    }
    let mut load = store.load()?;
    let bump_row = source.read_changes(&mut commit, &mut |_, _| {}, |change, _, kv| {
        load.push_change(change.rev, change.tombstone, kv)?;
        Ok(())
    })?;
    set_bump_row(&mut tables, bump_row);
    finish_load(load, &tables, commit)
}

/// Notes the revision of the row that `--bump-revision` has left in bucket `key`, if there is one.
pub(crate) fn set_bump_row(tables: &mut Tables, row: Option<Revision>) {
    let meta = tables.entry(Table::Meta).or_default();
    meta.extend(row.map(|row| (BUMP_ROW.into(), Bytes::copy_from_slice(&row.to_bolt_key()))));
}

/// Ends a load that has all changes with `tables` and `commit`.
pub(crate) fn finish_load<'a>(
    mut load: Load<'a>,
    tables: &Tables,
    commit: Commit,
) -> Result<Loaded<'a>, ImportError> {
    let mut batch = Batch::default();
    for (table, rows) in tables {
        for (key, value) in rows {
            batch.table(commit.revision, *table, key, Some(value));
        }
    }
    load.push(&batch.seal(commit))?;
    Ok(load.finish()?)
}

/// Returns the approximate size of a row in the file, including bbolt's 16-byte header.
pub(crate) fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (16 + key.len() + value.len()) as u64
}

/// A bbolt file that is open for reading.
pub(crate) struct ImportFile {
    path: PathBuf,
    bytes: u64,
    reader: bbolt::Reader,
}

impl ImportFile {
    pub(crate) fn label(&self) -> Option<u64> {
        self.reader.label().ok().flatten()
    }

    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<Self, ImportError> {
        let file = disk.open(path).map_err(|error| ImportError::Open { file: path.to_owned(), error })?;
        let bytes = file.len().map_err(|error| ImportError::Open { file: path.to_owned(), error })?;
        let reader =
            bbolt::Reader::open(file).map_err(|error| ImportError::Read { file: path.to_owned(), error })?;
        Ok(ImportFile { path: path.to_owned(), bytes, reader })
    }

    /// Size of the database, without the unused end of the file or the checksum of a backup.
    pub(crate) fn bytes(&self) -> u64 {
        self.reader.bytes().min(self.bytes)
    }

    pub(crate) fn buckets(&self) -> Result<Vec<String>, ImportError> {
        let names = self.reader.buckets().map_err(|error| self.unread(error))?;
        Ok(names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }

    fn unread(&self, error: bbolt::ReadError) -> ImportError {
        ImportError::Read { file: self.path.to_owned(), error }
    }

    fn damaged(&self, bucket: &str, key: &[u8], what: &'static str) -> ImportError {
        ImportError::Damaged {
            file: self.path.to_owned(),
            bucket: bucket.to_owned(),
            key: key.to_vec(),
            what,
        }
    }

    pub(crate) fn rows(
        &self,
        bucket: &str,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), ImportError>>, ImportError> {
        self.rows_from(bucket, b"")
    }

    /// Returns the rows of a bucket whose keys are at or above `start`.
    pub(crate) fn rows_from(
        &self,
        bucket: &str,
        start: &[u8],
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), ImportError>> + use<'_>, ImportError> {
        Ok(self
            .reader
            .bucket_from(bucket, start)
            .map_err(|error| self.unread(error))?
            .map(|row| row.map_err(|error| self.unread(error))))
    }

    /// Reads all buckets except `key` into memory.
    pub(crate) fn tables(&self) -> Result<Tables, ImportError> {
        let mut tables = Tables::new();
        let mut has_keys = false;
        for name in self.buckets()? {
            let table = Table::ALL.into_iter().find(|table| table.name() == name);
            match table {
                // Rows are copied, so that they do not keep their page in memory.
                Some(table) => {
                    let copied = self.rows(&name)?.map(|row| {
                        row.map(|(key, value)| (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
                    });
                    tables.insert(table, copied.collect::<Result<_, _>>()?);
                }
                None if name == KEY_BUCKET => has_keys = true,
                None if self.rows(&name)?.next().is_none() => {}
                None => {
                    return Err(ImportError::UnknownBucket { file: self.path.to_owned(), bucket: name });
                }
            }
        }
        if has_keys { Ok(tables) } else { Err(ImportError::NotEtcd(self.path.to_owned())) }
    }

    /// Moves the index, term, conf state and compaction rows from bbolt's `meta` into a `Commit`. The caller
    /// must set the commit's `revision`, which is not known yet.
    pub(crate) fn take_commit(
        &self,
        tables: &mut Tables,
        position: &LogPosition,
    ) -> Result<Commit, ImportError> {
        let meta = tables.entry(Table::Meta).or_default();
        let damaged = |key: &str, what| self.damaged(Table::Meta.name(), key.as_bytes(), what);
        if let Some(version) = meta.get(STORAGE_VERSION.as_bytes()) {
            self.check_version(&String::from_utf8_lossy(version))?;
        }
        // Drop `BUMP_ROW`, which older releases of Keelson copied into their bbolt files. For etcd, only the
        // row in bucket `key` counts.
        meta.remove(BUMP_ROW);
        let mut number = |key: &'static str| {
            let value = meta.remove(key.as_bytes());
            value
                .map(|value| value[..].try_into().map(u64::from_be_bytes))
                .transpose()
                .map_err(|_| damaged(key, "invalid number"))
        };
        let (index, term) = (number(CONSISTENT_INDEX)?, number(TERM)?);
        let conf_state = match meta.remove(CONF_STATE.as_bytes()) {
            Some(json) => {
                Some(conf_state::decode(&json).ok_or(damaged(CONF_STATE, "invalid raft configuration"))?)
            }
            None => None,
        };
        let revision = |value: Option<&Bytes>, key: &'static str| match value {
            Some(value) => {
                let revision = Revision::from_bolt_key(value).filter(|revision| revision.main >= 0);
                revision.map_or(Err(damaged(key, "invalid revision")), |revision| Ok(revision.main))
            }
            None => Ok(-1),
        };
        let finished = revision(meta.remove(FINISHED_COMPACT.as_bytes()).as_ref(), FINISHED_COMPACT)?;
        let scheduled = revision(meta.get(SCHEDULED_COMPACT.as_bytes()), SCHEDULED_COMPACT)?;
        let file = || self.path.to_owned();
        match (index, position.index) {
            (Some(found), Some(given)) if found > given => {
                return Err(ImportError::Ahead { file: file(), found, given });
            }
            _ => {}
        }
        Ok(Commit {
            applied_index: position.index.or(index).ok_or_else(|| ImportError::NoLogPosition(file()))?,
            term: position.term.or(term).unwrap_or_default(),
            conf_state: position.conf_state.clone().or(conf_state),
            revision: Revision::FIRST,
            compact_revision: finished.max(scheduled),
        })
    }

    fn check_version(&self, version: &str) -> Result<(), ImportError> {
        let mut parts = version.split('.').map(|part| part.parse::<u64>().ok());
        match (parts.next().flatten(), parts.next().flatten()) {
            (Some(major), Some(minor)) if (major, minor) <= NEWEST => Ok(()),
            (Some(_), Some(_)) => {
                Err(ImportError::Newer { file: self.path.to_owned(), version: version.to_owned() })
            }
            _ => Err(self.damaged(Table::Meta.name(), STORAGE_VERSION.as_bytes(), "invalid version")),
        }
    }

    /// Checks all rows of bucket `key`, and calls `visit` with each change, its key and its `KeyValue`.
    ///
    /// Sets `commit.revision` to the revision of the last change, or to the compact revision if that is
    /// later. Returns the revision of the last `--bump-revision` row. Earlier such rows need not be kept,
    /// because etcd's compaction removes them.
    pub(crate) fn read_changes(
        &self,
        commit: &mut Commit,
        report: OnProgress<'_>,
        mut visit: impl FnMut(RestoredChange, &[u8], &Bytes) -> Result<(), ImportError>,
    ) -> Result<Option<Revision>, ImportError> {
        let (mut read, mut last, mut bump_row) = (0, Revision::default(), None);
        for row in self.rows(KEY_BUCKET)? {
            let (key, kv) = row?;
            read += row_bytes(&key, &kv);
            report(read, self.bytes());
            if kv.is_empty() {
                last = self.skipped(&key, last)?;
                bump_row = Some(last);
                continue;
            }
            let (change, changed_key) = self.change(&key, &kv, last)?;
            last = change.rev;
            visit(change, changed_key, &kv)?;
        }
        commit.revision = commit.revision.max(last.main).max(commit.compact_revision);
        Ok(bump_row)
    }

    /// Checks an empty row of bucket `key`, which `--bump-revision` wrote to skip revisions. Returns the
    /// row's revision.
    fn skipped(&self, key: &Bytes, last: Revision) -> Result<Revision, ImportError> {
        Revision::from_bolt_key(key)
            .filter(|revision| *revision > last && key.len() == 17)
            .ok_or_else(|| self.damaged(KEY_BUCKET, key, "revision out of order"))
    }

    /// Checks a row of bucket `key` that holds a change. Returns the change and the user key that it affects.
    fn change<'a>(
        &self,
        key: &Bytes,
        kv: &'a Bytes,
        last: Revision,
    ) -> Result<(RestoredChange, &'a [u8]), ImportError> {
        let damaged = |what| self.damaged(KEY_BUCKET, key, what);
        let rev = Revision::from_bolt_key(key).ok_or_else(|| damaged("invalid revision"))?;
        let tombstone = match key.get(17) {
            None => false,
            Some(b't') => true,
            Some(_) => return Err(damaged("invalid revision")),
        };
        if rev <= last || rev.main <= Revision::FIRST {
            return Err(damaged("revision out of order"));
        }
        let fields = KvFields::parse(kv).map_err(|_| damaged("not a KeyValue"))?;
        if fields.key.is_empty() || (!tombstone && fields.mod_rev != rev.main) {
            return Err(damaged("the KeyValue belongs to another revision"));
        }
        let change =
            RestoredChange { rev, create_rev: fields.create_rev, version: fields.version, tombstone };
        Ok((change, fields.key))
    }
}
