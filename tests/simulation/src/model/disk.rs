//! The coordinator's simulated store: a log of batches on a disk that loses unsynced writes in a crash.
//!
//! - A batch is written atomically. A crash keeps a random prefix of the unsynced batches.
//! - An unsynced batch that survives a crash is readable but still not durable. This models a page cache that has
//!   marked the data as clean: a later sync does not write it, so the next crash may lose it. `load`, which reads the
//!   whole store when the coordinator starts, must therefore write the data again.
//! - In a compaction, the coordinator writes every current record again in new batches. The disk then drops all earlier
//!   batches, and rebuilds its contents from the rest. A record that the compaction skipped is lost, as in the real
//!   log.
//!
//! Each `ModelDefect` branch is a planted defect that the simulation must detect.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ratified_coordinator::spi::store::{Batch, Change, Claim, Store, StoreError, StoreStatus, Visit};

use super::rng::Rng;
use crate::{
    defects::model_defect::{ModelDefect, SeededDefect},
    invariants::CheckResult,
};

/// A point at which the coordinator can crash while it starts. A load reads the store, rewrites it, and then writes and
/// syncs a load record, which counts the starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadCrashPoint {
    /// The entries were read, but not rewritten.
    Reading,
    /// The entries were rewritten, but the load record was not written.
    Rewritten,
    /// The load record was written, but not synced.
    Written,
    /// The load record was synced.
    Synced,
}

/// The store's encoded keys and values.
type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The extra bytes that the log may hold before it needs compaction. The value is small so that most runs compact.
const SLACK_BYTES: u64 = 2000;

/// A batch in the *tail*: the end of the log, which is written but not yet durable.
#[derive(Debug)]
struct TailBatch {
    batch: Batch,
    /// Whether a sync has covered the batch. It still stays in the tail while an unsynced batch precedes it.
    is_synced: bool,
}

/// The disk's contents and its planned failures. The coordinator and the fault injection share it.
#[derive(Debug, Default)]
pub struct DiskState {
    /// The entries that survive any crash.
    durable_entries: Entries,
    /// The batches that produce `durable_entries`. A compaction drops the oldest, and a load replaces all with one.
    durable_batches: Vec<Batch>,
    /// The number of finished compactions.
    pub compactions: u64,
    /// The batches that are written but not yet durable, oldest first. They follow `durable_batches`.
    tail: Vec<TailBatch>,
    /// How many batches at the start of `tail` an earlier process wrote. A sync does not cover them.
    inherited_batches: usize,
    /// The number of the last batch that this process wrote, or 0 if it has written none.
    last_batch_number: u64,
    /// Where the next load crashes. The disk clears this field when the load reaches that point.
    pub load_crash_point: Option<LoadCrashPoint>,
    /// How many operations succeed before the planned failures begin.
    pub successes_before_failure: u64,
    /// How many operations then fail with an I/O error. Loads, writes and syncs all count.
    pub failures_left: u64,
    /// Describes the last batch whose number did not follow the previous one, which the `Store` contract forbids.
    contract_violation: Option<String>,
}

/// A handle to the disk. All clones share one [`DiskState`].
#[derive(Debug, Clone)]
pub struct Disk {
    state: Arc<Mutex<DiskState>>,
    status: Arc<StoreStatus>,
    defect: SeededDefect,
}

impl DiskState {
    /// Makes the synced batches at the start of the tail durable.
    fn apply_synced(&mut self) {
        let synced_count = self.tail.iter().take_while(|written| written.is_synced).count();
        for TailBatch { batch, .. } in self.tail.drain(..synced_count) {
            apply(&mut self.durable_entries, &batch);
            let compacted_since = batch.rewritten_since;
            self.durable_batches.push(batch);
            if let Some(first_kept) = compacted_since {
                // This batch finishes a compaction, which has written every record again since batch `first_kept`. Drop
                // the older batches, and rebuild the entries from the rest, so that a skipped record goes missing.
                self.durable_batches.retain(|batch| batch.number >= first_kept);
                self.durable_entries.clear();
                for kept in &self.durable_batches {
                    apply(&mut self.durable_entries, kept);
                }
                self.compactions += 1;
            }
        }
    }

    /// Returns whether the disk holds a batch that was never synced.
    pub fn has_unsynced(&self) -> bool {
        self.tail.iter().any(|written| !written.is_synced)
    }

    /// Returns the batches that a crash may lose, oldest first.
    pub fn unsynced(&self) -> impl Iterator<Item = &Batch> {
        self.tail.iter().filter(|written| !written.is_synced).map(|written| &written.batch)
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

impl Disk {
    /// Creates an empty disk. `defect` is the run's deliberate bug, which may be one of the disk.
    pub fn new(defect: SeededDefect) -> Self {
        let status = StoreStatus::default();
        status.set_slack_bytes(SLACK_BYTES);
        Self { state: Arc::default(), status: Arc::new(status), defect }
    }

    /// Locks and returns the disk's state.
    pub fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that the coordinator has numbered its batches consecutively.
    ///
    /// # Errors
    /// Names a batch that does not follow the previous one.
    pub fn check_contract(&self) -> CheckResult {
        self.state().contract_violation.clone().map_or(Ok(()), Err)
    }

    /// Calls `read` with the entries that survive any crash.
    pub fn with_synced<R>(&self, read: impl FnOnce(&Entries) -> R) -> R {
        read(&self.state().durable_entries)
    }

    /// Returns the entries that a starting process would read, including unsynced writes.
    pub fn readable_entries(&self) -> Entries {
        let state = self.state();
        let mut entries = state.durable_entries.clone();
        for written in &state.tail {
            apply(&mut entries, &written.batch);
        }
        entries
    }

    /// Simulates a crash, which loses a random suffix of the unsynced batches. Returns how many of them were lost and
    /// how many survived, in that order.
    pub fn crash(&self, rng: &mut Rng) -> (usize, usize) {
        let mut state = self.state();
        let unsynced_count = state.unsynced().count();
        let survivors = rng.below(unsynced_count as u64 + 1) as usize;
        // Keep every synced batch, and the first `survivors` unsynced ones.
        let mut unsynced_seen = 0;
        state.tail.retain(|written| {
            if written.is_synced {
                return true;
            }
            unsynced_seen += 1;
            unsynced_seen <= survivors
        });
        state.apply_synced();
        state.inherited_batches = state.tail.len();
        state.last_batch_number = 0;
        (unsynced_count - survivors, survivors)
    }

    /// Fails if the load is planned to crash at `point`.
    fn crash_if_planned(&self, point: LoadCrashPoint) -> Result<(), StoreError> {
        let mut state = self.state();
        if state.load_crash_point == Some(point) {
            state.load_crash_point = None;
            return Err(StoreError::indeterminate("load", "cut short"));
        }
        Ok(())
    }

    /// Fails if an I/O error is planned for this operation.
    fn fail_if_planned(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        if state.failures_left == 0 {
            return Ok(());
        }
        if state.successes_before_failure > 0 {
            state.successes_before_failure -= 1;
            return Ok(());
        }
        state.failures_left -= 1;
        Err(StoreError::indeterminate("write or sync", "input/output error"))
    }
}

impl Store for Disk {
    fn status(&self) -> Arc<StoreStatus> {
        self.status.clone()
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let entries = self.readable_entries();
        for (key, value) in &entries {
            visit(key, value)?;
        }
        self.crash_if_planned(LoadCrashPoint::Reading)?;
        self.fail_if_planned()?;
        if !self.defect.is(ModelDefect::LoadNotRewritten) {
            // The coordinator will report every entry that it has just read, including the unsynced ones. Make them all
            // durable, by replacing the log with one batch. The defect skips this, so a second crash can lose state
            // that the coordinator has since reported.
            let mut state = self.state();
            let changes = entries.iter().map(|(key, value)| Change { key: key.clone(), value: Some(value.clone()) });
            state.durable_batches = vec![Batch { changes: changes.collect(), ..Batch::default() }];
            state.durable_entries = entries;
            state.tail.clear();
            state.inherited_batches = 0;
        }
        self.crash_if_planned(LoadCrashPoint::Rewritten)
    }

    // The claim proves ownership of the store. This disk has one writer at a time, so it ignores the claim.
    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        self.fail_if_planned()?;
        let mut state = self.state();
        if state.last_batch_number > 0 && batch.number != state.last_batch_number + 1 {
            let order = format!("batch {} follows batch {}", batch.number, state.last_batch_number);
            state.contract_violation = Some(format!("the store gets its batches in order: {order}"));
        }
        state.last_batch_number = batch.number;
        state.tail.push(TailBatch { batch, is_synced: false });
        drop(state);
        // A crash point is set only during a load, so this can fail only the write of the load record.
        self.crash_if_planned(LoadCrashPoint::Written)
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.fail_if_planned()?;
        // Defect: the sync reports success and does nothing, so a crash can lose changes that were reported as durable.
        if !self.defect.is(ModelDefect::SyncSkipped) {
            let mut state = self.state();
            // Skip the unsynced batches of an earlier process. This models a page cache that has marked their pages as
            // clean although they never reached the disk.
            let inherited = state.inherited_batches;
            for written in state.tail.iter_mut().skip(inherited) {
                written.is_synced = true;
            }
            state.apply_synced();
            let log_bytes = state.durable_batches.iter().map(Batch::bytes).sum::<usize>() as u64;
            // The coordinator decides from these sizes when to compact. The arguments are the log's size, and the bytes
            // that a compaction would free.
            self.status.set_log_bytes(log_bytes, log_bytes);
        }
        self.crash_if_planned(LoadCrashPoint::Synced)
    }
}
