//! Tests of the public interface, with a store in memory.

mod compaction;
mod correction;
mod hooked;
mod range;
mod store;
mod transaction;
