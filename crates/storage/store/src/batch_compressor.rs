//! Compresses the batches of a load on another thread, while the loading thread reads the next batch.
//!
//! The thread only computes. All files are still read and written by the loading thread, in a fixed order, so
//! a simulation stays repeatable.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use bytes::BytesMut;
use mvcc::SealedBatch;

use crate::compression::StoredRecord;
use crate::lz4::Compressor;

/// The most batches that are being compressed or wait for that. With two, the thread can begin the second
/// while the first is written.
const BATCHES_MAX: usize = 2;

const RUNNING: &str = "the thread runs until its channels are dropped";

pub(crate) struct CompressedBatch {
    pub batch: SealedBatch,
    /// The compressed records of the batch's changes.
    pub records: BytesMut,
}

/// A thread that compresses batches with one dictionary. It ends when this value is dropped.
pub(crate) struct BatchCompressor {
    input: SyncSender<SealedBatch>,
    output: Receiver<CompressedBatch>,
    unfinished: usize,
    queued_bytes: u64,
}

impl BatchCompressor {
    pub(crate) fn start(dictionary: &[u8]) -> io::Result<Self> {
        let (input, batches) = sync_channel(BATCHES_MAX);
        let (results, output) = sync_channel(BATCHES_MAX);
        let mut compressor = Compressor::new(dictionary);
        thread::Builder::new().name("store-compress".into()).spawn(move || {
            for batch in batches {
                if results.send(compress(batch, &mut compressor)).is_err() {
                    return;
                }
            }
        })?;
        Ok(BatchCompressor { input, output, unfinished: 0, queued_bytes: 0 })
    }

    /// The uncompressed size of the batches that have not been returned yet. Compression never enlarges them.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    /// Queues a batch. If the queue is then full, waits for the oldest batch and returns it.
    pub(crate) fn push(&mut self, batch: SealedBatch) -> Option<CompressedBatch> {
        self.queued_bytes += batch.bytes.len() as u64;
        self.input.send(batch).expect(RUNNING);
        self.unfinished += 1;
        if self.unfinished == BATCHES_MAX { self.pop() } else { None }
    }

    /// Waits for the oldest batch and returns it, or returns `None` if the queue is empty.
    pub(crate) fn pop(&mut self) -> Option<CompressedBatch> {
        self.unfinished = self.unfinished.checked_sub(1)?;
        let done = self.output.recv().expect(RUNNING);
        self.queued_bytes -= done.batch.bytes.len() as u64;
        Some(done)
    }
}

fn compress(batch: SealedBatch, compressor: &mut Compressor) -> CompressedBatch {
    let mut records = BytesMut::with_capacity(batch.bytes.len());
    for change in &batch.changes {
        let record = StoredRecord { kv: change.kv.clone(), plain: None };
        record.encode(&mut records, change.rev, change.tombstone, Some(compressor));
    }
    CompressedBatch { batch, records }
}
