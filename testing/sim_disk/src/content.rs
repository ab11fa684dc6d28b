//! The content of a simulated file: what a process sees, what is durable, and the changes between the two.

use disk::SECTOR;

use crate::Keep;

#[derive(Default)]
pub(super) struct Content {
    pub live: Vec<u8>,
    pub durable: Vec<u8>,
    pub pending: Vec<Change>,
    pub locked_by: Option<u64>,
    pub open_handles: usize,
}

/// A change of a file that is not durable yet.
pub(super) enum Change {
    /// Whole sectors, as they were after operation `op`. The last one may end with the file.
    Sectors {
        op: u64,
        offset: usize,
        bytes: Vec<u8>,
    },
    Len(usize),
}

impl Change {
    /// The operation of a write.
    pub(crate) fn op(&self) -> Option<u64> {
        match self {
            Change::Sectors { op, .. } => Some(*op),
            Change::Len(_) => None,
        }
    }
}

impl Content {
    pub(crate) fn write(&mut self, op: u64, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.live.len() < end {
            self.live.resize(end, 0);
        }
        self.live[offset..end].copy_from_slice(bytes);
        let from = offset / SECTOR * SECTOR;
        let to = end.next_multiple_of(SECTOR).min(self.live.len());
        self.pending.push(Change::Sectors { op, offset: from, bytes: self.live[from..to].to_vec() });
    }

    pub(crate) fn set_len(&mut self, len: usize) {
        self.live.resize(len, 0);
        self.pending.push(Change::Len(len));
    }

    pub(crate) fn sync(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            apply_change(&mut self.durable, &change, |_| true);
        }
    }

    /// Writes some of the pending sectors, and forgets that the others are pending.
    pub(crate) fn fail_sync(&mut self, written: &mut Survival) {
        let cached = std::mem::take(&mut self.pending);
        let last_write = cached.iter().filter_map(Change::op).max();
        for change in &cached {
            // A truncation must not undo the sectors that were written after it.
            let is_length = matches!(change, Change::Len(_));
            let sectors = written.sectors_of(change, last_write);
            apply_change(&mut self.durable, change, |sector| is_length || sector < sectors && written.next());
        }
        self.pending.push(Change::Len(self.live.len()));
    }

    /// Reads the sectors from the disk again that neither are pending nor stay in the cache.
    pub(crate) fn evict(&mut self, cached: &mut Survival) {
        let mut stored = self.after_crash(None, &mut Survival::new(Keep::All));
        stored.resize(self.live.len(), 0);
        for (live, stored) in self.live.chunks_mut(SECTOR).zip(stored.chunks(SECTOR)) {
            if live != stored && !cached.next() {
                live.copy_from_slice(stored);
            }
        }
    }

    /// Makes the current content of a range of sectors durable. Older changes of these sectors are dropped.
    /// All other changes stay pending, except for the file's length, without which the sectors could not be
    /// read.
    pub(crate) fn sync_sectors(&mut self, from: usize, to: usize) {
        for change in std::mem::take(&mut self.pending) {
            match change {
                Change::Len(_) => apply_change(&mut self.durable, &change, |_| true),
                Change::Sectors { op, offset, bytes } => {
                    let end = offset + bytes.len();
                    let part = |from: usize, to: usize| Change::Sectors {
                        op,
                        offset: from,
                        bytes: bytes[from - offset..to - offset].to_vec(),
                    };
                    if offset < from {
                        self.pending.push(part(offset, end.min(from)));
                    }
                    if end > to {
                        self.pending.push(part(offset.max(to), end));
                    }
                }
            }
        }
        if self.durable.len() < to {
            self.durable.resize(to, 0);
        }
        self.durable[from..to].copy_from_slice(&self.live[from..to]);
    }

    pub(crate) fn after_crash(&self, last_write: Option<u64>, survival: &mut Survival) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        for change in &self.pending {
            let sectors = survival.sectors_of(change, last_write);
            apply_change(&mut bytes, change, |sector| sector < sectors && survival.next());
        }
        bytes
    }
}

/// Applies those sectors of `change` to `bytes` that `keep` selects. A length counts as one sector.
fn apply_change(bytes: &mut Vec<u8>, change: &Change, mut keep: impl FnMut(usize) -> bool) {
    match change {
        Change::Len(len) if keep(0) => bytes.resize(*len, 0),
        Change::Len(_) => {}
        Change::Sectors { offset, bytes: written, .. } => {
            for (i, sector) in written.chunks(SECTOR).enumerate().filter(|(i, _)| keep(*i)) {
                let from = offset + i * SECTOR;
                let to = from + sector.len();
                if bytes.len() < to {
                    bytes.resize(to, 0);
                }
                bytes[from..to].copy_from_slice(sector);
            }
        }
    }
}

/// Decides which changes survive. The random numbers for [`Keep::Subset`] come from a splitmix64 generator.
pub(super) struct Survival {
    keep: Keep,
    state: u64,
}

impl Survival {
    pub(crate) fn new(keep: Keep) -> Self {
        Survival { keep, state: if let Keep::Subset(seed) = keep { seed } else { 0 } }
    }

    /// The number of sectors at the beginning of a change that may survive.
    fn sectors_of(&self, change: &Change, last_write: Option<u64>) -> usize {
        match change {
            Change::Sectors { op, bytes, .. } if self.keep == Keep::TornLast && Some(*op) == last_write => {
                bytes.len().div_ceil(SECTOR) / 2
            }
            _ => usize::MAX,
        }
    }

    pub(crate) fn next(&mut self) -> bool {
        let Keep::Subset(seed) = self.keep else {
            return self.keep != Keep::None;
        };
        // Depending on the seed, 7 in 8 changes survive, half of them, or 1 in 8.
        types::random::next(&mut self.state) % 8 < [7, 4, 1][(seed % 3) as usize]
    }
}
