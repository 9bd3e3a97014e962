//! A consistent view of a store, which a backup reads while the coordinator keeps writing.

use super::{StoreError, Visit};

/// Receives the bytes read since the previous call. It may sleep to throttle reading, or return an error to stop it.
pub type Throttle<'a> = dyn FnMut(usize) -> Result<(), StoreError> + 'a;

/// A snapshot of a store at one synced batch. Later writes do not change it.
pub trait Snapshot: std::fmt::Debug + Send {
    /// Returns the number of the last batch that the snapshot includes.
    fn batch(&self) -> u64;

    /// Visits each key once, in no particular order.
    ///
    /// # Errors
    /// Reading or a callback failed. The records visited so far are incomplete.
    fn visit(&mut self, throttle: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError>;
}
