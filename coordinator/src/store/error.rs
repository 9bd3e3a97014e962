//! Storage errors. Each has an [`ErrorKind`], which shows whether the failed operation may have taken effect.

use std::path::PathBuf;

use thiserror::Error;

/// What the caller must do after a [`StoreError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another coordinator has taken over the store. Stop using it.
    LostOwnership,
    /// The operation did not happen. Fix the cause before retrying.
    Rejected,
    /// The operation may have happened. Load the store again to find out.
    Indeterminate,
}

/// A storage error. Only [`StoreError::Indeterminate`] leaves the result unknown.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process holds the data directory's lock.
    #[error(
        "{} is in use by another coordinator; stop that one first, or give this one a data directory of its own",
        path.display()
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The stored data is corrupt or has an unknown format.
    #[error("damaged or unknown data at {place}: {problem}")]
    Damaged {
        /// The location: a file and an offset, or a key.
        place: String,
        /// A description of the damage.
        problem: String,
    },
    /// The directory is neither empty nor a store. It was not modified.
    #[error(
        "{} is not a Ratified data directory: it contains {}; set data_dir to an existing store or an empty directory",
        path.display(),
        found.display()
    )]
    Foreign {
        /// The configured directory.
        path: PathBuf,
        /// An unexpected entry in it.
        found: PathBuf,
    },
    /// The store was migrated elsewhere, a migration into this directory is unfinished, or the directory has a legacy
    /// format.
    #[error("{} must not be served: {notice}", path.display())]
    Moved {
        /// The data directory.
        path: PathBuf,
        /// The new location or the remedy.
        notice: String,
    },
    /// Acknowledged batches (atomic writes) are missing from the log. Nothing was modified; restore a backup.
    #[error(
        "acknowledged data is missing: the store ends at batch {stored}, but batch {marked} had been synced; \
         nothing was changed"
    )]
    Missing {
        /// The last batch in the store.
        stored: u64,
        /// The last batch that is known to have been synced, according to the `MARK` file.
        marked: u64,
    },
    /// The store was rolled back. It must not be served until an operator has dealt with the loss.
    #[error("the store has lost acknowledged writes, as after a restore from an older snapshot: {problem}")]
    Restored {
        /// How the rollback was detected, and the remedy.
        problem: &'static str,
    },
    /// Another coordinator has taken over the store.
    #[error("another coordinator has taken over the store: load {found} supersedes load {ours}")]
    LostOwnership {
        /// The load number of this coordinator. Each start of a coordinator on the store gets a higher one.
        ours: u64,
        /// The load number of the store's new owner.
        found: u64,
    },
    /// The store rejected the operation.
    #[error("{action} was rejected: {problem}")]
    Rejected {
        /// The operation.
        action: &'static str,
        /// The cause.
        problem: String,
    },
    /// A file operation failed before anything was served.
    #[error("{action} {}: {source}", path.display())]
    File {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// A write or sync failed, and may or may not have reached the disk.
    #[error("{action} failed and may or may not be durable: {problem}")]
    Indeterminate {
        /// The operation.
        action: &'static str,
        /// The cause.
        problem: String,
    },
}

impl StoreError {
    /// Creates a [`StoreError::Damaged`].
    pub fn damaged(place: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Damaged { place: place.into(), problem: problem.into() }
    }

    /// Creates a [`StoreError::Indeterminate`], for an operation that may have taken effect.
    pub fn indeterminate(action: &'static str, problem: impl ToString) -> Self {
        Self::Indeterminate { action, problem: problem.to_string() }
    }

    /// Creates a [`StoreError::Rejected`], for an operation that did not take effect.
    pub fn rejected(action: &'static str, problem: impl ToString) -> Self {
        Self::Rejected { action, problem: problem.to_string() }
    }

    /// Returns whether the cause is an I/O failure rather than the stored data.
    pub fn is_io_error(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Indeterminate { .. })
    }

    /// Returns the kind of the error, which determines what the caller must do.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::LostOwnership { .. } => ErrorKind::LostOwnership,
            Self::Indeterminate { .. } => ErrorKind::Indeterminate,
            Self::Locked { .. }
            | Self::Foreign { .. }
            | Self::Moved { .. }
            | Self::Damaged { .. }
            | Self::Missing { .. }
            | Self::Restored { .. }
            | Self::Rejected { .. }
            | Self::File { .. } => ErrorKind::Rejected,
        }
    }
}
