//! The errors of migrating a store, and of accepting a restore of etcd or PostgreSQL.
//!
//! The command for a migration is `ratifyd move`, hence the name `MoveError`.

use ratified_cluster::{
    machine::MachineError,
    migration::{Occupied, OutcomesTooLarge},
    schema::EntryError,
};
use ratified_core::LineageFull;
use thiserror::Error;

use crate::{
    backup::{Finding, check_records},
    config::ConfigError,
    error::ClusterError,
    store::{StoreError, etcd::GatewayError},
};

/// A migration or [`accept_restore`](super::accept_restore()) failed. It is safe to repeat, and the source remains
/// usable unless the message states otherwise.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MoveError {
    /// The settings of etcd or PostgreSQL are missing or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// etcd cannot be used as configured.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    /// An etcd request timed out or was rejected.
    #[error("{0}")]
    Etcd(#[from] MachineError),
    /// The data directory or PostgreSQL cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store's state does not allow the operation. The message gives the remedy.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The destination prefix is in use.
    #[error("etcd_prefix: {0}; choose another prefix")]
    Occupied(#[from] Occupied),
    /// The results of one client's finished transactions, which share one etcd value, exceed that value's size limit.
    #[error(
        "{0}; start the coordinator once with max_outcomes_per_client = 10000, which drops the oldest, and try again"
    )]
    Oversized(#[from] OutcomesTooLarge),
    /// A record exceeds `etcd_max_entry_bytes`.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// The store's *lineage*, the list of stores that it was successively restored from, is at its maximum length.
    #[error(transparent)]
    Lineage(#[from] LineageFull),
    /// The records are inconsistent, so no coordinator could load them.
    #[error("the store cannot be used: {}; {}", .0.problem, .0.remedy)]
    Inconsistent(Finding),
    /// The operation was rejected, for example because a coordinator or another migration is using the store. The
    /// message gives the remedy.
    #[error("{0}")]
    Rejected(String),
}

impl MoveError {
    /// Returns whether the cause is an I/O failure of the disk or etcd, which a retry may fix.
    pub fn is_io_error(&self) -> bool {
        match self {
            Self::Store(error) => error.is_io_error(),
            Self::Etcd(error) => matches!(error, MachineError::TimedOut { .. }),
            _ => false,
        }
    }

    /// Fails with [`Self::Inconsistent`] if a coordinator could not start on a store with these keys and values.
    pub(super) fn check_loadable(records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<(), Self> {
        match check_records(records.collect()).findings.into_iter().next() {
            Some(finding) => Err(Self::Inconsistent(finding)),
            None => Ok(()),
        }
    }

    pub(super) fn rejected(problem: impl Into<String>) -> Self {
        Self::Rejected(problem.into())
    }
}
