//! Online backups, integrity checks and restores.
//!
//! A backup streams the state at the last synced batch. It holds the segments open and reads them twice. The first pass finds
//! each key's latest position, so a backup needs only a few bytes of memory per key.
//!
//! `ratifyd restore` validates the whole backup and builds a store in `unfinished-restore/`. It checks that store and moves it
//! into place, `STORE` last. The original may have made decisions after the backup, so the restored store:
//!
//! - has a new cluster id and key, and records the stores that it came from;
//! - advances epochs and the load count by 2^32;
//! - advances eviction watermarks to seven days after the clock and the newest id;
//! - drops `OPEN` transactions and removes the timeouts of `PREPARED` ones;
//! - blocks each client until an operator accepts it.
//!
//! `ratified_core::Restoration` makes these changes to the records.

mod bulk_write;
mod check;
mod legacy_import;
mod read;
mod restore;
mod stream;

pub(crate) use bulk_write::fill;
#[cfg(feature = "postgres")]
pub(crate) use bulk_write::fill_after;
pub(crate) use check::check_map;
pub use check::{Checked, Finding, check};
#[doc(hidden)]
pub use legacy_import::import_legacy;
pub(crate) use restore::restoration;
pub use restore::{RestoreError, Restored, restore};
pub(crate) use stream::{Progress, send};
