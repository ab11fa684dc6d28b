//! The archive's part of a simulated process.

use archive::{Archive, Settings, Upkeep, Uploader};
use human_time::timeline::Timeline;
use parking_lot::Mutex;

pub(crate) struct Archiver {
    pub timeline: Mutex<Timeline>,
    pub uploader: Mutex<Uploader>,
    pub upkeep: Upkeep,
    pub marked_secs: i64,
}

impl Archiver {
    pub(crate) fn new(archive: Archive, settings: Settings) -> Self {
        Archiver {
            timeline: Mutex::default(),
            uploader: Mutex::new(Uploader::new(archive, settings)),
            upkeep: Upkeep::new(settings),
            marked_secs: 0,
        }
    }
}
