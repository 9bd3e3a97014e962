//! A snapshot of the PostgreSQL log for a backup. The log's rows never change, so it needs no long transaction.

use std::{collections::HashSet, sync::Arc};

use super::{
    owner::Ownership,
    tables::{Order, Tables},
};
use crate::store::{Snapshot, StoreError, Throttle, Visit};

#[derive(Debug)]
pub(super) struct LogSnapshot {
    /// Access to the store's tables, through a separate connection so that the backup does not delay writes.
    pub(super) tables: Tables,
    /// This coordinator's fencing token and the last batch of the log, as of the snapshot.
    pub(super) ownership: Ownership,
    /// Never read. The store checks the reference count, and deletes no batches while a snapshot holds a clone.
    pub(super) _pin: Arc<()>,
}

impl Snapshot for LogSnapshot {
    fn batch(&self) -> u64 {
        self.ownership.last_batch()
    }

    /// Reads the newest batch first. The first change to each key is then its latest, so only keys stay in memory.
    fn visit(&mut self, throttle: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut seen_keys: HashSet<Box<[u8]>> = HashSet::new();
        // "a backup" names the operation in errors. The callback gets each batch's number, size and changes.
        self.tables.read_log("a backup", &self.ownership, Order::NewestFirst, &mut |_, bytes, changes| {
            throttle(bytes)?;
            for (key, value) in changes {
                let is_latest_change = seen_keys.insert(key.into());
                if is_latest_change && let Some(value) = value {
                    visit(key, value)?;
                }
            }
            Ok(())
        })
    }
}
