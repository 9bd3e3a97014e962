//! Online backups, integrity checks and restores.
//!
//! A backup streams the store as of its last synced batch, while the coordinator keeps serving. It holds the log's
//! segment files open and reads them twice. The first pass finds the latest position of each key, so a backup needs
//! only a few bytes of memory per key.
//!
//! `ratifyd restore` validates the whole backup and builds a store in `unfinished-restore/`. It checks that store and
//! moves it into place. The `STORE` file, which identifies a store, is moved last.
//!
//! The original store may have decided transactions after the backup was taken. The restored store therefore:
//!
//! - has a new UUID (its *cluster id*) and a new secret key for its log, and records the stores that it came from (its
//!   *lineage*);
//! - advances the clients' epochs, which are fencing tokens, and its load count (the number of starts) by 2^32;
//! - advances each client's *watermark*, the transaction id up to which an id without a record is treated as expired
//!   rather than new. Ids contain a timestamp, and the watermark moves to seven days after the clock and the newest id;
//! - drops `OPEN` transactions and removes the timeouts of `PREPARED` ones;
//! - blocks each client (a named writer of transactions) until an operator accepts it.
//!
//! `ratified_core::Restoration` makes these changes to the records.

// Backup:  `stream.rs` sends a snapshot of the store at a limited rate.
// Restore: `restore.rs` reads the backup (`read.rs`), writes a new store (`bulk_write.rs`) and checks it (`check.rs`).
// Import:  `legacy_import.rs` writes the records that `ratifyd-migrate` has read from an old format.

mod bulk_write;
mod check;
mod legacy_import;
mod read;
mod restore;
mod stream;

pub(crate) use bulk_write::write_contents;
#[cfg(feature = "postgres")]
pub(crate) use bulk_write::write_contents_after;
pub(crate) use check::check_records;
pub use check::{CheckReport, Finding, check};
#[doc(hidden)]
pub use legacy_import::import_legacy;
pub(crate) use restore::new_restoration;
pub use restore::{RestoreError, Restored, restore};
pub(crate) use stream::{StreamControl, stream_snapshot};

// Names of earlier releases.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use self::CheckReport as Checked;
