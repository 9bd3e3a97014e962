//! A backup's view of the log. Batches never change, so it needs no long transaction.

use std::{collections::HashSet, sync::Arc};

use super::{
    owner::Ownership,
    tables::{Order, Tables},
};
use crate::store::{Snapshot, StoreError, Throttle, Visit};

#[derive(Debug)]
pub(super) struct LogSnapshot {
    /// With a connection of its own.
    pub(super) tables: Tables,
    pub(super) ownership: Ownership,
    /// The store deletes no batches while this exists.
    pub(super) _pin: Arc<()>,
}

impl Snapshot for LogSnapshot {
    fn batch(&self) -> u64 {
        self.ownership.last_batch()
    }

    /// Reads the newest batch first, so that only keys stay in memory.
    fn visit(&mut self, pace: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut seen: HashSet<Box<[u8]>> = HashSet::new();
        self.tables.read_log("a backup", &self.ownership, Order::NewestFirst, &mut |_, bytes, changes| {
            pace(bytes)?;
            let mut newest = changes.into_iter().filter(|(key, _)| seen.insert((*key).into()));
            newest.try_for_each(|(key, value)| value.map_or(Ok(()), |value| visit(key, value)))
        })
    }
}
