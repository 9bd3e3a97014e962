//! Estimates the memory of unfinished transactions and payloads, and decides whether more of them fit.
//!
//! The estimates include index entries and the unused capacity of their collections. They are rounded up.

use ratified_protocol::{Labels, ParticipantName, TxnId};

use super::{State, Transaction};

/// A transaction without labels, participants and payload.
const TRANSACTION_BYTES: u64 = 1024;
/// A label or a participant, without its text.
const ENTRY_BYTES: u64 = 512;
/// A client's first unfinished transaction allocates a B-tree node, which has room for 11.
const NODE_BYTES: u64 = 11 * size_of::<(TxnId, Transaction)>() as u64;

/// The limit on the memory of unfinished transactions and payloads. All partitions of a process share it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryLimit {
    pub(crate) max_bytes: u64,
    /// What the other partitions use.
    pub(crate) used_elsewhere: u64,
}

impl MemoryLimit {
    pub(super) const NONE: Self = Self { max_bytes: u64::MAX, used_elsewhere: 0 };
}

/// Estimates the memory of a transaction without its payload.
pub(crate) fn estimate_txn<'a>(labels: &Labels, participants: impl Iterator<Item = &'a ParticipantName>) -> u64 {
    let labels = labels.as_map().iter().map(|(key, value)| ENTRY_BYTES + (key.len() + value.len()) as u64);
    TRANSACTION_BYTES + labels.sum::<u64>() + participants.map(estimate_participant).sum::<u64>()
}

pub(crate) fn estimate_participant(name: &ParticipantName) -> u64 {
    ENTRY_BYTES + name.as_str().len() as u64
}

impl Transaction {
    pub(super) fn estimated_bytes(&self) -> u64 {
        estimate_txn(&self.record.labels, self.record.participants.iter().map(|entry| &entry.name))
    }
}

impl State {
    pub(crate) const fn set_memory_limit(&mut self, limit: MemoryLimit) {
        self.memory_limit = limit;
    }

    pub(crate) const fn max_memory_bytes(&self) -> u64 {
        self.memory_limit.max_bytes
    }

    /// Returns the memory of the unfinished transactions without their payloads.
    pub(super) fn unfinished_bytes(&self) -> u64 {
        self.transaction_bytes + self.clients_with_unfinished.len() as u64 * NODE_BYTES
    }

    /// Returns the memory that this state counts against the limit.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.unfinished_bytes() + self.payload_bytes
    }

    /// Returns the memory that all partitions of the process count against the limit.
    pub(crate) fn process_memory_bytes(&self) -> u64 {
        self.memory_bytes().saturating_add(self.memory_limit.used_elsewhere)
    }

    /// Returns whether a client's unfinished transactions, which use `used` bytes, may grow by `more` bytes.
    ///
    /// A client gets half of what the others leave, so that one whose transactions never finish does not stop the rest.
    pub(crate) fn has_memory_for(&self, used: u64, more: u64) -> bool {
        let used_by_others = self.process_memory_bytes().saturating_sub(used);
        used + more <= self.memory_limit.max_bytes.saturating_sub(used_by_others) / 2
    }

    /// Returns whether a new client may be added. Each client keeps the payload of its last commit indefinitely, so the
    /// last quarter of the memory is reserved for the transactions of the existing ones.
    pub(crate) fn has_memory_for_client(&self) -> bool {
        self.process_memory_bytes() <= self.memory_limit.max_bytes / 4 * 3
    }
}
