//! The value of `fold/<partition>`, which records the progress of the partition's [log compaction](crate::compaction).
//!
//! Compaction, called `fold` in keys, copies the latest value of each record out of the log and then truncates the log.

use serde::{Deserialize, Serialize};

use super::{Seq, codec::PostcardRecord};

/// The progress of a partition's log compaction.
///
/// Every compaction write compares this value and increments its counter. Otherwise a delayed write could revert a
/// record to an old value, after the log entries with the newer value were deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompactionState {
    /// The number of compaction writes that etcd has applied.
    pub done: u64,
    /// The first position of the log. The changes of all earlier entries are in the compacted records.
    pub log_from: Seq,
}

impl PostcardRecord for CompactionState {}
