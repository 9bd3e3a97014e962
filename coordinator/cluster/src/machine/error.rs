//! The errors that end a machine.

use std::time::Duration;

use thiserror::Error;

use crate::{
    etcd::EtcdError,
    schema::{Claim, CorruptRecord},
};

/// Why a machine has stopped. The caller must give the partition up, unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MachineError {
    /// Another claim owns the partition.
    #[error("another claim owns the partition: {}", found.as_ref().map_or("none".to_owned(), ToString::to_string))]
    Lost {
        /// The present claim.
        found: Option<Box<Claim>>,
        /// Whether what was to be written has landed.
        landed: WriteApplied,
    },
    /// etcd has forgotten what it had acknowledged: it was restored from an older snapshot. The caller must halt the
    /// cluster, see [`crate::membership::SetState`].
    #[error("etcd was restored from an older snapshot: {0}")]
    Restored(&'static str),
    /// What is there cannot be served. The caller must refuse the partition for a while: another version may be able to.
    #[error(transparent)]
    Damaged(#[from] CorruptRecord),
    /// etcd does not do this, whoever asks how often; it has not done it.
    #[error("etcd rejected the request: {0}")]
    Refused(String),
    /// No answer came in time; whether it was done is unknown.
    #[error("etcd request timed out after {patience:?}; last error: {last}")]
    TimedOut {
        /// How long it was tried.
        patience: Duration,
        /// What was heard last.
        last: EtcdError,
    },
}

impl MachineError {
    /// A transaction that passed through etcd's Raft log had an older revision than an earlier response.
    pub const REVISION_DECREASED: Self = Self::Restored("its revision decreased");
}

/// Whether something has landed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteApplied {
    /// It has not, and never will.
    No,
    /// Nobody can tell any more.
    Unknown,
}
