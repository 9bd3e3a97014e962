//! A store's lineage: the earlier stores from whose backups it was restored.
//!
//! Those stores may have issued epochs and accepted transaction ids after the backup. The lineage bounds both, so that
//! this store uses none of them again. `recovery/restore.rs` extends it.

use ratified_protocol::{Epoch, StoreId, TxnId};

/// How far epochs are raised by a restore: further than any client is opened between a backup and its loss.
pub(crate) const EPOCHS_PER_RESTORE: u64 = 1 << 32;

/// The stores that this one was restored from, oldest first; none for a store that is its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    pub(crate) stores: Vec<StoreId>,
    pub(crate) used_through: Option<TxnId>,
}

impl Lineage {
    /// Most stores that are remembered.
    pub const MAX_STORES: usize = 1024;

    /// The lineage that was stored: the stores, and the greatest id that may have been used in any of them.
    pub const fn new(stores: Vec<StoreId>, used_through: Option<TxnId>) -> Self {
        Self { stores, used_through }
    }

    /// The stores, oldest first.
    pub fn stores(&self) -> &[StoreId] {
        &self.stores
    }

    /// The greatest id that a client that is not known here may have used before.
    pub const fn used_through(&self) -> Option<TxnId> {
        self.used_through
    }

    /// Whether the store was restored from one that `known` is a load of.
    pub fn has(&self, known: &StoreId) -> bool {
        self.stores.iter().any(|store| store.cluster_id() == known.cluster_id())
    }

    /// The lineage of a store that several become which were parts of one: they were restored together.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let used_through = self.used_through.max(other.used_through);
        let stores = if other.stores.len() > self.stores.len() { other.stores } else { self.stores };
        Self { stores, used_through }
    }

    /// The epoch before the first one of a client that is not known here.
    pub(crate) fn initial_epoch(&self) -> Epoch {
        Epoch::new(EPOCHS_PER_RESTORE.saturating_mul(self.stores.len() as u64))
    }
}
