//! New content for a store.

use std::path::Path;
use std::sync::Arc;

use sim_disk::SimDisk;
use store::{Options, Store};
use types::Revision;

use crate::common::{DIR, small_options};
use crate::repair::segments;

#[test]
fn load_without_compression_keeps_segments_to_their_size() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes_min: 2000, compression: false, ..small_options() };
    let (store, _) = Store::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
    let mut load = store.load().unwrap();
    for main in 2..400 {
        load.push_change(Revision::new(main, 0), false, b"\x0a\x0bsome key: 1").unwrap();
    }
    let sizes: Vec<usize> = segments(&disk).iter().map(|(_, bytes)| bytes.len()).collect();
    assert!(sizes.len() > 3 && sizes.iter().all(|size| *size < 4000), "{sizes:?}");
}
