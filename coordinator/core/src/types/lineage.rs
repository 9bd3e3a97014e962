//! A store's lineage: the earlier stores from whose backups it was restored.
//!
//! An earlier store may have issued epochs and accepted transaction ids after its backup was taken. The restored store
//! has no record of them, but must not use them again. The lineage therefore gives an upper bound for both. Each
//! restore adds one store to it (`recovery/restore.rs`).

use ratified_protocol::{Epoch, StoreId, TxnId};

/// How much a restore adds to every epoch. Each `open` raises a client's epoch by 1, and no client is opened 2^32 times
/// between a backup and the loss of its store.
pub(crate) const EPOCHS_PER_RESTORE: u64 = 1 << 32;

/// The stores that this store was restored from, oldest first. It is empty if the store was never restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    pub(crate) stores: Vec<StoreId>,
    pub(crate) used_through: Option<TxnId>,
}

impl Lineage {
    /// The maximum number of stores in a lineage, and therefore of successive restores.
    pub(crate) const MAX_STORES: usize = 1024;

    /// Creates a lineage from its stored form. `used_through` is the greatest transaction id that any of the stores may
    /// have accepted.
    pub const fn new(stores: Vec<StoreId>, used_through: Option<TxnId>) -> Self {
        Self { stores, used_through }
    }

    /// Returns the earlier stores, oldest first.
    pub fn stores(&self) -> &[StoreId] {
        &self.stores
    }

    /// Returns the greatest transaction id that an earlier store may have accepted. It matters for a client that was
    /// created after the backup, and of which this store therefore has no record.
    pub const fn used_through(&self) -> Option<TxnId> {
        self.used_through
    }

    /// Returns whether this store was restored from the store `known`.
    ///
    /// A store id has two parts: a cluster id, which identifies the store, and a count of the store's starts. Only the
    /// cluster id is compared, because a caller may have seen any of those starts.
    pub fn has(&self, known: &StoreId) -> bool {
        self.stores.iter().any(|store| store.cluster_id() == known.cluster_id())
    }

    /// Merges the lineages of two partitions that become one store. The partitions were restored together, so the
    /// longer list of stores covers both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let used_through = self.used_through.max(other.used_through);
        let stores = if other.stores.len() > self.stores.len() { other.stores } else { self.stores };
        Self { stores, used_through }
    }

    /// Returns the epoch of a client before its first `open`. The next epoch exceeds all that earlier stores issued.
    pub(crate) fn initial_epoch(&self) -> Epoch {
        Epoch::new(EPOCHS_PER_RESTORE.saturating_mul(self.stores.len() as u64))
    }
}
