//! Why a coordinator failed to start, or stopped after it had started.

mod cluster;

use std::sync::Arc;

use thiserror::Error;

pub use self::cluster::ClusterError;
pub(crate) use self::cluster::check_cluster_state;
use crate::{config::ConfigError, store::StoreError, writer::LoadError};

/// Why a coordinator failed to start. It served no request.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be opened or locked.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The operating system could not bind the address or start a thread.
    #[error("{action}: {source}")]
    System {
        /// The operation that failed.
        action: String,
        /// The cause.
        source: std::io::Error,
    },
    /// Loading the store or joining the cluster failed.
    #[error(transparent)]
    Failed(Arc<Failure>),
}

impl StartError {
    /// Returns whether the cause is an I/O error rather than the configuration or the stored data. If so, restart once
    /// it is fixed.
    pub fn is_io_error(&self) -> bool {
        match self {
            Self::Store(error) => error.is_io_error(),
            Self::Failed(failure) => failure.is_io_error(),
            Self::Config(_) | Self::System { .. } => false,
        }
    }
}

/// Why a coordinator failed after it had begun to listen.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Failure {
    /// The store cannot be loaded.
    #[error("the load {verdict}: {0}", verdict = if _0.is_io_error() { "failed" } else { "was rejected" })]
    Load(#[source] LoadError),
    /// The store failed while serving. A new coordinator may be started on it.
    #[error("the store failed: {0}")]
    Storage(#[source] StoreError),
    /// Another coordinator took over the store. Do not reopen it.
    #[error("lost ownership of the store: {0}")]
    LostOwnership(#[source] StoreError),
    /// The coordinator could not join, or had to leave, its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A bug in the coordinator. Only durable results were returned.
    #[error("internal error in the writer: {0}; restart the coordinator and report this bug")]
    Defect(String),
}

impl Failure {
    /// Returns whether the cause is an I/O error rather than the configuration or the stored data. If so, restart once
    /// it is fixed.
    pub fn is_io_error(&self) -> bool {
        match self {
            Self::Load(error) => error.is_io_error(),
            Self::Storage(_) => true,
            Self::LostOwnership(_) | Self::Cluster(_) | Self::Defect(_) => false,
        }
    }

    /// Returns whether another coordinator has taken over the store, during the load or later.
    pub(crate) fn is_lost_ownership(&self) -> bool {
        matches!(self, Self::LostOwnership(_) | Self::Load(LoadError::Store(StoreError::LostOwnership { .. })))
    }

    /// Returns whether the store has lost acknowledged writes, as after a restore from an older snapshot.
    pub(crate) fn is_lost_writes(&self) -> bool {
        matches!(
            self,
            Self::Load(LoadError::Store(StoreError::Restored { .. })) | Self::Storage(StoreError::Restored { .. })
        )
    }
}
