//! Folding: what the log says last of each record goes to the map, then the log is cut.
//!
//! A fold that dies half-way leaves a map that is ahead in places, and the whole log: replayed over it, it ends right. So the
//! log is cut last, and only what is acknowledged is folded.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{
    etcd::{Compare, KeyRange, Op, PageSize, Txn, TxnResponse},
    limits::{CELL_PAGE, MAX_COMPACTION_TXN_BYTES, MAX_TXN_OPERATIONS},
    machine::{Machine, MachineError, Progress, WriteApplied},
    ownership::FencingToken,
    schema::{Cell, CompactionState, Layout, Record, Seq, map_key},
};

/// Writes the last change of each record to the map, some at a time, then cuts the log. Each write is bound to the claim and
/// to the count of the writes before it: a late one of an earlier fold would otherwise set a record back whose log is gone.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CompactLog {
    token: FencingToken,
    state: CompactionState,
    /// By the keys of the map; what is to be done to each.
    rest: BTreeMap<Bytes, Change>,
    /// To be written next.
    ready: VecDeque<Op>,
    stage: Stage,
    /// The newest batch stays in the log, whole: the next entry is bound to the one before it.
    keep_from: Seq,
    last_batch: u64,
    page: PageSize,
}

/// What is done to a key of the map.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Change {
    Record(Option<Bytes>),
    Cell(BTreeMap<Bytes, Option<Bytes>>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// Reads these cells, to merge the changes into them.
    Read(Vec<Bytes>),
    /// Writes the first so many of those that are ready.
    Write(usize),
    Cut,
}

/// A fold that is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FinishedCompaction {
    pub(crate) state: CompactionState,
    /// The newest batch that is in the map.
    pub(crate) last_batch: u64,
}

impl CompactLog {
    pub(crate) fn new(
        hold: FencingToken,
        layout: Layout,
        folds: CompactionState,
        changes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
        keep_from: Seq,
        through: u64,
    ) -> Self {
        let mut rest = BTreeMap::new();
        for (record, value) in changes {
            let key = map_key(layout, &record);
            if !Cell::is_cell_key(&key) {
                rest.insert(key, Change::Record(value));
            } else if let Change::Cell(cell) = rest.entry(key).or_insert_with(|| Change::Cell(BTreeMap::new())) {
                cell.insert(record, value);
            }
        }
        let mut folding = Self {
            token: hold,
            state: folds,
            rest,
            ready: VecDeque::new(),
            stage: Stage::Cut,
            keep_from,
            last_batch: through,
            page: PageSize::new(CELL_PAGE),
        };
        folding.go_on();
        folding
    }

    /// Fills the map of a partition that was just begun: nothing is there to merge with, and its log stays.
    pub(crate) fn for_import(hold: FencingToken, changes: BTreeMap<Bytes, Bytes>) -> Self {
        let rest = changes.into_iter().map(|(key, value)| (key, Change::Record(Some(value)))).collect();
        let (folds, ready, keep_from) = (CompactionState::default(), VecDeque::new(), Seq(0));
        let mut folding = Self {
            token: hold,
            state: folds,
            rest,
            ready,
            stage: Stage::Cut,
            keep_from,
            last_batch: 0,
            page: PageSize::new(CELL_PAGE),
        };
        folding.go_on();
        folding
    }

    /// How many keys of the map are still to be written.
    pub fn remaining_keys(&self) -> usize {
        self.rest.len() + self.ready.len()
    }

    /// Decides what is next: as much as a transaction takes is read, then written.
    fn go_on(&mut self) {
        self.stage = loop {
            let (count, is_full) = self.writable();
            if is_full || (self.rest.is_empty() && count > 0) {
                break Stage::Write(count);
            }
            if self.rest.is_empty() {
                break Stage::Cut;
            }
            let cells = self.take_some();
            if !cells.is_empty() {
                break Stage::Read(cells);
            }
        };
    }

    /// How many of those that are ready one transaction takes, and whether it takes no more.
    fn writable(&self) -> (usize, bool) {
        let mut bytes = 0;
        for (count, op) in self.ready.iter().enumerate() {
            bytes += op.bytes();
            // The count of the folds is written as well.
            if count + 1 == MAX_TXN_OPERATIONS || (count > 0 && bytes > MAX_COMPACTION_TXN_BYTES) {
                return (count, true);
            }
        }
        (self.ready.len(), false)
    }

    /// Readies the next records, up to some cells that have to be read first: their keys.
    fn take_some(&mut self) -> Vec<Bytes> {
        let cells = self.rest.iter().take_while(|(_, change)| matches!(change, Change::Cell(_)));
        let cells: Vec<_> = cells.map(|(key, _)| key.clone()).take(self.page.key_count()).collect();
        if cells.is_empty()
            && let Some((key, Change::Record(value))) = self.rest.pop_first()
        {
            self.ready.push_back(self.change(&key, value));
        }
        cells
    }

    fn change(&self, key: &[u8], value: Option<Bytes>) -> Op {
        let key = self.token.keys().record(self.token.partition(), key);
        value.map_or_else(|| Op::Delete(KeyRange::one(key.clone())), |value| Op::put(key.clone(), value))
    }

    fn merge(&mut self, cells: Vec<Bytes>, answer: &TxnResponse) -> Result<(), MachineError> {
        for (place, key) in cells.into_iter().enumerate() {
            let mut cell = match answer.value(place) {
                Some(bytes) => Cell::decode(&key, bytes)?,
                None => Cell::default(),
            };
            if let Some(Change::Cell(changes)) = self.rest.remove(&key) {
                for (record, value) in changes {
                    match value {
                        Some(value) => cell.0.insert(record, value),
                        None => cell.0.remove(&record),
                    };
                }
            }
            let value = (!cell.0.is_empty()).then(|| cell.encode());
            self.ready.push_back(self.change(&key, value));
        }
        Ok(())
    }

    /// The count once the write at hand has landed.
    fn next_folds(&self) -> CompactionState {
        let log_from = if self.stage == Stage::Cut { self.keep_from } else { self.state.log_from };
        CompactionState { done: self.state.done.saturating_add(1), log_from }
    }

    fn check_landed(&self, answer: &TxnResponse) -> Result<(), MachineError> {
        let (claim, folds) = (answer.value(0), answer.value(1));
        if answer.succeeded {
            Ok(())
        } else if !self.token.is_same_claim(claim) {
            Err(self.token.fenced_error(claim, WriteApplied::Unknown))
        } else if folds == Some(&self.next_folds().encode()) {
            // An earlier attempt has landed, and its answer was lost.
            Ok(())
        } else {
            Err(MachineError::Restored("the log compaction counter differs from the owner's"))
        }
    }
}

impl Machine for CompactLog {
    type Done = FinishedCompaction;

    fn command(&self) -> Txn {
        let (keys, partition) = (self.token.keys(), self.token.partition());
        let mut then: Vec<_> = match &self.stage {
            Stage::Read(cells) => {
                let cells = cells.iter().map(|key| Op::get(keys.record(partition, key)));
                return Txn { then: cells.collect(), ..Txn::default() };
            }
            Stage::Write(count) => self.ready.iter().take(*count).cloned().collect(),
            Stage::Cut => {
                let (from, to) = (self.state.log_from, self.keep_from);
                let cut = KeyRange { from: keys.entry(partition, from), to: Some(keys.entry(partition, to)) };
                vec![Op::Delete(cut)]
            }
        };
        let count = keys.compaction_state(partition);
        then.push(Op::put(count.clone(), self.next_folds().encode()));
        Txn {
            compares: vec![self.token.claim_compare(), Compare::Equals(count.clone(), self.state.encode())],
            then,
            otherwise: vec![Op::get(self.token.claim_key()), Op::get(count)],
        }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<FinishedCompaction>, MachineError> {
        if let Stage::Read(cells) = &mut self.stage {
            let cells = std::mem::take(cells);
            self.page.adapt((0..cells.len()).flat_map(|place| answer.key_values(place)));
            self.merge(cells, &answer)?;
            self.go_on();
            return Ok(Progress::Goes);
        }
        self.check_landed(&answer)?;
        self.state = self.next_folds();
        if let Stage::Write(count) = self.stage {
            self.ready.drain(..count);
            self.go_on();
            return Ok(Progress::Goes);
        }
        Ok(Progress::Done(FinishedCompaction { state: self.state, last_batch: self.last_batch }))
    }

    fn shrink(&mut self) -> bool {
        let Stage::Read(cells) = &mut self.stage else { return false };
        let has_shrunk = self.page.shrink();
        cells.truncate(self.page.key_count());
        has_shrunk
    }
}
