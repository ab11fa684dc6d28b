//! Tracks the progress of state transfers to lagging and new members. The sender reports the progress,
//! because a new member serves no clients until the transfer is complete.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use state_transfer::Amount;
use types::MemberId;

/// The data that a member receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The changes that it lacks.
    Changes,
    /// The whole state.
    Database,
}

/// The transfers that are running, with the member that receives each.
#[derive(Clone, Default)]
pub(crate) struct OutgoingTransfers(Arc<Mutex<BTreeMap<MemberId, (Content, Amount)>>>);

/// A running transfer, which is listed in `OutgoingTransfers` until this value is dropped.
pub(crate) struct OutgoingTransfer {
    transfers: OutgoingTransfers,
    to: MemberId,
    content: Content,
}

impl OutgoingTransfers {
    pub(crate) fn begin(&self, to: MemberId, content: Content) -> OutgoingTransfer {
        OutgoingTransfer { transfers: self.clone(), to, content }
    }

    /// One line of text for each transfer.
    pub(crate) fn describe(&self) -> Vec<String> {
        let transfers = self.0.lock();
        let lines = transfers.iter().map(|(to, (content, amount))| {
            let content = match content {
                Content::Changes => "missing changes",
                Content::Database => "a database",
            };
            format!("member {to} is receiving {content}: {amount}")
        });
        lines.collect()
    }
}

impl OutgoingTransfer {
    pub(crate) fn report(&self, done: u64, total: u64) {
        let progress = (self.content, Amount { done, total });
        self.transfers.0.lock().insert(self.to, progress);
    }
}

impl Drop for OutgoingTransfer {
    fn drop(&mut self) {
        self.transfers.0.lock().remove(&self.to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outgoing_transfers_are_described_while_they_run() {
        let transfers = OutgoingTransfers::default();
        let changes = transfers.begin(MemberId(0xa), Content::Changes);
        let database = transfers.begin(MemberId(0xb), Content::Database);
        assert!(transfers.describe().is_empty(), "the sizes are not known yet");
        changes.report(10_000_000, 31_000_000);
        database.report(0, 1);
        let [first, second] = &transfers.describe()[..] else {
            panic!("{:?}", transfers.describe());
        };
        assert_eq!(first, "member a is receiving missing changes: 32 % (10 of 31 MB)");
        assert_eq!(second, "member b is receiving a database: 0 % (0 of 1 MB)");
        drop(changes);
        assert_eq!(transfers.describe().len(), 1);
        drop(database);
        assert!(transfers.describe().is_empty());
    }
}
