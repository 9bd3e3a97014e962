//! A partition's write-ahead log in etcd.
//!
//! 1. Load. After its claim, the owner reads the compacted records and the log at one revision (`load.rs`). That read
//!    returns everything that was acknowledged.
//! 2. Replay. It validates the entries and applies each complete batch (`replay.rs`).
//! 3. Append. Each write requires an unchanged claim, a free position and the previous entry (`append.rs`). After a
//!    timeout, the same bytes go to another etcd member and are applied once.
//! 4. Compact. [`Log`] tracks the next position and the batches that await [`compaction`](crate::compaction)
//!    (`state.rs`).
//!
//! A partition's *claim* is the etcd value that names its owner. It changes with every change of owner. A *record* is
//! one key and value of the coordinator's state, and a *batch* is a set of record changes that take effect atomically.

mod append;
mod load;
mod replay;
mod state;

pub use self::{
    append::{AppendBatch, Appended},
    load::{LoadPartition, Loaded},
    state::Log,
};
// A released path. `deprecated.rs` has the others.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::compaction::CompactionThresholds as FoldLimits;
