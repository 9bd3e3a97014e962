//! Where a transaction's rows are, and what their state says about its outcome. No I/O.

use ratified_runtime::Outcome;
use serde::{Deserialize, Serialize};

use crate::{message::EntryId, topic::Topic, wire::TxnId};

/// The entries of one transaction in one partition. Those of other producers may lie between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Span {
    /// `None` if the topic has no partitions.
    pub(super) partition: Option<usize>,
    pub(super) first: EntryId,
    pub(super) last: EntryId,
    pub(super) entries: usize,
}

impl Span {
    pub(super) fn index(&self) -> usize {
        self.partition.unwrap_or(0)
    }

    pub(super) fn topic(&self, output: &Topic) -> Topic {
        self.partition.map_or_else(|| output.clone(), |index| output.partition(index))
    }
}

/// Stored outside its transaction and before the commit, so that a successor can confirm that commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The [`checksum`] of the marker that the transaction expects.
    pub(super) previous: u32,
    pub(super) rows: Vec<Span>,
    /// Whether its writer could use the admin API. A successor then waits for that API instead of doing without.
    pub(super) confirms: bool,
    /// The transactions whose missing parts this one writes again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) replaces: Vec<TxnId>,
}

pub(super) fn checksum(marker: Option<&str>) -> u32 {
    crc32c::crc32c(marker.unwrap_or_default().as_bytes())
}

/// The state of a transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Open,
    Committed,
    Aborted,
    /// The broker has deleted its entries, or the admin API is not accessible.
    Unknown,
}

/// The outcome of a transaction that its coordinator has forgotten, and whose marker has not committed.
///
/// One committed partition proves the commit. Without one, no consumer has seen a row, so an abort is safe to report.
pub(super) fn outcome(statuses: &[Status]) -> Option<Outcome> {
    if statuses.contains(&Status::Committed) {
        Some(Outcome::Committed)
    } else if statuses.contains(&Status::Aborted) || !statuses.contains(&Status::Unknown) {
        Some(Outcome::Aborted)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{Status::*, *};

    #[test]
    fn one_committed_partition_decides_and_a_deleted_one_proves_nothing() {
        assert_eq!(outcome(&[Aborted, Open, Unknown, Committed]), Some(Outcome::Committed));
        assert_eq!(outcome(&[Open, Open]), Some(Outcome::Aborted));
        assert_eq!(outcome(&[Unknown, Aborted]), Some(Outcome::Aborted));
        assert_eq!(outcome(&[Unknown, Open]), None);
    }

    #[test]
    fn a_manifest_is_this_json() {
        let span = Span { partition: Some(2), first: EntryId(7, 0), last: EntryId(8, 1), entries: 3 };
        let manifest =
            Manifest { previous: 5, rows: vec![span], confirms: true, replaces: vec!["1:9".parse().unwrap()] };
        let json = concat!(
            r#"{"previous":5,"rows":[{"partition":2,"first":[7,0],"last":[8,1],"entries":3}],"confirms":true,"#,
            r#""replaces":[{"coordinator":1,"number":9}]}"#,
        );
        assert_eq!(serde_json::to_string(&manifest).unwrap(), json);
    }
}
