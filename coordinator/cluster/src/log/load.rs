//! Reading a partition back.
//!
//! It is claimed first, then read in a transaction that sees the claim as well: what is read before others are kept out may miss
//! what they acknowledge after it. The claim is committed, and so is all before it: nothing that is read can vanish again
//! (KAFKA-21349). What one answer has no room for is read page by page as it was at that moment.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Log, replay::Replay};
use crate::{
    compaction::MapKeys,
    etcd::{KeyRange, Op, PageSize, Revision, Txn, TxnResponse},
    limits::{LOG_PAGE, MAP_PAGE},
    machine::{Machine, MachineError, Progress, WriteApplied},
    ownership::FencingToken,
    partition::Partitions,
    schema::{Cell, CompactionState, CorruptRecord, Layout, Placement, Record},
};

/// Reads all records of a partition. The caller must recover from them, and append the load record, before it serves, sweeps,
/// expires or lists anything.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LoadPartition {
    token: FencingToken,
    partitions: Partitions,
    layout: Layout,
    stage: Stage,
    records: BTreeMap<Bytes, Bytes>,
    map_keys: MapKeys,
    replay: Replay,
    map_page: PageSize,
    log_page: PageSize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// Reads the claim, how far the log was folded, and the first pages of the map and of the log: all there is, mostly.
    Begin,
    /// Reads these keys of the map as they were at this revision.
    Map(KeyRange, Revision),
    /// The same of the log.
    Log(KeyRange, Revision),
}

/// Which operation of [`Stage::Begin`] reads what.
const CLAIM: usize = 0;
const FOLDS: usize = 1;
const MAP: usize = 2;
const LOG: usize = 3;

/// What was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The records, in order of their keys.
    pub records: BTreeMap<Bytes, Bytes>,
    /// Where the log goes on.
    pub log: Log,
}

impl LoadPartition {
    /// Reads this partition, of so many.
    pub fn new(hold: FencingToken, partitions: Partitions, layout: Layout) -> Self {
        let replay = Replay::new(hold.partition(), CompactionState::default());
        let (records, mapped) = (BTreeMap::new(), MapKeys::new(layout));
        let (map_page, log_page) = (PageSize::new(MAP_PAGE as usize), PageSize::new(LOG_PAGE as usize));
        Self {
            token: hold,
            partitions,
            layout,
            stage: Stage::Begin,
            records,
            map_keys: mapped,
            replay,
            map_page,
            log_page,
        }
    }

    /// Gives what is still to be read, if anything is.
    fn begin(&mut self, answer: &TxnResponse) -> Result<Option<Stage>, MachineError> {
        if !self.token.is_same_claim(answer.value(CLAIM)) {
            return Err(self.token.fenced_error(answer.value(CLAIM), WriteApplied::No));
        }
        let (keys, partition) = (self.token.keys(), self.token.partition());
        let (place, map, log) = (keys.compaction_state(partition), keys.map(partition), keys.log(partition));
        let folds = answer.value(FOLDS).ok_or_else(|| CorruptRecord::at_key(&place, "the record is missing"))?;
        self.replay = Replay::new(partition, CompactionState::decode(&place, folds)?);
        self.records.clear();
        self.map_keys = MapKeys::new(self.layout);
        if let Some(more) = self.take_map(answer, MAP, &map)? {
            return Ok(Some(Stage::Map(more, answer.revision)));
        }
        Ok(self.take_log(answer, LOG, &log)?.map(|more| Stage::Log(more, answer.revision)))
    }

    /// Gives the keys that are still to be read, if any are; so does [`take_log`](Self::take_log).
    fn take_map(
        &mut self,
        answer: &TxnResponse,
        operation: usize,
        keys: &KeyRange,
    ) -> Result<Option<KeyRange>, MachineError> {
        let partition = self.token.partition();
        for (key, value) in answer.key_values(operation) {
            let record = self.token.keys().parse_record(partition, key);
            let record =
                record.ok_or_else(|| CorruptRecord::at_key(key, "the key does not belong to this partition"))?;
            if Cell::is_cell_key(&record) {
                for (record, value) in Cell::decode(key, value)?.0 {
                    self.put(key, record, Some(value))?;
                }
            } else {
                self.map_keys.insert(&record);
                self.put(key, record, Some(value.clone()))?;
            }
        }
        self.map_page.adapt(answer.key_values(operation));
        Ok(rest(answer, operation, keys))
    }

    fn take_log(
        &mut self,
        answer: &TxnResponse,
        operation: usize,
        keys: &KeyRange,
    ) -> Result<Option<KeyRange>, MachineError> {
        for (key, value) in answer.key_values(operation) {
            let seq = self.token.keys().parse_entry(self.token.partition(), key);
            for change in self.replay.apply_entry(seq, key, value)?.to_vec() {
                self.put(key, change.key, change.value)?;
            }
        }
        self.log_page.adapt(answer.key_values(operation));
        Ok(rest(answer, operation, keys))
    }

    fn put(&mut self, place: &[u8], record: Bytes, value: Option<Bytes>) -> Result<(), CorruptRecord> {
        let (Placement::Client(client) | Placement::Cell(client)) = self.layout.placement(&record) else {
            self.change(record, value);
            return Ok(());
        };
        let belongs_to = self.partitions.of_name(client);
        if belongs_to != self.token.partition() {
            let client = client.escape_ascii();
            return Err(CorruptRecord::at_key(place, format!("client {client} belongs to partition {belongs_to}")));
        }
        self.change(record, value);
        Ok(())
    }

    fn change(&mut self, record: Bytes, value: Option<Bytes>) {
        match value {
            Some(value) => self.records.insert(record, value),
            None => self.records.remove(&record),
        };
    }

    fn finish(&mut self) -> Result<Loaded, CorruptRecord> {
        let place = self.token.keys().log(self.token.partition()).from;
        let none = Replay::new(self.token.partition(), CompactionState::default());
        let mapped = std::mem::replace(&mut self.map_keys, MapKeys::new(self.layout));
        let log = std::mem::replace(&mut self.replay, none).finish(&place, mapped)?;
        Ok(Loaded { records: std::mem::take(&mut self.records), log })
    }
}

/// What an operation has left out of these keys.
fn rest(answer: &TxnResponse, operation: usize, keys: &KeyRange) -> Option<KeyRange> {
    let last = answer.key_values(operation).last().filter(|_| answer.has_more(operation));
    last.map(|(last, _)| keys.after(last))
}

impl Machine for LoadPartition {
    type Done = Loaded;

    fn command(&self) -> Txn {
        let (keys, partition) = (self.token.keys(), self.token.partition());
        let page = |keys: KeyRange, limit, at| Op::Range { keys, limit, at };
        let then = match &self.stage {
            Stage::Begin => vec![
                Op::get(self.token.claim_key()),
                Op::get(keys.compaction_state(partition)),
                page(keys.map(partition), self.map_page.limit(), None),
                page(keys.log(partition), self.log_page.limit(), None),
            ],
            Stage::Map(keys, at) => vec![page(keys.clone(), self.map_page.limit(), Some(*at))],
            Stage::Log(keys, at) => vec![page(keys.clone(), self.log_page.limit(), Some(*at))],
        };
        Txn { then, ..Txn::default() }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<Loaded>, MachineError> {
        let next = match std::mem::replace(&mut self.stage, Stage::Begin) {
            Stage::Begin => self.begin(&answer)?,
            Stage::Map(keys, at) => Some(match self.take_map(&answer, 0, &keys)? {
                Some(more) => Stage::Map(more, at),
                None => Stage::Log(self.token.keys().log(self.token.partition()), at),
            }),
            Stage::Log(keys, at) => self.take_log(&answer, 0, &keys)?.map(|more| Stage::Log(more, at)),
        };
        let Some(next) = next else { return Ok(Progress::Done(self.finish()?)) };
        self.stage = next;
        Ok(Progress::Goes)
    }

    fn shrink(&mut self) -> bool {
        match self.stage {
            Stage::Begin => self.map_page.shrink() | self.log_page.shrink(),
            Stage::Map(..) => self.map_page.shrink(),
            Stage::Log(..) => self.log_page.shrink(),
        }
    }

    /// etcd has forgotten that moment.
    fn compacted(&mut self) -> Result<(), MachineError> {
        self.stage = Stage::Begin;
        Ok(())
    }
}
