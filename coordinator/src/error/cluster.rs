//! Why a coordinator could not join its cluster in etcd, or had to leave it.

use ratified_cluster::{
    machine::MachineError,
    partition::Partitions,
    schema::{ClusterState, Keys},
};
use thiserror::Error;
use uuid::Uuid;

use crate::store::etcd::GatewayError;

/// The coordinator could not join its cluster, or had to leave it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// etcd cannot be used as configured.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    /// The store was created with a different number of partitions.
    #[error(
        "partitions: the store under {}/ in etcd was created with {found}; set partitions = {found} \
         instead of {configured}, or use another etcd_prefix for a new store",
        keys.prefix()
    )]
    Partitions {
        /// The store's prefix in etcd.
        keys: Keys,
        /// The stored number.
        found: Partitions,
        /// The configured number.
        configured: Partitions,
    },
    /// A running coordinator already advertises this URL.
    #[error("advertise_url: another running coordinator uses {0}; stop it or choose another URL")]
    UrlTaken(String),
    /// etcd has lost acknowledged writes. Nothing is served until an operator restores them or accepts the loss.
    #[error(
        "the cluster is halted: etcd has lost acknowledged writes, as after a restore from an older snapshot. Restore \
         the newest etcd data, or run `ratifyd accept-restore` to continue without the lost writes"
    )]
    Halted,
    /// The store is in a state that cannot be served. The message gives the remedy.
    #[error("cannot serve the store in etcd: {}", remedy(.0))]
    State(ClusterState),
    /// etcd rejected a request that is needed to join.
    #[error("cannot join the cluster: {0}; check etcd, and that etcd_user may read and write under etcd_prefix")]
    Etcd(#[from] MachineError),
    /// etcd now holds a different store than the one this coordinator joined.
    #[error(
        "etcd now holds store {found} instead of {expected}; check etcd_endpoints and etcd_prefix before restarting"
    )]
    Replaced {
        /// The UUID of the store that was joined.
        expected: Uuid,
        /// The UUID of the store that etcd holds.
        found: Uuid,
    },
}

/// Checks that a store in this state may be served.
pub(crate) fn check_cluster_state(state: ClusterState) -> Result<(), ClusterError> {
    match state {
        ClusterState::Ready => Ok(()),
        ClusterState::Halted => Err(ClusterError::Halted),
        state => Err(ClusterError::State(state)),
    }
}

/// Explains to the operator why this state cannot be served, and what to do. `ratifyd move` migrates a store between
/// etcd and a data directory. `ratifyd accept-restore` resumes a cluster after etcd has lost writes.
fn remedy(state: &ClusterState) -> &'static str {
    match state {
        ClusterState::Importing => "a move is unfinished; repeat `ratifyd move --to-etcd`",
        ClusterState::Moved => "it was moved to a data directory; serve that directory with store = \"embedded\"",
        ClusterState::Accepting => "`ratifyd accept-restore` is unfinished; repeat it",
        _ => "its state is unknown to this version; upgrade ratifyd",
    }
}
