//! Checks that an import would overwrite no data that is still needed.

use thiserror::Error;
use uuid::Uuid;

use crate::{
    membership::View,
    schema::{ClusterState, Meta},
};

/// Why no store may be moved to where a cluster lies. The caller must name another place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Occupied {
    /// A cluster lives there.
    #[error("the prefix holds a live store")]
    Served,
    /// Another store was moved from there, or is half moved to there: what is left may be all there is of it.
    #[error("the prefix holds data of store {0}")]
    Other(Uuid),
    /// What was moved from there went on further than the store that is to be moved there.
    #[error("the prefix held a newer version of this store, so data_dir may be an old copy")]
    Newer,
}

/// Whether a store that was loaded so often may be moved to where this cluster lies.
///
/// # Errors
/// See [`Occupied`].
pub fn check_vacant(view: &View, cluster_id: Uuid, loads: u64) -> Result<(), Occupied> {
    let Meta { cluster_id: found, state, .. } = view.meta.record;
    let newest = view.claims.values().map(|claim| claim.record.loads).max().unwrap_or_default();
    match state {
        ClusterState::Importing | ClusterState::Moved if found != cluster_id => Err(Occupied::Other(found)),
        ClusterState::Moved if newest > loads => Err(Occupied::Newer),
        ClusterState::Importing | ClusterState::Moved => Ok(()),
        ClusterState::Ready | ClusterState::Accepting | ClusterState::Halted => Err(Occupied::Served),
    }
}
