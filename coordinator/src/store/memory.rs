//! An in-memory store, whose contents are lost when the process ends.

use std::collections::BTreeMap;

use super::{Batch, Claim, Snapshot, Store, StoreError, Throttle, Visit};

/// A [`Store`] without durability, for tests and for applications that embed a coordinator and need none.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    last_batch: u64,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns every key and its value, in key order.
    pub fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.records.iter().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }
}

impl Store for MemoryStore {
    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.records.iter().try_for_each(|(key, value)| visit(key, value))
    }

    // The claim is a fencing token. No other process can reach this store, so it is ignored.
    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        self.last_batch = batch.number;
        for change in batch.changes {
            match change.value {
                Some(value) => self.records.insert(change.key, value),
                None => self.records.remove(&change.key),
            };
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    // Takes a snapshot for a backup.
    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        Ok(Box::new(self.clone()))
    }
}

/// A snapshot is a clone of the store, so later writes do not affect it.
impl Snapshot for MemoryStore {
    fn batch(&self) -> u64 {
        self.last_batch
    }

    fn visit(&mut self, throttle: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        for (key, value) in &self.records {
            throttle(key.len() + value.len())?;
            visit(key, value)?;
        }
        Ok(())
    }
}
