//! Online backups, integrity checks and restores.
//!
//! A backup streams the store as of its last synced batch, while the coordinator keeps serving. It holds the log's
//! segment files open and reads them twice. The first pass finds the latest position of each key, so a backup needs
//! only a few bytes of memory per key.
//!
//! `ratifyd restore` validates the whole backup and builds a store in `unfinished-restore/`. It checks that store and
//! moves it into place. The `STORE` file, which identifies a store, is moved last.
//!
//! The original store may have issued epochs and decided transactions after the backup was taken. The restored store
//! must neither repeat nor contradict those. It therefore:
//!
//! - has a new UUID and a new secret key for its log, and records the stores that it came from;
//! - adds 2^32 to each client's epoch, which fences all earlier owners of that client (a named writer of transactions);
//! - adds 2^32 to its own number of starts, so that it reuses none of the original's;
//! - treats all transaction ids that the original may have accepted as used. An id contains a timestamp, so this covers
//!   the ids up to seven days after the current time or after the client's newest id, whichever is later;
//! - drops `OPEN` transactions and removes the timeouts of `PREPARED` ones, because the original may have committed
//!   them;
//! - blocks each client until an operator accepts the possible loss of its transactions.
//!
//! `ratified_core::Restoration` makes these changes to the records.

// Backup:  `stream.rs` sends a snapshot of the store at a limited rate.
// Restore: `restore.rs` reads the backup (`read.rs`), writes a new store (`bulk_write.rs`) and checks it (`check.rs`).
// Import:  `legacy_import.rs` writes the records that `ratifyd-migrate` has read from an old format.

mod bulk_write;
pub(crate) mod check;
pub(crate) mod legacy_import;
mod read;
mod restore;
mod stream;

pub(crate) use bulk_write::write_contents;
#[cfg(feature = "postgres")]
pub(crate) use bulk_write::write_contents_after;
pub(crate) use check::{Finding, check_records};
pub(crate) use restore::new_restoration;
pub use restore::{RestoreError, Restored, restore};
pub(crate) use stream::{StreamControl, stream_snapshot};
