//! Tests of the public interface, with a store in memory.

mod compaction;
mod correction;
mod hooked;
mod memory_values;
mod range;
mod sizes;
mod store;
mod transaction;

use mvcc::{Change, ReadError, SealedBatch, Values, Wait};
