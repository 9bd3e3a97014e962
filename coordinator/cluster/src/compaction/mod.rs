//! Log compaction: keeps a partition's log short.
//!
//! The log holds changes to *records*: the keys and values of the coordinator's state, such as its transactions.
//! Compaction moves those changes to the *map*, a range of etcd keys with only the latest value of each record.
//!
//! 1. The log reaches a size limit (`thresholds.rs`).
//! 2. The latest value of each changed record is written to the map (`compact.rs`). A record that was created and
//!    deleted since the last compaction needs no write (`map_keys.rs`).
//! 3. The log is truncated, except for its newest batch of changes (`compact.rs`).
//!
//! If the partition's owner crashes before step 3, the log is still whole, and the next owner replays it over the map.
//!
//! This is separate from etcd's own compaction of old revisions. Keys and settings call log compaction `fold`. The
//! operation does no I/O: `command` returns the next etcd transaction, and `handle_response` takes the response.

mod compact;
mod map_keys;
mod thresholds;

pub(crate) use self::map_keys::MapKeys;
pub use self::{
    compact::{CompactLog, FinishedCompaction},
    thresholds::CompactionThresholds,
};
