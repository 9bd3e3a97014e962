//! The position that each commit stores. New fields need a default; an incompatible change needs a new version.

use std::fmt;

use bytes::Bytes;
use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};

use super::{lsn::Lsn, mark::Mark};

/// A position between two source transactions. It also identifies the server, the slot and the published tables.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CdcPosition {
    pub(super) version: Version<1>,
    pub(super) system: u64,
    pub(super) timeline: u32,
    pub(super) database: u32,
    pub(super) slot: String,
    pub(super) lsn: Lsn,
    /// The start of the last transaction's commit record, and its time. After a snapshot: its LSN, and no time.
    pub(super) last_commit: (Lsn, Option<i64>),
    /// The encoded state of the publication.
    pub(super) tables: Bytes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<Mark>,
    /// The tokens of changes that the `accept` command has passed, until the stream has caught up with them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) accepted: Vec<String>,
    /// The next snapshot continues earlier output, after `accept` has given up the slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) follows_gap: bool,
}

impl CdcPosition {
    /// Every transaction that committed before this LSN has been read.
    pub fn lsn(&self) -> Lsn {
        self.lsn
    }
}

impl fmt::Debug for CdcPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LSN {} of slot {}", self.lsn, self.slot)
    }
}
