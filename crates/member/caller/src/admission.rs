//! Admission control: which requests run now, and which wait for memory, a thread or their turn.
//!
//! * [`fair_pool`] divides a limited resource among callers. The next three modules use it.
//! * [`response_memory`] limits the memory of responses that are not sent yet.
//! * [`large_reads`] moves long reads off the connections' threads.
//! * `write_limit` limits the writes in progress.
//! * [`write_coalescing`] lets a connection's thread pause under load, so that writes arrive in batches.

pub mod fair_pool;
pub mod large_reads;
pub mod response_memory;
pub mod write_coalescing;
pub(crate) mod write_limit;
