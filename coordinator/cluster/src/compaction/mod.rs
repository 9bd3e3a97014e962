//! Log compaction: keeps a partition's log short by moving its changes to the *map*, which has one value per record.
//!
//! This is separate from etcd's own compaction of old revisions. Stored keys and settings call it `fold`.
//!
//! 1. The log reaches a size limit (`thresholds.rs`).
//! 2. The latest value of each changed record is written to the map (`compact.rs`). A record that was created and
//!    deleted since the last compaction needs no write (`map_keys.rs`).
//! 3. The log is truncated, except for its newest batch (`compact.rs`).
//!
//! Each write compares the claim and the compaction count. An interruption leaves the whole log, which the next owner
//! replays over the map.
//!
//! A *record* is one key and value of the coordinator's state, such as a transaction. A partition's *claim* is the etcd
//! value that names its owner. It changes with every change of owner. Comparing it fences a former owner. Comparing the
//! count of compaction writes rejects a delayed write of the same owner.

mod compact;
mod map_keys;
mod thresholds;

pub(crate) use self::map_keys::MapKeys;
pub use self::{
    compact::{CompactLog, FinishedCompaction},
    thresholds::CompactionThresholds,
};
