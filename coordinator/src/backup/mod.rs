//! Online backups, integrity checks and restores.
//!
//! A restored store has a new identity, because the original may have made decisions after the backup.
//! `ratified_core::Restoration` describes how the records change.

mod check;
mod fill;
mod import;
mod restore;
mod send;
mod source;

pub(crate) use check::check_map;
pub use check::{Checked, Finding, check};
pub(crate) use fill::fill;
#[cfg(feature = "postgres")]
pub(crate) use fill::fill_after;
#[doc(hidden)]
pub use import::import_legacy;
pub(crate) use restore::restoration;
pub use restore::{RestoreError, Restored, restore};
pub(crate) use send::{Progress, send};
