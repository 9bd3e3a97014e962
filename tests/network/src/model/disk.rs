//! The coordinator's simulated store: a log of write batches, each of which sets or deletes some keys. It survives
//! crashes of the coordinator, but can lose data in the ways that a real disk can:
//!
//! - A crash may lose batches that were written but not synced.
//! - An unsynced batch that survives one crash is still not durable, like data in the page cache. The next crash may
//!   lose it. `load`, which reads the whole store when the coordinator starts, must therefore rewrite it durably.
//! - To compact the log, the coordinator writes every current key again in new batches. The disk then deletes all older
//!   batches. If the coordinator missed a key, that key is lost.

use std::{collections::BTreeMap, sync::Arc};

use ratified_coordinator::spi::store::{Batch, Change, Claim, Store, StoreError, StoreStatus, Visit, codec};
use ratified_core::Record;

use super::{entropy::Rng, world::World};
use crate::defects::SeededDefect;

/// Encoded keys and their values.
type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The coordinator compacts the log to keep it below a multiple of the live data plus this many bytes. The value is
/// small, so that a run has several compactions.
const SLACK_BYTES: u64 = 4000;

/// The contents of the disk.
#[derive(Debug, Default)]
pub struct DiskState {
    /// The entries that survive any crash.
    durable: Entries,
    /// The batches that produce `durable`. A load replaces them with one batch of all entries.
    durable_batches: Vec<Batch>,
    /// The log's sizes, from which the coordinator decides when to compact.
    status: Arc<StoreStatus>,
    /// The batches that are written but not yet durable, oldest first. They follow `durable_batches`.
    tail: Vec<TailBatch>,
    /// How many batches at the start of `tail` survived a crash without being synced. An earlier process wrote them, so
    /// this process's syncs do not cover them. `load` makes them durable and resets this to 0, unless the planted
    /// defect `LoadNotRewritten` is active.
    inherited_batches: usize,
    /// The number of the last batch that this process wrote, or 0 before the first.
    last_batch_number: u64,
    /// An injected fault: after this many successful operations, every load, write and sync fails.
    pub successes_before_failure: Option<u64>,
}

#[derive(Debug)]
struct TailBatch {
    batch: Batch,
    is_synced: bool,
}

impl DiskState {
    /// Moves the synced batches at the start of the tail to the durable state.
    fn apply_synced(&mut self) {
        let synced_count = self.tail.iter().take_while(|written| written.is_synced).count();
        for TailBatch { batch, .. } in self.tail.drain(..synced_count) {
            apply(&mut self.durable, &batch);
            // `rewritten_since` is set only in the last batch of a compaction, and is the number of the compaction's
            // first batch. Delete the batches before that one, and rebuild the entries from the rest.
            let compacted_since = batch.rewritten_since;
            self.durable_batches.push(batch);
            if let Some(first_kept) = compacted_since {
                self.durable_batches.retain(|batch| batch.number >= first_kept);
                self.durable.clear();
                for batch in &self.durable_batches {
                    apply(&mut self.durable, batch);
                }
            }
        }
        let bytes = self.durable_batches.iter().map(Batch::bytes).sum::<usize>() as u64;
        // The arguments are the log's size, and the size of the part that a compaction would delete, here all of it.
        self.status.set_log_bytes(bytes, bytes);
        self.status.set_slack_bytes(SLACK_BYTES);
    }

    /// Returns the entries that a load would read, including those that are not durable.
    fn readable_entries(&self) -> Entries {
        let mut entries = self.durable.clone();
        for written in &self.tail {
            apply(&mut entries, &written.batch);
        }
        entries
    }

    /// Simulates a crash, which loses a random suffix of the unsynced batches. Returns how many of them were lost, and
    /// how many survived.
    pub fn crash(&mut self, rng: &mut Rng) -> (u64, u64) {
        let unsynced = self.tail.iter().filter(|written| !written.is_synced).count() as u64;
        let kept = rng.below(unsynced + 1);
        // Keep every synced batch, and the first `kept` unsynced ones.
        let mut unsynced_seen = 0;
        self.tail.retain(|written| {
            if written.is_synced {
                return true;
            }
            unsynced_seen += 1;
            unsynced_seen <= kept
        });
        self.apply_synced();
        self.inherited_batches = self.tail.len();
        self.last_batch_number = 0;
        self.successes_before_failure = None;
        (unsynced - kept, kept)
    }

    /// Returns the client, id and state of each unfinished transaction that a load would find.
    pub fn unfinished_txns(&self) -> Vec<String> {
        let entries = self.readable_entries();
        let unfinished = entries.iter().filter_map(|(key, value)| match codec::decode(key, value) {
            Ok(codec::Entry::Record(Record::Transaction(client, id, txn))) => {
                Some(format!("{client} {id} {:?}", txn.state))
            }
            _ => None,
        });
        unfinished.collect()
    }

    /// Fails if the injected disk error is due. Otherwise counts down the operations that remain before it.
    fn fail_if_due(&mut self) -> Result<(), StoreError> {
        match &mut self.successes_before_failure {
            Some(0) => Err(StoreError::indeterminate("write or sync", "input/output error")),
            Some(remaining) => {
                *remaining -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

fn apply(entries: &mut Entries, batch: &Batch) {
    for change in &batch.changes {
        match &change.value {
            Some(value) => entries.insert(change.key.clone(), value.clone()),
            None => entries.remove(&change.key),
        };
    }
}

/// The coordinator's [`Store`] on top of the run's [`DiskState`].
#[derive(Clone)]
pub struct Disk(pub World);

impl Store for Disk {
    fn status(&self) -> Arc<StoreStatus> {
        self.0.disk().status.clone()
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let entries = self.0.disk().readable_entries();
        for (key, value) in &entries {
            visit(key, value)?;
        }
        let mut disk = self.0.disk();
        disk.fail_if_due()?;
        // The entries may include unsynced batches, and the coordinator is about to report them to clients. Make them
        // durable first. The planted defect skips this step, so that a second crash can lose data that a client has
        // seen.
        if self.0.defect != SeededDefect::LoadNotRewritten {
            let changes = entries.iter().map(|(key, value)| Change { key: key.clone(), value: Some(value.clone()) });
            disk.durable_batches = vec![Batch { changes: changes.collect(), ..Batch::default() }];
            disk.durable = entries;
            disk.tail.clear();
            disk.inherited_batches = 0;
        }
        Ok(())
    }

    /// Appends a batch without syncing it. `_claim` is the writer's fencing token, which this disk does not check.
    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let mut disk = self.0.disk();
        disk.fail_if_due()?;
        // A process must number its batches consecutively.
        assert!(disk.last_batch_number == 0 || batch.number == disk.last_batch_number + 1, "batch {}", batch.number);
        disk.last_batch_number = batch.number;
        disk.tail.push(TailBatch { batch, is_synced: false });
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let mut disk = self.0.disk();
        disk.fail_if_due()?;
        let inherited = disk.inherited_batches;
        for written in disk.tail.iter_mut().skip(inherited) {
            written.is_synced = true;
        }
        disk.apply_synced();
        Ok(())
    }
}
