//! Checks of a history: of its objects alone, and of its content against a member's store.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use mvcc::KvFields;
use store::Snapshot;

use crate::catalog::{Base, Catalog};
use crate::format::Kind;
use crate::history_directory::note_unreadable;
use crate::repeated::Place;
use crate::replay::{Plan, Reached};
use crate::{Error, HistoryDirectory, Member, Report, Target};

impl HistoryDirectory {
    /// Reads every object as a restore would. Returns those that are missing or can't be read.
    pub fn verify(&self, report: Report<'_>) -> Result<Vec<Error>, Error> {
        let catalog = self.catalog()?;
        let summary = self.summary_of(&catalog)?;
        let (mut problems, mut done) = (summary.problems, 0);
        for span in &summary.spans {
            let ends = span
                .bases
                .iter()
                .skip(1)
                .map(|next| next.name.sequence)
                .chain([span.end.sequence]);
            for (base, last_sequence) in span.bases.iter().zip(ends) {
                let before = done;
                let mut report = |read, _| {
                    done = before + read;
                    report(done.min(catalog.bytes), catalog.bytes)
                };
                let replayed = self.replay(
                    &whole(&catalog, last_sequence),
                    base,
                    &mut |_| Ok(()),
                    &mut report,
                );
                if note_unreadable(replayed, &mut problems)?.is_none() {
                    // The replay has stopped at the first unreadable object, so the others are read one by one.
                    let parts = base.parts.keys().map(|number| self.read(&base.part(*number)));
                    let changes = catalog
                        .following(base.name.sequence)
                        .take_while(|it| it.first <= last_sequence);
                    for read in parts.chain(changes.map(|it| self.read_changes(it))) {
                        note_unreadable(read, &mut problems)?;
                    }
                }
            }
        }
        if summary.spans.is_empty() && problems.is_empty() {
            return Err(Error::NoBase);
        }
        Ok(problems)
    }

    /// Returns the keys at the end of a section. It needs no files, and some 20 bytes for each key.
    pub(crate) fn keys_at(
        &self,
        member: &Member<'_>,
        catalog: &Catalog,
        base: &Base,
        sequence: u64,
    ) -> Result<(CurrentKeys, Reached), Error> {
        let mut keys = CurrentKeys::default();
        let mut sink = |kind| {
            if let Kind::Change(change) = kind {
                keys.add(change.tombstone, &change.kv)?;
            }
            member.step()
        };
        let reached = self.replay(&whole(catalog, sequence), base, &mut sink, &mut |_, _| Ok(()))?;
        Ok((keys, reached))
    }

    /// Compares the state at the end of a section with a snapshot.
    pub(crate) fn compare(
        &self,
        member: &Member<'_>,
        catalog: &Catalog,
        base: &Base,
        (snapshot, sequence): (&Snapshot, u64),
    ) -> Result<(), Error> {
        let (keys, reached) = self.keys_at(member, catalog, base, sequence)?;
        let archived = keys.into_digest();
        let revision = snapshot.commit().revision;
        let (own, _) = CurrentKeys::of(member, snapshot, revision)?;
        let what = if (reached.mark.revision, archived) != (revision, own.into_digest()) {
            "the keys"
        } else if reached.tables != state_transfer::digest_tables(snapshot.tables()) {
            "the leases, alarms, users or roles"
        } else {
            return Ok(());
        };
        Err(Error::Differs { revision, what })
    }

    /// Compares the keys at the end of this history with those that the store had at that revision, as far as
    /// its compactions have left them. Returns `None` if they differ, and otherwise the revision of the last
    /// change that was compared, or 0.
    pub(crate) fn last_shared(
        &self,
        member: &Member<'_>,
        catalog: &Catalog,
        base: &Base,
        revision: i64,
    ) -> Result<Option<i64>, Error> {
        let (CurrentKeys(archived), _) = self.keys_at(member, catalog, base, catalog.last_sequence())?;
        let snapshot = member.snapshot()?;
        let (CurrentKeys(own), last) = CurrentKeys::of(member, &snapshot, revision)?;
        let agrees = own.iter().all(|(key, hash)| archived.get(key) == Some(hash))
            && (own.len() == archived.len() || snapshot.commit().compact_revision > revision);
        Ok(agrees.then_some(last))
    }
}

/// The plan for all events up to the end of a section.
fn whole(catalog: &Catalog, last_sequence: u64) -> Plan {
    Plan {
        catalog: catalog.clone(),
        bases: Vec::new(),
        last_sequence,
        target: Target::Latest,
        first_mark: Place::default(),
    }
}

/// A hash of the last `KeyValue` of each key, by a hash of the key.
#[derive(Default)]
pub(crate) struct CurrentKeys(HashMap<u64, u64>);

impl CurrentKeys {
    /// The keys of a store at a revision, and the revision of their last change.
    fn of(member: &Member<'_>, snapshot: &Snapshot, revision: i64) -> Result<(Self, i64), Error> {
        let mut keys = Self::default();
        let mut last = 0;
        for change in snapshot.changes() {
            let change = change?;
            if change.rev.main > revision {
                break;
            }
            keys.add(change.tombstone, &change.kv)?;
            last = change.rev.main;
            member.step()?;
        }
        Ok((keys, last))
    }

    fn add(&mut self, tombstone: bool, kv: &[u8]) -> Result<(), Error> {
        let mut hasher = DefaultHasher::new();
        KvFields::parse(kv)?.key.hash(&mut hasher);
        let key = hasher.finish();
        crc32c::crc32c(kv).hash(&mut hasher);
        if tombstone {
            self.0.remove(&key);
        } else {
            self.0.insert(key, hasher.finish());
        }
        Ok(())
    }

    fn into_digest(self) -> u64 {
        self.0.into_values().fold(0, u64::wrapping_add)
    }
}
