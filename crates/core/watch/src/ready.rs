//! Chooses the history to read next.
//!
//! Reads work like an elevator: they sweep from the oldest requested revision to the newest, and serve every
//! watcher on the way. A watcher that the sweep has passed waits for the next sweep, so none starves.
//!
//! Every second read instead serves the watcher closest to the current revision, so that a watcher only a few
//! revisions behind need not wait for a sweep through all history.

use std::collections::BTreeSet;

use crate::StreamId;

/// The lowest and the highest next revision of a stream's watchers that are catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub lowest: i64,
    pub highest: i64,
}

/// The streams that have watchers catching up, and room for their events.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    by_lowest: BTreeSet<(i64, StreamId)>,
    by_highest: BTreeSet<(i64, StreamId)>,
    /// The revision that the sweep has reached.
    sweep: i64,
    /// Whether the next read is for the watcher closest to the current revision, rather than for the sweep.
    is_closest_turn: bool,
}

impl Ready {
    /// The revision at which the next history read should start. `None` if no stream is ready.
    pub(crate) fn next(&self) -> Option<i64> {
        if self.is_closest_turn {
            return self.by_highest.last().map(|&(highest, _)| highest);
        }
        let ahead = self.by_lowest.range((self.sweep, StreamId::MIN)..).next();
        ahead.or(self.by_lowest.first()).map(|&(lowest, _)| lowest)
    }

    /// Records a read that covered the revisions below `end`. Watchers in that range that the read could not
    /// serve wait for the next sweep.
    pub(crate) fn record_read(&mut self, end: i64) {
        if !self.is_closest_turn {
            self.sweep = end;
        }
        self.is_closest_turn = !self.is_closest_turn;
    }

    /// Moves stream `id` from its old sort position `ranked` to `extent`, and updates `ranked`. An `extent`
    /// of `None` removes the stream.
    pub(crate) fn rank(&mut self, ranked: &mut Option<Extent>, extent: Option<Extent>, id: StreamId) {
        if *ranked == extent {
            return;
        }
        if let Some(old) = std::mem::replace(ranked, extent) {
            self.by_lowest.remove(&(old.lowest, id));
            self.by_highest.remove(&(old.highest, id));
        }
        if let Some(new) = extent {
            self.by_lowest.insert((new.lowest, id));
            self.by_highest.insert((new.highest, id));
        }
    }

    /// A stream with a watcher whose next revision is below `revision`.
    pub(crate) fn below(&self, revision: i64) -> Option<StreamId> {
        self.by_lowest.first().filter(|&&(lowest, _)| lowest < revision).map(|&(_, id)| id)
    }

    /// The streams with a watcher whose next revision is at most `revision`.
    pub(crate) fn upto(&self, revision: i64) -> Vec<StreamId> {
        self.by_lowest.range(..=(revision, StreamId::MAX)).map(|&(_, id)| id).collect()
    }

    /// Whether stream `id` is registered with `extent`.
    pub(crate) fn has(&self, id: StreamId, extent: Extent) -> bool {
        self.by_lowest.contains(&(extent.lowest, id)) && self.by_highest.contains(&(extent.highest, id))
    }

    /// The number of ready streams; `None` if `by_lowest` and `by_highest` differ in length.
    pub(crate) fn len(&self) -> Option<usize> {
        (self.by_lowest.len() == self.by_highest.len()).then_some(self.by_lowest.len())
    }
}
