//! The errors that end a [`Machine`](super::Machine), which is one operation on etcd.
//!
//! Each partition is owned by one coordinator, or *node*. A partition's *claim* is the etcd value that names its owner.
//! It changes with every change of owner. A node whose claim was replaced is *fenced*: etcd rejects its writes.

use std::time::Duration;

use thiserror::Error;

use crate::{
    etcd::EtcdError,
    schema::{Claim, CorruptRecord},
};

/// Why a machine failed. The caller must stop serving the partition, unless the variant's documentation says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MachineError {
    /// This node was fenced: the partition's [`Claim`] is no longer the one that it wrote.
    #[error("another claim owns the partition: {}", found.as_ref().map_or("none".to_owned(), ToString::to_string))]
    Lost {
        /// The current claim, or `None` if it is missing or cannot be decoded.
        found: Option<Box<Claim>>,
        /// Whether etcd applied the machine's write before the claim changed.
        landed: WriteApplied,
    },
    /// etcd has lost acknowledged writes, so it was restored from an older snapshot. The text names the evidence. The
    /// caller must halt the cluster with [`SetState`](crate::membership::SetState).
    #[error("etcd was restored from an older snapshot: {0}")]
    Restored(&'static str),
    /// The stored data is corrupt or has an unknown format. The caller must not claim the partition again for a while,
    /// because a node with another software version may be able to read it.
    #[error(transparent)]
    Damaged(#[from] CorruptRecord),
    /// etcd rejected the request without applying it. A retry cannot succeed, on this node or any other.
    #[error("etcd rejected the request: {0}")]
    Rejected(String),
    /// No attempt succeeded within the timeout. The request may have been applied.
    #[error("etcd request timed out after {timeout:?}; last error: {last}")]
    TimedOut {
        /// The timeout: how long the request was retried.
        timeout: Duration,
        /// The error of the last attempt.
        last: EtcdError,
    },
}

impl MachineError {
    /// A transaction that passed through etcd's Raft log had an older revision than an earlier response.
    pub const REVISION_DECREASED: Self = Self::Restored("its revision decreased");
}

/// Whether etcd applied a write of an owner that has since been fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteApplied {
    /// The write was not applied, and never will be.
    No,
    /// The write may have been applied. This can no longer be determined.
    Unknown,
}
