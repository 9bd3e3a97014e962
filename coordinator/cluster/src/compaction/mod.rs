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
//! An interruption leaves the whole log, which the partition's next owner replays over the map. Each write is
//! conditional on the etcd value that names the owner, which fences a former owner. It is also conditional on a count
//! of compaction writes, which rejects a delayed write of the same owner.
//!
//! This is separate from etcd's own compaction of old revisions. Stored keys and settings call it `fold`.

mod compact;
mod map_keys;
mod thresholds;

pub(crate) use self::map_keys::MapKeys;
pub use self::{
    compact::{CompactLog, FinishedCompaction},
    thresholds::CompactionThresholds,
};
