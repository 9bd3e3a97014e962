//! The store double: a disk that loses what was not synced, and what only seemed to have survived.
//!
//! A batch is written whole or not at all. A crash keeps some prefix of the unsynced batches; those that survive were
//! still never synced, so the next crash may take them, unless the load rewrote them as the store's contract demands. What
//! came before a round of rewriting is given up when the round is done: what is there follows from the batches since.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use ratified_coordinator::store::{Batch, Change, Claim, Store, StoreError, StoreStatus, Visit};

use super::rng::Rng;
use crate::defects::model_defect::{ModelDefect, SeededDefect};

/// Where a load is cut short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadCrashPoint {
    /// After some of it was read; nothing was rewritten.
    Reading,
    /// Everything was rewritten, but the load record was not written.
    Rewritten,
    /// The load record was written, not synced.
    Written,
    /// The load record was synced.
    Synced,
}

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// As little that most runs see some rounds of rewriting.
const SLACK_BYTES: u64 = 2000;

/// The state of the disk, shared by the process that uses it and the world that breaks it.
#[derive(Debug, Default)]
pub struct DiskState {
    /// What no crash takes.
    base: Map,
    /// The batches that made it so, since the last round of rewriting began; a load leaves one that puts everything.
    history: Vec<Batch>,
    /// How often what came before a round was given up.
    pub compactions: u64,
    /// Written after that, oldest first, and whether a sync reached it.
    tail: Vec<(Batch, bool)>,
    /// How much of the tail was there when the process started: syncing the file again does not reach it.
    leftover: usize,
    last_batch: u64,
    /// Cut the next load here.
    pub load_crash_point: Option<LoadCrashPoint>,
    /// So many writes and syncs succeed before ...
    pub successes_before_failure: u64,
    /// ... so many fail.
    pub failures_left: u64,
    /// What the store was told wrongly.
    pub contract_violation: Option<String>,
}

/// A handle on the disk.
#[derive(Debug, Clone)]
pub struct Disk {
    state: Arc<Mutex<DiskState>>,
    status: Arc<StoreStatus>,
    faults: SeededDefect,
}

impl DiskState {
    fn apply_synced(&mut self) {
        let synced = self.tail.iter().take_while(|(_, synced)| *synced).count();
        for (batch, _) in self.tail.drain(..synced) {
            apply(&mut self.base, &batch);
            let since = batch.rewritten_since;
            self.history.push(batch);
            if let Some(since) = since {
                self.history.retain(|batch| batch.number >= since);
                self.base.clear();
                self.history.iter().for_each(|batch| apply(&mut self.base, batch));
                self.compactions += 1;
            }
        }
    }

    /// Whether something that was never synced is there.
    pub fn has_unsynced(&self) -> bool {
        self.tail.iter().any(|(_, synced)| !synced)
    }

    /// What a crash may or may not take.
    pub fn unsynced(&self) -> impl Iterator<Item = &Batch> {
        self.tail.iter().filter(|(_, synced)| !synced).map(|(batch, _)| batch)
    }
}

fn apply(map: &mut Map, batch: &Batch) {
    for change in &batch.changes {
        match &change.value {
            Some(value) => map.insert(change.key.clone(), value.clone()),
            None => map.remove(&change.key),
        };
    }
}

impl Disk {
    /// An empty disk.
    pub fn new(faults: SeededDefect) -> Self {
        let status = StoreStatus::default();
        status.set_slack_bytes(SLACK_BYTES);
        Self { state: Arc::default(), status: Arc::new(status), faults }
    }

    /// The state of the disk.
    pub fn state(&self) -> std::sync::MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What no crash takes.
    pub fn with_synced<R>(&self, look: impl FnOnce(&Map) -> R) -> R {
        look(&self.state().base)
    }

    /// What a process that starts now would read.
    pub fn readable_entries(&self) -> Map {
        let platter = self.state();
        let mut map = platter.base.clone();
        platter.tail.iter().for_each(|(batch, _)| apply(&mut map, batch));
        map
    }

    /// The process dies: some suffix of what was never synced is gone. Returns how many batches were lost and how
    /// many survived unsynced.
    pub fn crash(&self, rng: &mut Rng) -> (usize, usize) {
        let mut platter = self.state();
        let all = platter.unsynced().count();
        let kept = rng.below(all as u64 + 1) as usize;
        let mut seen = 0;
        platter.tail.retain(|(_, synced)| {
            seen += usize::from(!synced);
            *synced || seen <= kept
        });
        platter.apply_synced();
        platter.leftover = platter.tail.len();
        platter.last_batch = 0;
        (all - kept, kept)
    }

    fn cut_here(&self, cut: LoadCrashPoint) -> Result<(), StoreError> {
        let mut platter = self.state();
        if platter.load_crash_point == Some(cut) {
            platter.load_crash_point = None;
            return Err(StoreError::indeterminate("load", "cut short"));
        }
        Ok(())
    }

    fn fails(&self) -> Result<(), StoreError> {
        let mut platter = self.state();
        if platter.failures_left > 0 && platter.successes_before_failure > 0 {
            platter.successes_before_failure -= 1;
        } else if platter.failures_left > 0 {
            platter.failures_left -= 1;
            return Err(StoreError::indeterminate("write or sync", "input/output error"));
        }
        Ok(())
    }
}

impl Store for Disk {
    fn status(&self) -> Arc<StoreStatus> {
        self.status.clone()
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let map = self.readable_entries();
        map.iter().try_for_each(|(key, value)| visit(key, value))?;
        self.cut_here(LoadCrashPoint::Reading)?;
        self.fails()?;
        if !self.faults.is(ModelDefect::LoadNotRewritten) {
            let mut platter = self.state();
            let changes = map.iter().map(|(key, value)| Change { key: key.clone(), value: Some(value.clone()) });
            platter.history = vec![Batch { changes: changes.collect(), ..Batch::default() }];
            platter.base = map;
            platter.tail.clear();
            platter.leftover = 0;
        }
        self.cut_here(LoadCrashPoint::Rewritten)
    }

    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        self.fails()?;
        let mut platter = self.state();
        if platter.last_batch > 0 && batch.number != platter.last_batch + 1 {
            platter.contract_violation = Some(format!("batch {} after {}", batch.number, platter.last_batch));
        }
        platter.last_batch = batch.number;
        platter.tail.push((batch, false));
        drop(platter);
        self.cut_here(LoadCrashPoint::Written)
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.fails()?;
        if !self.faults.is(ModelDefect::SyncSkipped) {
            let mut platter = self.state();
            // The leftover of an earlier process looks clean to this one's sync.
            let leftover = platter.leftover;
            platter.tail.iter_mut().skip(leftover).for_each(|(_, synced)| *synced = true);
            platter.apply_synced();
            let bytes = platter.history.iter().map(Batch::bytes).sum::<usize>() as u64;
            self.status.set_log_bytes(bytes, bytes);
        }
        self.cut_here(LoadCrashPoint::Synced)
    }
}
