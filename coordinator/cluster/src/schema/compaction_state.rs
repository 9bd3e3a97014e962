//! How far a partition was folded.

use serde::{Deserialize, Serialize};

use super::{Seq, codec::PostcardRecord};

/// Every write of a fold compares it and counts it up: a late one of an earlier step cannot set a record back whose log
/// is gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompactionState {
    /// Writes of folds that were carried out.
    pub done: u64,
    /// Where the log begins: what came before is in the map.
    pub log_from: Seq,
}

impl PostcardRecord for CompactionState {}
