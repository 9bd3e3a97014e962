//! A partition's write-ahead log in etcd.
//!
//! The log holds changes to *records*, the keys and values of the coordinator's state. The changes are grouped into
//! *batches*, which take effect atomically. Only the coordinator that owns the partition writes to the log. Operations
//! do no I/O: `command` returns the next etcd transaction to send, and `handle_response` takes the response.
//!
//! 1. Load. A new owner reads the compacted records and the log at one etcd revision (`load.rs`).
//! 2. Replay. It validates the log entries, and applies each complete batch to those records (`replay.rs`).
//! 3. Append. It writes each new entry on condition that it is still the owner, and that the entry's position directly
//!    follows the end of the log (`append.rs`). A duplicate fails the second condition, so a write that has timed out
//!    can safely be sent again.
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
