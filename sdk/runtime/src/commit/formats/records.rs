//! The records that a job keeps in its destination, and the rules that read them. The keys alone decide; values name
//! the writer and allow recovery, and may be cut short by a crash.

use std::collections::BTreeSet;

use ratified_protocol::{Payload, TxnId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Process;
use crate::connector::{Claim, Key, author::Version};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClaimValue {
    pub(crate) version: Version<1>,
    pub(crate) owner: String,
    pub(crate) process: Option<Process>,
    /// A command does not make the job count as running.
    pub(crate) is_command: bool,
    /// The checksums of the places that it was written to. In any other place, it is part of a copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) places: Vec<u32>,
    /// The checksum of the destination's id, which is the same under all its addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) system: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CommitValue {
    pub(crate) version: Version<1>,
    pub(crate) store: Uuid,
    pub(crate) owner: String,
    /// As the coordinator has it, with the handle and the position.
    pub(crate) payload: Payload,
    /// The epoch and the number of the next checkpoint, if the job keeps its state in the destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<(u64, u64)>,
}

/// How far a destination has come with one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    Missing,
    /// Its predecessor is complete, and it may be published in part.
    Started,
    Published,
}

/// One listing of a store. Unknown keys are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Records(pub(crate) BTreeSet<Key>);

impl Records {
    pub(crate) fn parse(keys: &[String]) -> Self {
        Self(keys.iter().filter_map(|key| Key::parse(key)).collect())
    }

    pub(crate) fn has(&self, key: Key) -> bool {
        self.0.contains(&key)
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = Claim> {
        self.0.iter().filter_map(|key| if let Key::Claim(claim) = key { Some(*claim) } else { None })
    }

    pub(crate) fn txns(&self) -> impl Iterator<Item = TxnId> {
        self.0.iter().filter_map(|key| key.txn())
    }

    /// A `done` without its `commit` was written just after a failover, to a replica that never had the transaction.
    pub(crate) fn is_done(&self, txn: TxnId) -> bool {
        self.has(Key::Done(txn)) && self.has(Key::Commit(txn))
    }

    /// A later `done` is evidence too: it is written only onto its predecessor, whose records are then removed.
    pub(crate) fn evidence(&self, txn: TxnId) -> Evidence {
        if self.txns().any(|other| other >= txn && self.is_done(other)) {
            Evidence::Published
        } else if self.has(Key::Commit(txn)) {
            Evidence::Started
        } else {
            Evidence::Missing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> TxnId {
        format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn claim(store: u128, epoch: u64, token: u64) -> Claim {
        Claim { store: Uuid::from_u128(store), epoch, token }
    }

    #[test]
    fn keys_are_these_texts_and_others_are_ignored() {
        let keys = [Key::Claim(claim(10, u64::MAX, 11)), Key::Commit(id(1)), Key::Done(id(1))];
        let texts = [
            "claim_0000000000000000000000000000000a_18446744073709551615_000000000000000b",
            "commit_01920000-0000-7000-8000-000000000001",
            "done_01920000-0000-7000-8000-000000000001",
        ];
        assert_eq!(keys.map(|key| key.to_string()), texts);
        let listed: Vec<_> =
            texts.iter().chain(&["", "done_1", "claim_a_1_b", "lease_1"]).map(|&key| key.into()).collect();
        assert_eq!(Records::parse(&listed), Records(keys.into()));
    }

    #[test]
    fn only_a_lower_epoch_of_the_same_store_is_no_rival() {
        let others = [claim(1, 4, 9), claim(1, 5, 1), claim(1, 5, 9), claim(1, 6, 9), claim(2, 1, 9)];
        assert_eq!(others.map(|other| other.rivals(claim(1, 5, 1))), [false, false, true, true, true]);
    }

    #[test]
    fn a_later_commit_is_evidence_only_once_it_is_done() {
        let evidence = |keys: &[Key]| Records(keys.iter().copied().collect()).evidence(id(5));
        assert_eq!(evidence(&[Key::Commit(id(4)), Key::Done(id(4)), Key::Commit(id(6))]), Evidence::Missing);
        assert_eq!(evidence(&[Key::Done(id(4)), Key::Commit(id(5))]), Evidence::Started);
        for txn in [id(5), id(6)] {
            assert_eq!(evidence(&[Key::Commit(txn), Key::Done(txn)]), Evidence::Published);
            assert_eq!(evidence(&[Key::Done(txn)]), Evidence::Missing);
        }
    }
}
