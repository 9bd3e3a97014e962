//! The stored formats of the commit marker, which proves an owner's commits, and of the begin note, which records that
//! a staged transaction has begun. Both ignore unknown fields and reject an unknown version.

use std::collections::VecDeque;

use ratified_runtime::{TxnId, author::Version, spi::VersionUpTo};
use serde::{Deserialize, Serialize};

use super::outputs::Outputs;

/// The number of recent commits that a client's marker lists by id. Older commits are proved by an id range.
///
/// A job that commits directly repeats only its last commit, so its marker lists four.
pub const KEPT_COMMITS: usize = 64;
const KEPT_BESIDE_SLOTS: usize = 4;

/// The proof of an owner's commits, in constant space.
///
/// A begin note is removed only by a commit or an abort, and an abort leaves a record. So a transaction within the
/// range `lowest..=highest_unlisted` that has neither a note nor an abort record was committed.
///
/// Release 35a2bae (0.1.0) writes no abort records, and drops the range when it rewrites the marker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    /// Version 2 means that the runtime's commit records are under reused keys, the *slots*. Earlier releases would
    /// miss those records, and so reject this version.
    version: VersionUpTo<2>,
    /// The list of recent commits, oldest first. Commits leave it in that order, and raise `highest_unlisted`.
    pub(super) committed: VecDeque<TxnId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lowest: Option<TxnId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    highest_unlisted: Option<TxnId>,
    /// Abort records up to this id were deleted, so the range proves nothing there.
    #[serde(skip_serializing_if = "Option::is_none")]
    aborts_pruned_to: Option<TxnId>,
    /// The offsets of the committed rows in each output partition, by which lost output is noticed.
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    pub(super) outputs: Outputs,
    /// A direct commit has written it. Its Kafka transaction may stay open for long, so readers do not wait for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_direct: bool,
}

impl Marker {
    /// The marker that commits `txn_id`. It is that of a staged commit, unless the caller adds `direct`.
    pub(super) fn with(&self, txn_id: TxnId) -> Self {
        let mut next = Self { is_direct: false, ..self.clone() };
        next.committed.push_back(txn_id);
        next.lowest = Some(self.lowest.map_or(txn_id, |lowest| lowest.min(txn_id)));
        next.listing(KEPT_COMMITS)
    }

    fn listing(mut self, count: usize) -> Self {
        while self.committed.len() > count {
            self.highest_unlisted = self.highest_unlisted.max(self.committed.pop_front());
        }
        self
    }

    /// The marker of a commit whose record is in a [slot](super::slots).
    pub(super) fn beside_slots(self) -> Self {
        Self { version: VersionUpTo::LATEST, ..self.listing(KEPT_BESIDE_SLOTS) }
    }

    pub(super) fn direct(self) -> Self {
        Self { is_direct: true, ..self }
    }

    /// Whether the transaction is so new that the list would name it if it had committed. Ids ascend with time.
    pub(super) fn would_list(&self, txn_id: TxnId) -> bool {
        match self.highest_unlisted {
            Some(highest) => txn_id > highest,
            // Without a range, a short list has dropped no commit. A full one may have, if release 35a2bae wrote it. It
            // is then complete only for ids after the lowest that it names.
            None => self.committed.len() < KEPT_COMMITS || self.committed.iter().any(|listed| *listed < txn_id),
        }
    }

    /// Notes that the abort records of these transactions are deleted with this commit, or after it.
    pub(super) fn pruning(mut self, aborts: &[TxnId]) -> Self {
        self.aborts_pruned_to = self.aborts_pruned_to.max(aborts.iter().max().copied());
        self
    }

    pub(super) fn range_contains(&self, txn_id: TxnId) -> bool {
        self.lowest.is_some_and(|lowest| lowest <= txn_id)
            && Some(txn_id) <= self.highest_unlisted
            && Some(txn_id) > self.aborts_pruned_to
    }
}

/// Reads a begin note: the lowest offset that the transaction's staged rows can have.
///
/// A note is a bare number. A later release that needs more writes an object with `version` and `begin`.
pub(super) fn read_note(value: &[u8]) -> serde_json::Result<i64> {
    #[derive(Deserialize)]
    struct Note {
        #[serde(default, rename = "version")]
        _version: Version<1>,
        begin: i64,
    }
    serde_json::from_slice(value).or_else(|_| serde_json::from_slice(value).map(|note: Note| note.begin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_without_a_range_or_with_additions_is_read_and_a_newer_version_is_not() {
        let old = r#"{"version":1,"committed":["0190f2c4-7a61-7c3e-9d0a-000000000001"]}"#;
        let read = |json: &str| serde_json::from_str::<Marker>(json);
        assert_eq!(serde_json::to_string(&read(old).unwrap()).unwrap(), old);
        assert_eq!(read(&old.replace('}', r#","added":1}"#)).unwrap(), read(old).unwrap());
        assert_eq!(serde_json::to_string(&read(old).unwrap().beside_slots()).unwrap(), old.replace(":1,", ":2,"));
        assert!(read(&old.replace(":1,", ":3,")).unwrap_err().to_string().contains("version 3"));
    }

    #[test]
    fn a_note_is_a_number_or_a_versioned_object() {
        for note in ["7", r#"{"begin":7}"#, r#"{"version":1,"begin":7,"added":[]}"#] {
            assert_eq!(read_note(note.as_bytes()).unwrap(), 7);
        }
        assert!(read_note(br#"{"version":2,"begin":7}"#).unwrap_err().to_string().contains("version 2"));
    }
}
