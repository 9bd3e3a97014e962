//! A node that lives.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::codec::PostcardRecord;
use crate::partition::Partition;

/// What a node says of itself, as long as its lease lives.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// Where the others reach it, without a slash at the end.
    pub url: String,
    /// The version of its program.
    pub version: String,
    /// Whether it gives up what it has, and takes nothing more.
    pub is_leaving: bool,
    /// What it does not take for now: it has just failed there.
    pub refuses: BTreeSet<Partition>,
}

impl PostcardRecord for Member {}
