//! Admission control: which requests run now, and which wait for memory, a thread or their turn.
//!
//! * [`fair_pool`] divides a limited resource among callers, in the order that `fair_queue` computes.
//! * [`response_memory`] limits the memory of responses that are not sent yet.
//! * [`large_reads`] moves long reads off the connections' threads.
//! * `write_limit` limits the writes in progress, and `write_bytes` their bytes.
//! * [`write_coalescing`] lets a connection's thread pause under load, so that writes arrive in batches.

pub mod fair_pool;
mod fair_queue;
pub mod large_reads;
pub mod response_memory;
mod write_bytes;
pub mod write_coalescing;
mod write_limit;

use large_reads::LargeReads;
use replica::Replica;
use response_memory::ResponseMemory;
use write_limit::WriteLimit;

/// The resources that the requests of all clients share.
pub struct Admission {
    pub response_memory: ResponseMemory,
    pub large_reads: LargeReads,
    pub writes: WriteLimit,
}

impl Admission {
    /// A write waits for its turn for at most the request timeout.
    pub fn new(large_reads: LargeReads, replica: &Replica) -> Self {
        Admission {
            response_memory: ResponseMemory::new(replica.config.memory_limit.responses_bytes()),
            large_reads,
            writes: WriteLimit::new(
                replica.request_timeout(),
                replica.status.smallest_write_elsewhere.clone(),
            ),
        }
    }
}
