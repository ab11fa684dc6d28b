//! The history in revision order, for watchers that are catching up, and the state of a key before a change.

use bytes::Bytes;
use types::Revision;

use crate::range::Reader;
use crate::{Change, KvRef, Mvcc, RangeError, ReadError, Wait};

#[derive(Clone, Debug, Default)]
pub struct History {
    /// Changes in revision order.
    pub changes: Vec<Change>,
    /// The revision at which to continue; `None` if the requested end is reached.
    pub next: Option<Revision>,
}

impl Mvcc {
    /// Returns all changes of the main revisions `from..=upto`, and the last main revision covered. Never
    /// splits a transaction. Stops early at about `max_bytes`, or before a damaged revision. Fails if `from`
    /// itself is damaged.
    pub fn whole_revisions(
        &self,
        from: i64,
        mut upto: i64,
        max_bytes: usize,
    ) -> Result<(Vec<Change>, i64), RangeError> {
        let (mut changes, mut next) = (vec![], Revision::new(from, 0));
        let reached = loop {
            let part = match self.history(next, upto, max_bytes) {
                Err(RangeError::Read(ReadError::Damaged(_))) if upto > from => {
                    // Halve the range until it ends before the damage.
                    upto = from.midpoint(upto);
                    continue;
                }
                part => part?,
            };

            changes.extend(part.changes);
            match part.next {
                None => break upto,
                Some(rest) if rest.main > from => break rest.main - 1,
                // Revision `from` alone exceeds `max_bytes`. Keep reading until it is complete.
                Some(rest) => next = rest,
            }
        };

        changes.retain(|change| change.rev.main <= reached);
        Ok((changes, reached))
    }

    /// Returns about `max_bytes` of the changes from `from` up to and including main revision `upto_main` (or
    /// the current revision, if that is lower). The result may end within a transaction.
    ///
    /// Returns [`RangeError::Compacted`] if `from` is below the compact revision. Of the compact revision
    /// itself, only the changes that the compaction kept are returned. May wait for the disk.
    pub fn history(&self, from: Revision, upto_main: i64, max_bytes: usize) -> Result<History, RangeError> {
        let upto_main = upto_main.min(self.current());
        let mut changes = vec![];
        let read = self.values.scan(from, upto_main, max_bytes, &mut changes);

        // Check after the scan and before its error, because a compaction may have removed changes meanwhile.
        let compacted = self.settled_compacted();
        if from.main < compacted {
            return Err(RangeError::Compacted);
        }
        let next = read?;

        if from.main == compacted {
            let index = self.index.read();
            let mut damaged = None;
            changes.retain(|change| {
                change.rev.main > compacted
                    || match KvRef::parse(&change.kv) {
                        Ok(kv) => index.retains(kv.key(), change.rev, compacted),
                        Err(err) => {
                            damaged = Some(ReadError::Damaged(err.to_string()));
                            false
                        }
                    }
            });
            if let Some(err) = damaged {
                return Err(err.into());
            }
        }
        Ok(History { changes, next })
    }

    /// `KeyValue` bytes of `key` before main revision `main`; `None` if the key did not exist, or if that
    /// state is compacted.
    pub fn previous(&self, key: &[u8], main: i64, wait: Wait) -> Result<Option<Bytes>, ReadError> {
        let reader = Reader { mvcc: self, pending: None, at: main - 1 };
        match reader.value(key, wait) {
            Ok(kv) => Ok(kv),
            Err(RangeError::Compacted | RangeError::FutureRev | RangeError::TooLarge(_)) => Ok(None),
            Err(RangeError::Read(err)) => Err(err),
        }
    }
}
