//! A partition's write-ahead log in etcd.
//!
//! The log holds changes to *records*, the keys and values of the coordinator's state. The changes are grouped into
//! *batches*, which take effect atomically. Only the partition's owner writes to the log. A node becomes the owner by
//! writing a unique value to etcd, its *claim*.
//!
//! 1. Load. The new owner reads the compacted records and the log at one etcd revision (`load.rs`). That read returns
//!    everything that was acknowledged.
//! 2. Replay. It validates the entries and applies each complete batch (`replay.rs`).
//! 3. Append. Each write requires an unchanged claim, a free position and the previous entry (`append.rs`). After a
//!    timeout, the same bytes can therefore be sent to another etcd member, and are applied only once.
//! 4. Compact. [`Log`] tracks the next position and the batches that await [`compaction`](crate::compaction)
//!    (`state.rs`).

mod append;
mod load;
mod replay;
mod state;

pub use self::{
    append::{AppendBatch, Appended},
    load::{LoadPartition, Loaded},
    state::Log,
};
// The name that earlier releases exported here. `deprecated.rs` has the other former names.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::compaction::CompactionThresholds as FoldLimits;
