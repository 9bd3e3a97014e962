//! Durable storage: an ordered key-value map with atomic batches.
//!
//! The coordinator keeps its state in memory and persists each change to a [`Store`]: a local log, etcd or PostgreSQL.
//! A store holds bytes, which [`codec`] interprets. One thread uses a store at a time. Stores in the same process fail
//! independently.
//!
//! Each start of a coordinator on a store is called a *load*, and gets the next *load number*, which is like a Raft
//! term. It also gets a random nonce, because a number can repeat after a restore from an older copy. Together they
//! form a fencing token, the [`Claim`]: a store accepts writes only with the claim of its newest load.
//!
//! Errors distinguish lost ownership, a definite rejection and an unknown result.

// The coordinator uses a store in this order: `claim` fences earlier owners, `load` reads every record, and then
// `write` and `sync` make one batch durable at a time. `confirm` checks ownership when there is nothing to write.

pub(crate) mod codec;
mod contents;
mod error;
pub(crate) mod etcd;
pub(crate) mod log;
mod memory;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod snapshot;
mod status;

use std::sync::Arc;

pub(crate) use contents::StoreContents;
pub use error::{ErrorKind, StoreError};
pub use log::{EmbeddedOptions, EmbeddedStore};
pub(crate) use log::{MigrationNotice, TargetState};
pub use memory::MemoryStore;
use ratified_protocol::LoadNonce;
pub use snapshot::{Snapshot, Throttle};
pub use status::StoreStatus;
use uuid::Uuid;

/// A put or a deletion of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The new value, or `None` to delete the key. Deleting an absent key has no effect.
    pub value: Option<Vec<u8>>,
}

impl Change {
    /// Returns the size of the key and the value in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Changes that become durable together or not at all. Each key appears at most once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The batch's sequence number, which is one greater than that of the previous batch.
    pub number: u64,
    /// The changes.
    pub changes: Vec<Change>,
    /// Set on the batch that completes a compaction. The batches from this number on contain every live record, so a
    /// log may delete earlier ones.
    pub rewritten_since: Option<u64>,
}

impl Batch {
    /// Keeps only the last change to each key, because a store may apply the changes of a batch in any order.
    pub(crate) fn keep_last_of_each_key(&mut self) {
        // The sort is stable, so the changes to one key stay in their order.
        self.changes.sort_by(|a, b| a.key.cmp(&b.key));
        self.changes.dedup_by(|later, kept| {
            let is_same_key = later.key == kept.key;
            if is_same_key {
                // `dedup_by` removes the later of the two elements, so move its change to the one that stays.
                std::mem::swap(later, kept);
            }
            is_same_key
        });
    }

    /// Returns the total size of the keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

/// Size limits of a batch.
///
/// A request is never split, so the last request of a batch may take it over a limit. A request that exceeds a limit by
/// itself is rejected with HTTP 413.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimits {
    /// The number of changes.
    pub changes: usize,
    /// The estimated bytes of keys and values.
    pub bytes: usize,
}

impl BatchLimits {
    /// No limits beyond the configuration's.
    pub const NONE: Self = Self { changes: usize::MAX, bytes: usize::MAX };
}

/// The fencing token of the load that owns a store. It is unique, even across copies of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The load number, which increases with each load of the store.
    pub load_count: u64,
    /// The load's random nonce.
    pub nonce: LoadNonce,
}

/// A callback that receives each key and its value. An error from it stops the read.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError> + 'a;

/// A durable map. Simulations and other storage engines can implement this trait.
///
/// The caller calls [`Store::claim`] and [`Store::load`] once. It then alternates [`Store::write`] and [`Store::sync`],
/// and may call [`Store::confirm`] between batches.
pub trait Store: Send {
    /// Returns the size limits of a batch.
    fn limits(&self) -> BatchLimits {
        BatchLimits::NONE
    }

    /// Returns the store's size and health, which other threads can read.
    fn status(&self) -> Arc<StoreStatus> {
        Arc::default()
    }

    /// Returns whether another process can take over the store unnoticed. If so, the coordinator responds to a read
    /// only after [`Store::confirm`] or a later write has proved ownership.
    fn is_shared(&self) -> bool {
        false
    }

    /// Returns the store's ID, if the engine keeps one. Otherwise the caller reads the ID from the records, or
    /// generates one for a new store.
    fn cluster_id(&self) -> Option<Uuid> {
        None
    }

    /// Returns the partition number, or `None` for an unpartitioned store.
    fn partition(&self) -> Option<u16> {
        None
    }

    /// Fences other coordinators. This precedes `load`, which could otherwise miss their last writes. A store that is
    /// protected by a lock needs no claim.
    ///
    /// Returns the load number if the engine assigns it. With `None`, the caller increments the stored number.
    ///
    /// # Errors
    /// After an error, the caller must not call `load`.
    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let _ = nonce;
        Ok(None)
    }

    /// Visits every entry in key order. On success, every visited entry must be durable.
    ///
    /// # Errors
    /// After an error, the coordinator must not start. The stored data, or a copy of it, is kept unchanged.
    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Writes a batch atomically if the claim still owns the store. It is durable after the next [`Store::sync`].
    ///
    /// # Errors
    /// The caller must not write again, because memory is ahead of the store. The [`ErrorKind`] shows whether the
    /// batch may have been written.
    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError>;

    /// Makes every written batch durable.
    ///
    /// # Errors
    /// The result is always unknown. The caller must stop and never sync again, because the kernel may have marked
    /// unwritten pages as clean.
    fn sync(&mut self) -> Result<(), StoreError>;

    /// Returns a snapshot of the last synced batch that later writes do not affect. Call it between a sync and the next
    /// write.
    ///
    /// # Errors
    /// The store cannot take a snapshot. It remains usable.
    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        Err(StoreError::rejected("a backup", "this store has no built-in backup; use the storage engine's tools"))
    }

    /// Proves that the claim owned the store at some instant after the call began, like Raft's ReadIndex. Responses
    /// that were computed from memory before the call are then not stale, and may be sent.
    ///
    /// # Errors
    /// Those responses must not be sent. The caller must stop unless the error is [`ErrorKind::Indeterminate`].
    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let _ = claim;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_change_to_each_key_is_kept() {
        let change = |key: u8, value: Option<u8>| Change { key: vec![key], value: value.map(|value| vec![value]) };
        let changes =
            vec![change(2, Some(1)), change(1, Some(2)), change(2, None), change(3, None), change(2, Some(3))];
        let mut batch = Batch { changes, ..Batch::default() };
        batch.keep_last_of_each_key();
        assert_eq!(batch.changes, [change(1, Some(2)), change(2, Some(3)), change(3, None)]);
    }
}
