//! Makes applied entries visible, and returns their results.

use mvcc::{Change, Mvcc, SealedBatch};
use raft_node::Input;
use state_machine::Effect;
use store::{Backlog, Store};
use types::Index;

/// The operations of the apply loop that [`complete_batch`] calls for one batch.
pub trait ApplyDriver {
    fn store(&self) -> &Store;

    fn mvcc(&self) -> &Mvcc;

    /// Passes the changes of the batch, which may be none, to the watchers, and schedules a sync of the
    /// store. `backlog` is what the store has not synced yet.
    fn announce_changes(&mut self, revision: i64, changes: Vec<Change>, backlog: Backlog);

    /// Passes the effect of an entry to the parts of the member that it concerns.
    fn carry_out(&mut self, effect: Effect);

    /// Lets the reads continue that wait for an entry up to `index`.
    fn release_reads(&mut self, index: Index);

    /// Responds to the requests that wait for the entries of the batch.
    fn return_results(&mut self);

    /// Passes an [`Input::Applied`] to raft. If `is_awaited` is set, requests wait for this input, so raft
    /// should get it at once.
    fn report_applied(&mut self, applied: Input, is_awaited: bool);
}

/// Makes a batch visible, and then notifies watchers, reads, writes and raft. `effects` are those of the
/// batch's entries, each with the index of its entry.
pub fn complete_batch(driver: &mut impl ApplyDriver, batch: SealedBatch, effects: Vec<(Index, Effect)>) {
    let index = batch.commit.applied_index;
    let revision = batch.commit.revision;
    let compacted = batch.commit.compact_revision;
    let changes = batch.changes.clone();

    // The store must have a revision before readers may request it. Watchers come last, because a new stream
    // reads the changes that it has missed from the store.
    failpoint::hit("beforeWritebackBuf");
    let backlog = driver.store().append(batch);
    failpoint::hit("afterWritebackBuf");
    driver.mvcc().publish(revision, compacted);
    driver.announce_changes(revision, changes, backlog);

    let mut conf_changes = Vec::new();
    let mut is_awaited = false;
    for (index, effect) in effects {
        if let Effect::ConfChange(change) = &effect {
            conf_changes.push((index, change.clone()));
        }
        // Lease requests and membership changes wait until raft knows of these entries.
        is_awaited |= matches!(effect, Effect::FirstOfTerm | Effect::ConfChange(_));
        driver.carry_out(effect);
    }

    // Reads are released after the effects, so that they also see the members and alarms as of the entry.
    driver.release_reads(index);

    // The results are returned before raft learns that the entries are applied. Once raft sees a new leader's
    // first entry applied, it reports all earlier proposals without a result as lost.
    driver.return_results();

    // The index and the membership changes go in one input, because raft must never count an entry as applied
    // while it still has the earlier configuration.
    driver.report_applied(Input::Applied { index, conf_changes }, is_awaited);
}
