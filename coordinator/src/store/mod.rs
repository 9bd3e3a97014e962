//! Durable storage: an ordered key-value map with atomic batches.
//!
//! The coordinator keeps its state in memory and persists each change to a [`Store`]: a local log, etcd or PostgreSQL. A store
//! holds bytes, which [`codec`] interprets. One thread uses it at a time. Stores in the same process fail independently.
//!
//! Errors distinguish lost ownership, a definite rejection and an unknown result. A request that exceeds the store's batch
//! limits gets 413.

// The writer uses a store in this order: `claim` fences earlier owners, `load` reads every record, and then `write`
// and `sync` make one batch durable at a time. `confirm` checks ownership when there is nothing to write.
//
//   log/          The embedded store: a log in the data directory
//   etcd/         One partition in etcd, and the etcd client
//   postgres/     A log in a PostgreSQL table
//   memory.rs     A store without durability
//   contents.rs   All records of a store, decoded, for restores and migrations
//   codec.rs      The encoding of keys and values
//   snapshot.rs   A consistent view of a store, for backups
//   status.rs     Size and health, readable from other threads
//   error.rs      Storage errors

pub mod codec;
mod contents;
mod error;
pub mod etcd;
pub mod log;
mod memory;
#[cfg(feature = "postgres")]
pub mod postgres;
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

/// One change of the map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The new value; `None` removes the key, harmless when it is absent.
    pub value: Option<Vec<u8>>,
}

impl Change {
    /// How many bytes the key and the value have.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Changes that become durable together or not at all; each key at most once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The number of this batch; each is one greater than the one before.
    pub number: u64,
    /// The changes.
    pub changes: Vec<Change>,
    /// If set, the batches from this number on contain every live record, so a log may delete earlier ones.
    pub rewritten_since: Option<u64>,
}

impl Batch {
    /// Keeps only the last change to each key, because changes within a batch have no order.
    pub fn keep_last_of_each_key(&mut self) {
        self.changes.sort_by(|a, b| a.key.cmp(&b.key));
        self.changes.dedup_by(|later, kept| {
            let is_void = later.key == kept.key;
            if is_void {
                std::mem::swap(later, kept);
            }
            is_void
        });
    }

    /// How many bytes the keys and values have in all.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

/// Size limits of a batch. A request is never split, so the last one may exceed a limit. A request that exceeds one by
/// itself is rejected.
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

/// Identifies the load that owns a store. It is unique, even across copies of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The number of the load.
    pub loads: u64,
    /// The load's random nonce.
    pub nonce: LoadNonce,
}

/// Takes one key and its value during a load; an error ends the load.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError> + 'a;

/// A durable map. Simulations and other engines implement this trait; the calls come in the order [`Store::claim`] and
/// [`Store::load`] once, then [`Store::write`] and [`Store::sync`] in turn, and [`Store::confirm`] between them.
pub trait Store: Send {
    /// How much a batch may hold.
    fn limits(&self) -> BatchLimits {
        BatchLimits::NONE
    }

    /// Status that other threads can read.
    fn status(&self) -> Arc<StoreStatus> {
        Arc::default()
    }

    /// Whether another process can take over unnoticed. If so, reads are returned only after [`Store::confirm`] or a
    /// later write proves ownership.
    fn is_shared(&self) -> bool {
        false
    }

    /// The store's ID, if the engine keeps it. Otherwise it is read from the records, or generated for a new store.
    fn cluster_id(&self) -> Option<Uuid> {
        None
    }

    /// The partition number; `None` for an unpartitioned store.
    fn partition(&self) -> Option<u16> {
        None
    }

    /// Fences other writers before the load, which could otherwise miss their writes. Returns the load number if the
    /// engine assigns it; otherwise the stored number is incremented. A store protected by a lock needs no claim.
    ///
    /// # Errors
    /// The caller must not load.
    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let _ = nonce;
        Ok(None)
    }

    /// Visits every entry in key order. On success, every visited entry must be durable.
    ///
    /// # Errors
    /// The caller must not start. The stored data, or a copy, is kept unchanged.
    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Writes a batch atomically if the claim still owns the store. It is durable after the next [`Store::sync`].
    ///
    /// # Errors
    /// The caller must not write again, because memory is ahead of the store. The [`ErrorKind`] says whether the batch
    /// may have been written.
    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError>;

    /// Makes every written batch durable.
    ///
    /// # Errors
    /// Always indeterminate; the caller must stop and never sync again: pages may look clean after a failed sync.
    fn sync(&mut self) -> Result<(), StoreError>;

    /// Returns a snapshot of the last synced batch that later writes do not affect. Call it between a sync and the next
    /// write.
    ///
    /// # Errors
    /// The store cannot take a snapshot. It remains usable.
    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        Err(StoreError::rejected("a backup", "this store has no built-in backup; use the storage engine's tools"))
    }

    /// Proves that the claim owned the store at some instant after the call began, so that earlier reads may be
    /// returned.
    ///
    /// # Errors
    /// The waiting reads must not be returned. The caller must stop unless the error is [`ErrorKind::Indeterminate`].
    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let _ = claim;
        Ok(())
    }
}

// Names of earlier releases.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use self::{Snapshot as Frozen, Throttle as Pace};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_of_a_key_is_the_one_that_counts() {
        let change = |key: u8, value: Option<u8>| Change { key: vec![key], value: value.map(|value| vec![value]) };
        let changes =
            vec![change(2, Some(1)), change(1, Some(2)), change(2, None), change(3, None), change(2, Some(3))];
        let mut batch = Batch { changes, ..Batch::default() };
        batch.keep_last_of_each_key();
        assert_eq!(batch.changes, [change(1, Some(2)), change(2, Some(3)), change(3, None)]);
    }
}
