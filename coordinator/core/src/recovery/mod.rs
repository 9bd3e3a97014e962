//! Loading, restoring and migrating a store.
//!
//! - `load.rs` rebuilds the state machine from stored records at startup. Each such start is called a *load*.
//! - `validation.rs` rejects records that contradict each other.
//! - `load_history.rs` remembers recent loads, to detect a store that was replaced by an older copy.
//! - `restore.rs` adjusts the records of a backup, so that no epoch or transaction id is used twice.
//! - `migration.rs` splits a store into the partitions of a cluster, or joins partitions into one store.

mod load;
mod load_history;
mod migration;
mod restore;
mod validation;

pub use self::{
    load::{Recovery, RecoveryError},
    load_history::LoadHistory,
    migration::StorePart,
    restore::{LineageFull, Restoration},
};
