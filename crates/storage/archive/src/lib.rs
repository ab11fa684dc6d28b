//! Keeps every revision of a cluster in object storage, together with its leases, users and roles.
//!
//! ```text
//!   store ── Uploader ──► changes/0/7, 8, 9 … ── Upkeep ──► changes/1/…   merged, later removed
//!     └───── Upkeep ────► bases/…               restore, send_changes ◄── base + changes
//! ```
//!
//! A [`HistoryDirectory`] is a sequence of numbered *sections*, which hold key changes, table rows and marks
//! of time. Each section begins at the position where the previous one ends. A *base* is the whole state at
//! the end of a section. All members compute the same changes, so any of them can write the next section.
//! `docs/internals/histories.md` explains the design, and `docs/formats/archive.md` describes the objects.
//!
//! Invariants:
//! * an object never changes, and is created only if its name is free. That is the only lock between members;
//! * a member appends to a history only if the member's store agrees with the history's last section;
//! * an object is removed only after the objects that replace it were read back;
//! * a member adds sections and bases only to its own history, and removes another history only a retention
//!   period after an operator has chosen the member's history, or an ancestor of that, over it;
//! * a member that cannot decrypt its encrypted history writes nothing;
//! * the names of objects alone decide which history a restore reads.
//!
//! All calls block. The crate reads the clock only through [`ArchivingMember`], and reaches object storage
//! only through [`Bucket`].

mod bucket;
mod catalog;
mod check;
mod choice;
mod confirmation;
mod descent;
mod envelope;
mod error;
mod findings;
mod fit;
mod format;
mod history_directory;
mod history_name;
mod key_check;
mod known_objects;
mod loss;
mod member;
mod repeated;
mod replay;
mod restore;
mod scratch_store;
mod section;
mod status;
mod upkeep;
mod uploader;

use std::path::PathBuf;
use std::sync::Arc;

pub use bucket::{Bucket, Listed};
pub use confirmation::KeptHistory;
pub use descent::{Fork, HistoryOutline, RestoredHistory, Selection};
pub use envelope::{Keys, generate_key, is_secret_key};
pub use error::{Error, Loss};
pub use format::{LastChange, RepeatedTimes, SectionEnd};
pub use history_directory::{HistoryDirectory, HistorySummary, Span};
pub use history_name::HistoryName;
pub use member::{ArchivingMember, Now, Recorded, Settings};
pub use replay::{OnReplayProgress, Target};
pub use restore::{Restore, RestoredArchive};
pub use status::ArchiveStatus;
pub use upkeep::{Repair, Upkeep};
pub use uploader::{Archived, Uploader};

/// The name prefix of the temporary objects with which a bucket is tested.
const PROBE: &str = "probe-";

/// A bucket or a prefix in it, with the histories of a cluster and of its restored copies.
#[derive(Clone)]
pub struct Archive {
    bucket: Arc<dyn Bucket>,
    key_file: Option<PathBuf>,
    /// If a history has more objects under `changes/` than this, routine work lists only those after the
    /// newest base (full copy).
    pub listed_max: usize,
    /// A restore drops overwritten and deleted values from its temporary store only above this size.
    pub obsolete_bytes_min: u64,
}

impl Archive {
    /// The key file is read again for each object, so it can be replaced at any time.
    pub fn new(bucket: Arc<dyn Bucket>, key_file: Option<PathBuf>) -> Self {
        Archive { bucket, key_file, listed_max: 5000, obsolete_bytes_min: 16 << 20 }
    }

    /// Returns all histories, the oldest first. It skips the empty directory that a removed history may
    /// leave.
    pub fn histories(&self) -> Result<Vec<HistoryDirectory>, Error> {
        Ok(self.descent()?.histories().map(|(it, _)| it.clone()).collect())
    }

    /// Returns the names of all history directories, the oldest first.
    fn names(&self) -> Result<Vec<HistoryName>, Error> {
        let mut names: Vec<_> =
            self.bucket.top_level()?.iter().filter_map(|it| HistoryName::parse(it)).collect();
        names.sort();
        Ok(names)
    }

    /// Checks that the bucket can list, write and read objects, and refuses to overwrite them. `id` names the
    /// test object and must be unique to the caller. A failed removal is only logged, because an archive
    /// works without removals.
    pub fn probe(&self, id: u64) -> Result<(), Error> {
        let (name, content) = (format!("{PROBE}{id:x}"), self.keys()?.seal(&[])?);
        if self.names()?.is_empty()
            && let Some(name) = self.other_file()?
        {
            return Err(Error::OtherFiles(name));
        }
        self.bucket.create(&name, content.clone())?;
        let overwrites = self.bucket.create(&name, content)?;
        let read = self.bucket.get(&name);
        let removed = self.bucket.remove(std::slice::from_ref(&name));
        match (overwrites, read?, removed) {
            (true, ..) => Err(Error::Overwrites),
            (_, None, _) => Err(Error::Missing(name)),
            (.., Err(error)) if error != Error::Interrupted => {
                upkeep::warn_cannot_remove(&error);
                Ok(())
            }
            (.., removed) => removed,
        }
    }

    fn other_file(&self) -> Result<Option<String>, Error> {
        // File systems and volumes create entries of their own, such as `lost+found`, which do not count.
        let is_other = |name: &String| {
            !(name.starts_with(PROBE)
                || name.starts_with('.')
                || name == "lost+found"
                || HistoryName::parse(name).is_some())
        };
        Ok(self.bucket.top_level()?.into_iter().find(is_other))
    }

    fn keys(&self) -> Result<Keys, Error> {
        self.key_file.as_deref().map_or(Ok(Keys::default()), Keys::read)
    }
}
