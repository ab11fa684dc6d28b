//! Tells which revisions a compaction has left in the store, without reading a file or the key index.

use std::ops::RangeInclusive;

use types::Revision;

use crate::Store;
use crate::segment::Segment;

impl Store {
    /// Whether one of the main `revisions` has a change that is not [dead](Self::mark_dead). A revision that
    /// is not synced yet counts as live.
    pub fn has_live_change(&self, revisions: RangeInclusive<i64>) -> bool {
        let (first, last) = revisions.into_inner();
        let state = self.state.read();
        if last > state.synced.revision {
            return true;
        }

        let is_live_in = |segment: &Segment| {
            let [start, end] = [first, last + 1].map(|main| segment.revisions.seek(Revision::new(main, 0)));
            !segment.liveness.lock().dead.contains_all(start..end)
        };
        let earlier = state.sealed.partition_point(|segment| segment.first <= first).saturating_sub(1);
        let segments = state.sealed[earlier..].iter().map(|segment| &**segment).chain([&state.open]);
        segments.take_while(|segment| segment.first <= last).any(is_live_in)
    }
}
