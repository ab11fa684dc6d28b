//! Finds damage in the objects of a restore without reading them all.
//!
//! Objects never change. So one is intact if the list still shows the [tag](crate::Listed::tag) with which this member
//! has written or read it. The others are read, a few at a time.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::replay::{PARALLEL_READS, Plan, in_parallel};
use crate::{Error, HistoryDirectory};

/// One inspection reads at most this many objects, and starts no read beyond this many bytes.
const READS_MAX: usize = 32;
const READ_BYTES_MAX: u64 = 8 << 20;

#[derive(Default)]
pub(crate) struct Inspection {
    /// By the full name of each object.
    known: Mutex<HashMap<String, Known>>,
}

#[derive(Clone, Copy)]
struct Known {
    tag: u64,
    /// False if the object has only been listed.
    is_intact: bool,
}

struct Needed {
    name: String,
    bytes: u64,
    tag: u64,
}

impl Inspection {
    /// Reads the objects of `plan` whose tags have changed. If it `reads_new`, those that were only listed follow.
    /// It fails while changed ones are left for the next call.
    pub fn run(&self, history: &HistoryDirectory, plan: &Plan, reads_new: bool) -> Result<(), Error> {
        let (mut reads, new) = self.suspects(history, plan);
        let (changed, mut bytes) = (reads.len(), 0);
        if reads_new {
            reads.extend(new);
        }
        reads.truncate(READS_MAX);
        reads.retain(|it| {
            let fits = bytes < READ_BYTES_MAX;
            bytes += it.bytes;
            fits
        });
        for objects in reads.chunks(PARALLEL_READS) {
            let results = in_parallel(objects, |it| history.read(&it.name).map(drop));
            for (Needed { name, tag, .. }, result) in objects.iter().zip(results) {
                match result {
                    // It may have been merged since the list. If it was lost, the next list shows that.
                    Err(Error::Missing(_)) => continue,
                    // The keys open the base and the last section, so only a new base gets past this object.
                    Err(Error::WrongKey { .. }) => {
                        return Err(Error::damaged(&history.path(name), "no key opens it"));
                    }
                    result => result?,
                }
                let (tag, is_intact) = (*tag, true);
                self.known
                    .lock()
                    .insert(history.path(name), Known { tag, is_intact });
            }
        }
        if changed > reads.len() {
            return Err(Error::Unread(changed - reads.len()));
        }
        Ok(())
    }

    /// The changed objects, and those that were only listed. Objects that the plan does not need are forgotten.
    fn suspects(&self, history: &HistoryDirectory, plan: &Plan) -> (Vec<Needed>, Vec<Needed>) {
        let mut known = self.known.lock();
        let mut before = std::mem::take(&mut *known);
        let written = history.archive.bucket.take_written().into_iter();
        before.extend(written.map(|(name, tag)| (name, Known { tag, is_intact: true })));
        let (mut changed, mut new) = (Vec::new(), Vec::new());
        for object in needed(history, plan) {
            let (path, tag) = (history.path(&object.name), object.tag);
            let state = before.remove(&path).unwrap_or(Known {
                tag,
                is_intact: false,
            });
            known.insert(path, state);
            if state.tag != tag {
                changed.push(object);
            } else if !state.is_intact {
                new.push(object);
            }
        }
        (changed, new)
    }
}

/// The parts of the plan's newest base, and the changes after it.
fn needed(history: &HistoryDirectory, plan: &Plan) -> Vec<Needed> {
    let Some(base) = plan.bases.last() else {
        return Vec::new();
    };
    let parts = base
        .parts
        .iter()
        .map(|(number, bytes)| (base.part(*number), *bytes));
    let changes = plan.catalog.following(base.name.sequence);
    let with_tag = |(name, bytes): (String, u64)| {
        let tag = *plan.catalog.tags.get(&history.path(&name))?;
        Some(Needed { name, bytes, tag })
    };
    let objects = parts.chain(changes.map(|it| (it.to_string(), it.bytes)));
    objects.filter_map(with_tag).collect()
}
