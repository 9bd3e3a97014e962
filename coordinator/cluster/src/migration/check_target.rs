//! Checks that an import into etcd would overwrite no data that is still needed.
//!
//! A *store* is all of a coordinator's data, and keeps its id, `cluster_id`, wherever it is moved. A migration
//! *imports* a store into etcd under a key prefix, or *exports* it from there. The prefix may hold leftovers: an
//! interrupted import leaves data in the state `Importing`, and an export leaves data in the state `Moved`.

use thiserror::Error;
use uuid::Uuid;

use crate::{
    membership::View,
    schema::{ClusterState, Meta},
};

/// Why a store cannot be imported under an etcd prefix. The operator must choose another prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Occupied {
    /// The prefix holds a cluster that is in use, or that awaits recovery from a restore.
    #[error("the prefix holds a live store")]
    Served,
    /// The store with this id was exported from the prefix, or partly imported into it. The data that remains there may
    /// be that store's only copy.
    #[error("the prefix holds data of store {0}")]
    Other(Uuid),
    /// The same store was exported from the prefix at a later point in its history than the copy to be imported, so
    /// that copy may be outdated.
    #[error("the prefix held a newer version of this store, so data_dir may be an old copy")]
    Newer,
}

/// Checks that the store `cluster_id` may be imported under an etcd prefix. `view` is a snapshot of that prefix's
/// metadata and partition owners.
///
/// `load_count` is the highest owner epoch in the copy to be imported. The epoch grows each time that a coordinator or
/// a migration takes the store over, so of two copies of a store, the one with the lower epoch is older.
///
/// # Errors
/// See [`Occupied`].
pub fn check_vacant(view: &View, cluster_id: Uuid, load_count: u64) -> Result<(), Occupied> {
    let Meta { cluster_id: existing_id, state, .. } = view.meta.record;
    // Each partition's claim has the epoch of its last owner.
    let existing_loads = view.claims.values().map(|claim| claim.record.load_count).max().unwrap_or_default();
    match state {
        ClusterState::Importing | ClusterState::Moved if existing_id != cluster_id => Err(Occupied::Other(existing_id)),
        // For example, the store was exported at epoch 9, and the copy to import is a backup from epoch 5.
        ClusterState::Moved if existing_loads > load_count => Err(Occupied::Newer),
        // This store's own interrupted import, or its obsolete export, may be overwritten.
        ClusterState::Importing | ClusterState::Moved => Ok(()),
        // The cluster is in use, or will be again once an operator has accepted a restore of etcd.
        ClusterState::Ready | ClusterState::Accepting | ClusterState::Halted => Err(Occupied::Served),
    }
}
