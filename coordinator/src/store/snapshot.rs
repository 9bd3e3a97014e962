//! A store as it was at one synced batch.

use super::{StoreError, Visit};

/// Receives the bytes read since the previous call. It may sleep to throttle reading, or return an error to stop it.
pub type Throttle<'a> = dyn FnMut(usize) -> Result<(), StoreError> + 'a;

/// A snapshot of a store at one synced batch. Later writes do not change it.
pub trait Snapshot: std::fmt::Debug + Send {
    /// The number of that batch.
    fn batch(&self) -> u64;

    /// Visits each key once, in no particular order.
    ///
    /// # Errors
    /// Reading or a callback failed. The records visited so far are incomplete.
    fn visit(&mut self, pace: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError>;
}
