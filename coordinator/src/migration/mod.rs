//! Migrates a store (all of a coordinator's durable data) between a data directory and etcd or PostgreSQL. Also resumes
//! a store after etcd or PostgreSQL has lost writes.
//!
//! # Migrating
//!
//! The command is `ratifyd move`, so "move" in names means migration. It copies the records, and keeps their ages, the
//! store's UUID and the history of the store's recent starts. Jobs therefore recognize the migrated store as the one
//! that they used before.
//!
//! At most one copy can be served at any time, because the destination is enabled only after the source is *retired*,
//! that is, permanently disabled. A retired directory contains a `MOVED` file, and a retired store in a database is
//! marked there.
//!
//! An interrupted migration is safe to repeat. Both copies carry the migration's random id (its *nonce*), by which a
//! repeated command recognizes its own copy. The source can be served until the copy is verified and the source is
//! retired. After an interruption in the last step, neither copy can be served until the migration is repeated.
//! Repeating a finished migration succeeds, and the command exits with 0.
//!
//! # Resuming after lost writes
//!
//! `accept_restore` changes the records as [restoring a backup](crate::backup) does, in one atomic write per partition.
//! It is also safe to repeat.

// Each direction (`to_etcd.rs`, `to_dir.rs`, `postgres/`) takes the same steps, which `Step` reports:
//
// 1. Read. Lock or claim the source, and read all its records.
// 2. Write. Mark the destination as importing, and write the records.
// 3. Verify (`Compare`). Read the destination back and compare it.
// 4. Retire (`Retire`). Mark the source as moved. From here on, it cannot be served.
// 5. Enable. Mark the destination as ready.
//
// `etcd_session.rs` and `copy.rs` contain the shared code. `accept_restore.rs` resumes a restored etcd.

mod accept_restore;
mod copy;
mod error;
mod etcd_session;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod to_dir;
mod to_etcd;

use std::fmt;

use ratified_protocol::StoreId;

pub use self::{
    accept_restore::{Accepted, accept_restore},
    error::MoveError,
    to_dir::to_dir,
    to_etcd::to_etcd,
};

/// The result of a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The store's id after the migration.
    pub store: StoreId,
    /// The number of records copied; `None` if an earlier attempt copied them.
    pub records: Option<u64>,
}

/// A progress report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The current step.
    pub step: Step,
    /// The number of completed units. The unit is a record, unless the [`Step`] documents another one.
    pub done: u64,
    /// The total number of units.
    pub total: u64,
}

/// The steps of an operation, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Connecting to etcd. The units are seconds until the timeout.
    Connect,
    /// Waiting for the leases of stopped coordinators to expire.
    Wait,
    /// Reading the source.
    Read,
    /// Writing the destination.
    Write,
    /// Verifying the destination.
    Compare,
    /// Recording the restore. The units are partitions.
    Accept,
    /// Retiring the source, so that it can no longer be served.
    Retire,
    /// Enabling the destination.
    Enable,
}

/// A progress callback, called at the start of each step and periodically during it.
pub type ProgressCallback<'a> = dyn FnMut(Progress) + 'a;

impl Step {
    fn started(self, total: u64) -> Progress {
        Progress { step: self, done: 0, total }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, done, total } = self;
        match step {
            Step::Connect => write!(f, "connecting to etcd: {done} s of at most {total} s"),
            Step::Wait => f.write_str("waiting for the coordinators to stop"),
            Step::Read => f.write_str("reading the source"),
            Step::Write => write!(f, "writing: {done} of {total} records"),
            Step::Compare => write!(f, "verifying: {done} of {total} records"),
            Step::Accept => write!(f, "restoring: {done} of {total} partitions"),
            Step::Retire => f.write_str("retiring the source"),
            Step::Enable => f.write_str("enabling the store"),
        }
    }
}
