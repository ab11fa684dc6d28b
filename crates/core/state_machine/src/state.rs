//! The state that compares and ranges read: either the transaction being applied, or a published revision.

use std::sync::Arc;

use mvcc::{Head, KeyMeta, Mvcc, RangeError, RangeOptions, RangeResult, View, Wait, WriteTxn};

/// The store at one point, as a transaction reads it.
pub(crate) trait TxnState {
    /// The current main revision.
    fn revision(&self) -> i64;
    /// The compact revision; -1 if the store was never compacted.
    fn compacted(&self) -> i64;
    fn get(&self, key: &[u8]) -> Result<Option<KeyMeta>, RangeError>;
    fn range(&self, options: &RangeOptions) -> Result<RangeResult, RangeError>;
}

/// A published revision, for requests that do not go through the log.
pub(crate) struct Published {
    pub(crate) view: View,
    pub(crate) compacted: i64,
    wait: Wait,
}

impl Published {
    /// Returns the newest published revision. Later reads fail if that revision is compacted in the meantime.
    pub(crate) fn newest(mvcc: &Arc<Mvcc>, wait: Wait) -> Self {
        Published { compacted: mvcc.compacted(), view: mvcc.view(), wait }
    }
}

impl TxnState for Published {
    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyMeta>, RangeError> {
        self.view.get(key)
    }

    fn range(&self, options: &RangeOptions) -> Result<RangeResult, RangeError> {
        self.view.range(options, self.wait)
    }
}

/// The transaction that is being applied. It sees its own changes and those of all entries before it.
pub(crate) struct Applying<'a> {
    pub(crate) txn: WriteTxn<'a>,
    compacted: i64,
}

impl<'a> Applying<'a> {
    pub(crate) fn begin(head: &'a mut Head) -> Self {
        Applying { compacted: head.compacted(), txn: head.begin() }
    }
}

impl TxnState for Applying<'_> {
    fn revision(&self) -> i64 {
        self.txn.revision()
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyMeta>, RangeError> {
        Ok(self.txn.get(key))
    }

    fn range(&self, options: &RangeOptions) -> Result<RangeResult, RangeError> {
        self.txn.range(options)
    }
}
