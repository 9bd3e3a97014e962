//! Runs one log compaction of a partition in etcd.
//!
//! Changes to records are appended to the log in atomic *batches*. Compaction copies the latest value of each changed
//! record to the map, and then deletes the log entries that it has copied.
//!
//! The copying can take many etcd transactions, so a crash can leave the map partly updated. That is harmless, because
//! the log is truncated last. The next owner replays the log over the map, which sets every changed record to its
//! latest value again. For the same reason, only batches that etcd has acknowledged are compacted: the map must never
//! hold a change that the log might lack.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{
    etcd::{Compare, KeyRange, Op, PageSize, Txn, TxnResponse},
    limits::{CELL_PAGE, MAX_COMPACTION_TXN_BYTES, MAX_TXN_OPERATIONS},
    machine::{Machine, MachineError, Progress, WriteApplied},
    ownership::FencingToken,
    schema::{Cell, CompactionState, Layout, Record, Seq, map_key},
};

// If a condition (*compare*) of a write fails, etcd runs two reads instead. These are their indexes in the response.
const CLAIM_READ: usize = 0;
const COMPACTION_STATE_READ: usize = 1;

/// Writes the latest value of each changed record to the map in several transactions, then truncates the log.
///
/// Each write is conditional on two values in etcd:
///
/// - The partition's *claim*, the value that names its owner. A new owner replaces it, so etcd rejects the writes of a
///   former owner.
/// - A counter that every compaction write increments. This rejects a delayed duplicate from the same owner. Suppose
///   that one compaction writes `a = 1`, and the next writes `a = 2` and deletes that change from the log. Without the
///   counter, a late copy of the first write would lose `a = 2` permanently.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CompactLog {
    /// The partition, and this owner's claim on it.
    token: FencingToken,
    /// The write counter (`done`) and the log's first position (`log_from`), as of the last acknowledged write.
    state: CompactionState,
    /// The changes that have not yet been turned into etcd operations, by map key.
    pending: BTreeMap<Bytes, MapChange>,
    /// The etcd operations to write next.
    ready: VecDeque<Op>,
    stage: Stage,
    /// The position of the newest compacted batch's first entry. The truncation stops there, because the next append is
    /// conditional on the previous entry still existing (see `log/append.rs`).
    keep_from: Seq,
    /// The number of the newest batch that this compaction covers.
    last_batch: u64,
    /// The number of keys per read in `Stage::ReadCells`.
    cell_page: PageSize,
}

/// The change to one key of the map. A value of `None` deletes the record.
///
/// Most records have their own key. To save keys, some small records of one client (a named writer) share a single etcd
/// value, called a *cell*. Changing one of them means reading the cell, updating it, and writing it back.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum MapChange {
    /// The new value of a record that has its own key.
    Record(Option<Bytes>),
    /// The new values of some records in a cell, by record key.
    Cell(BTreeMap<Bytes, Option<Bytes>>),
}

/// The next transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// Read the cells with these map keys, in order to merge their changes into them.
    ReadCells(Vec<Bytes>),
    /// Write this many operations from the front of `ready`.
    Write(usize),
    /// Delete the compacted log entries.
    Truncate,
}

/// The result of a compaction, to be passed to [`Log::finish_compaction`](crate::log::Log::finish_compaction).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FinishedCompaction {
    pub(crate) state: CompactionState,
    /// The number of the newest batch whose changes are in the map.
    pub(crate) last_batch: u64,
}

impl CompactLog {
    /// Creates a compaction. `changes` has the key and latest value of each record, with `None` for a deleted record.
    /// `layout` determines which records are stored in cells.
    pub(crate) fn new(
        token: FencingToken,
        layout: Layout,
        state: CompactionState,
        changes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
        keep_from: Seq,
        last_batch: u64,
    ) -> Self {
        let mut pending = BTreeMap::new();
        for (record_key, value) in changes {
            let key = map_key(layout, &record_key);
            if Cell::is_cell_key(&key) {
                let change = pending.entry(key).or_insert_with(|| MapChange::Cell(BTreeMap::new()));
                if let MapChange::Cell(cell_changes) = change {
                    cell_changes.insert(record_key, value);
                }
            } else {
                pending.insert(key, MapChange::Record(value));
            }
        }
        let mut compaction = Self {
            token,
            state,
            pending,
            ready: VecDeque::new(),
            stage: Stage::Truncate,
            keep_from,
            last_batch,
            cell_page: PageSize::new(CELL_PAGE),
        };
        compaction.plan_next_stage();
        compaction
    }

    /// Reuses the compaction's writes to import data: fills the empty map of a new partition with `map`.
    ///
    /// There are no stored cells to merge with. The caller has already encoded each cell, so it is written like a plain
    /// record. The final truncation stops at position 0, and so deletes nothing.
    pub(crate) fn for_import(token: FencingToken, map: BTreeMap<Bytes, Bytes>) -> Self {
        let mut compaction = Self {
            token,
            state: CompactionState::default(),
            pending: map.into_iter().map(|(key, value)| (key, MapChange::Record(Some(value)))).collect(),
            ready: VecDeque::new(),
            stage: Stage::Truncate,
            keep_from: Seq(0),
            last_batch: 0,
            cell_page: PageSize::new(CELL_PAGE),
        };
        compaction.plan_next_stage();
        compaction
    }

    /// Returns the number of map keys that remain to be written.
    pub fn remaining_keys(&self) -> usize {
        self.pending.len() + self.ready.len()
    }

    /// Chooses the next transaction. Changes move from `pending` to `ready` until they fill a write or none are left.
    fn plan_next_stage(&mut self) {
        self.stage = loop {
            let (op_count, is_full) = self.next_write_size();
            let is_last_write = self.pending.is_empty() && op_count > 0;
            if is_full || is_last_write {
                break Stage::Write(op_count);
            }
            if self.pending.is_empty() {
                break Stage::Truncate;
            }
            let cell_keys = self.next_cell_keys();
            if !cell_keys.is_empty() {
                break Stage::ReadCells(cell_keys);
            }
            // The first pending change is not to a cell, so it needs no read.
            if let Some((key, MapChange::Record(value))) = self.pending.pop_first() {
                self.ready.push_back(self.write_op(&key, value));
            }
        };
    }

    /// Returns how many operations from `ready` fit in one transaction, and whether that transaction is full.
    fn next_write_size(&self) -> (usize, bool) {
        let mut bytes = 0;
        for (count, op) in self.ready.iter().enumerate() {
            bytes += op.bytes();
            // One operation is reserved for the compaction state.
            let is_at_op_limit = count + 1 == MAX_TXN_OPERATIONS;
            // The first operation is always included, whatever its size.
            let is_over_byte_limit = count > 0 && bytes > MAX_COMPACTION_TXN_BYTES;
            if is_at_op_limit || is_over_byte_limit {
                return (count, true);
            }
        }
        (self.ready.len(), false)
    }

    fn next_cell_keys(&self) -> Vec<Bytes> {
        let cells = self.pending.iter().take_while(|(_, change)| matches!(change, MapChange::Cell(_)));
        cells.map(|(key, _)| key.clone()).take(self.cell_page.key_count()).collect()
    }

    fn write_op(&self, key: &[u8], value: Option<Bytes>) -> Op {
        let etcd_key = self.token.keys().record(self.token.partition(), key);
        match value {
            Some(value) => Op::put(etcd_key, value),
            None => Op::Delete(KeyRange::one(etcd_key)),
        }
    }

    /// Applies the pending changes to the cells that were just read, and queues the writes of those cells.
    fn merge_cells(&mut self, cell_keys: Vec<Bytes>, response: &TxnResponse) -> Result<(), MachineError> {
        for (index, key) in cell_keys.into_iter().enumerate() {
            let mut cell = match response.value(index) {
                Some(bytes) => Cell::decode(&key, bytes)?,
                None => Cell::default(),
            };
            if let Some(MapChange::Cell(changes)) = self.pending.remove(&key) {
                for (record_key, value) in changes {
                    match value {
                        Some(value) => cell.0.insert(record_key, value),
                        None => cell.0.remove(&record_key),
                    };
                }
            }
            let value = (!cell.0.is_empty()).then(|| cell.encode());
            self.ready.push_back(self.write_op(&key, value));
        }
        Ok(())
    }

    fn next_state(&self) -> CompactionState {
        // `log_from` is the first position of the log, and only the truncation moves it. `done` counts the writes.
        let log_from = if self.stage == Stage::Truncate { self.keep_from } else { self.state.log_from };
        CompactionState { done: self.state.done.saturating_add(1), log_from }
    }

    /// Checks that etcd applied the current write, in this attempt or an earlier one.
    fn check_applied(&self, response: &TxnResponse) -> Result<(), MachineError> {
        let claim = response.value(CLAIM_READ);
        let stored_state = response.value(COMPACTION_STATE_READ);
        if response.succeeded {
            Ok(())
        } else if !self.token.is_same_claim(claim) {
            Err(self.token.fenced_error(claim, WriteApplied::Unknown))
        } else if stored_state == Some(&self.next_state().encode()) {
            // The counter has the value that this write stores, so an earlier attempt succeeded and lost its response.
            Ok(())
        } else {
            // The counter has neither the old value nor the new one. The claim is unchanged, so no other node can have
            // written it. The only explanation left is that etcd was restored from a snapshot.
            Err(MachineError::Restored("the log compaction counter differs from the owner's"))
        }
    }
}

impl Machine for CompactLog {
    type Done = FinishedCompaction;

    fn command(&self) -> Txn {
        let keys = self.token.keys();
        let partition = self.token.partition();
        let mut then: Vec<_> = match &self.stage {
            Stage::ReadCells(cell_keys) => {
                let reads = cell_keys.iter().map(|key| Op::get(keys.record(partition, key)));
                return Txn { then: reads.collect(), ..Txn::default() };
            }
            Stage::Write(op_count) => self.ready.iter().take(*op_count).cloned().collect(),
            Stage::Truncate => {
                let from = keys.entry(partition, self.state.log_from);
                let to = keys.entry(partition, self.keep_from);
                vec![Op::Delete(KeyRange { from, to: Some(to) })]
            }
        };
        // Every write also increments the count of compaction writes, and requires the claim and the old count.
        let state_key = keys.compaction_state(partition);
        then.push(Op::put(state_key.clone(), self.next_state().encode()));
        Txn {
            compares: vec![self.token.claim_compare(), Compare::Equals(state_key.clone(), self.state.encode())],
            then,
            otherwise: vec![Op::get(self.token.claim_key()), Op::get(state_key)],
        }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<FinishedCompaction>, MachineError> {
        if let Stage::ReadCells(cell_keys) = &mut self.stage {
            let cell_keys = std::mem::take(cell_keys);
            self.cell_page.adapt((0..cell_keys.len()).flat_map(|index| response.key_values(index)));
            self.merge_cells(cell_keys, &response)?;
            self.plan_next_stage();
            return Ok(Progress::Continue);
        }
        self.check_applied(&response)?;
        self.state = self.next_state();
        if let Stage::Write(op_count) = self.stage {
            self.ready.drain(..op_count);
            self.plan_next_stage();
            return Ok(Progress::Continue);
        }
        Ok(Progress::Done(FinishedCompaction { state: self.state, last_batch: self.last_batch }))
    }

    /// Reads fewer cells at once, because etcd's response was too large. Returns `false` if the read cannot shrink.
    fn shrink(&mut self) -> bool {
        let Stage::ReadCells(cell_keys) = &mut self.stage else { return false };
        let has_shrunk = self.cell_page.shrink();
        cell_keys.truncate(self.cell_page.key_count());
        has_shrunk
    }
}
