//! Progress, results and errors of a migration.

use std::{fmt, path::PathBuf};

use ratified_coordinator::spi::store::{
    StoreError,
    legacy::{ORIGINAL, command},
};
use thiserror::Error;

/// Progress of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// About to copy the old store.
    Copy,
    /// About to verify and read the copy.
    Read,
    /// A warning: the file `MARK`, which records the last synced batch, is missing or corrupt. A truncated journal
    /// cannot be detected without it.
    NoMark,
    /// Writing the new store.
    Write {
        /// Records written so far.
        done: u64,
        /// Records in the old store.
        total: u64,
    },
    /// About to move or copy this original file to the archive.
    Archive(&'static str),
    /// About to move this file of the new store into the data directory.
    Install(&'static str),
    /// About to remove the working directory.
    CleanUp,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy => f.write_str("copying the old store"),
            Self::Read => f.write_str("verifying and reading the copy"),
            Self::NoMark => {
                f.write_str("warning: MARK is missing or corrupt, so a truncated journal cannot be detected")
            }
            Self::Write { done, total } => write!(f, "wrote {done} of {total} records"),
            Self::Archive(name) => write!(f, "saving {name} in {ORIGINAL}"),
            Self::Install(name) => write!(f, "installing {name}"),
            Self::CleanUp => f.write_str("removing temporary files"),
        }
    }
}

/// The result of a successful run. In both cases the directory has the current format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// This run completed the migration.
    Migrated,
    /// The directory already had the current format.
    AlreadyCurrent,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Migrated => write!(f, "migrated; you can start ratifyd. The original files are in {ORIGINAL}"),
            Self::AlreadyCurrent => f.write_str("the store already has the current format; nothing was changed"),
        }
    }
}

/// Why a migration failed. The original files are intact after every error.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// The directory holds no store.
    #[error(
        "no store found in {}; pass the data_dir of the old coordinator. A new coordinator needs no migration",
        .0.display()
    )]
    NoStore(PathBuf),
    /// The old store has never written a record.
    #[error("the store in {} has no records; check the path, or start ratifyd on an empty directory", .0.display())]
    Empty(PathBuf),
    /// Another process holds the directory's lock.
    #[error("{} is in use by a coordinator or another migration; stop that process and retry", .0.display())]
    InUse(PathBuf),
    /// A file has a name that the migration needs.
    #[error(
        "{} already exists, and the migration needs that name; move it out of the data directory and retry",
        .0.display()
    )]
    Occupied(PathBuf),
    /// Archiving the old store would break the link that leads to it.
    #[error(
        "{} is a relative symbolic link, which moving would break; replace it with an absolute link and retry",
        .0.display()
    )]
    RelativeLink(PathBuf),
    /// A coordinator has opened the archived store, which may now be newer than the converted one.
    #[error(
        "{} was opened after it was archived and may hold newer outcomes. If jobs used it, run `{}` and serve that \
         directory; otherwise delete its LOCK file and retry",
        .0.display(),
        command(.0)
    )]
    OriginalReopened(PathBuf),
    /// The old store is damaged, or a file operation failed.
    #[error("{0}. The original files are intact; {remedy}", remedy = remedy(.0))]
    Store(#[from] StoreError),
}

fn remedy(error: &StoreError) -> &'static str {
    if error.is_io_error() { "fix the cause and retry" } else { "repair the directory or migrate an undamaged copy" }
}

impl MigrateError {
    /// Returns whether a file operation failed, for example on a full disk.
    pub fn is_io(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_io_error())
    }
}
