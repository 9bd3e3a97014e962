//! Loads a partition from etcd after a coordinator process, or *node*, has become its owner.
//!
//! Recent changes to the partition's records are in its log. Log compaction has moved older values to a range of etcd
//! keys called the *map*. A load reads the map, and then replays the log over it. Both are read in pages, all at one
//! etcd revision. For most partitions, the first transaction returns everything.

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

/// Reads all records of a partition.
///
/// The node must first have written its *claim*, the etcd value that names the owner, of which `token` has a copy.
/// Every write to the partition is conditional on the claim, so from then on the previous owner can add nothing that
/// the load would miss. etcd commits writes in order, so everything written before the claim is durable too.
///
/// Afterwards, the caller must rebuild its state from the records, and append a first batch of changes that records the
/// change of owner. Only then may it serve requests, check for timeouts, or expire or list anything.
#[derive(Debug, Clone)]
pub struct LoadPartition {
    token: FencingToken,
    partitions: Partitions,
    layout: Layout,
    stage: Stage,
    /// The latest value of each record read so far.
    records: BTreeMap<Bytes, Bytes>,
    /// The keys found in the map, so that a later compaction deletes only keys that exist.
    map_keys: MapKeys,
    /// Validates the log entries, and groups them into atomic batches of changes.
    replay: Replay,
    map_page: PageSize,
    log_page: PageSize,
}

/// The next read.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// Read the claim, the compaction state (which says where the log starts), and the first map and log pages.
    Begin,
    /// Read the next page of this range of the map, at the revision of the first read.
    Map(KeyRange, Revision),
    /// Read the next page of this range of the log, at the revision of the first read.
    Log(KeyRange, Revision),
}

// The indexes of the reads in the transaction of `Stage::Begin`.
const CLAIM_READ: usize = 0;
const COMPACTION_STATE_READ: usize = 1;
const MAP_READ: usize = 2;
const LOG_READ: usize = 3;

/// A loaded partition.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The latest value of each record, by key.
    pub records: BTreeMap<Bytes, Bytes>,
    /// The state of the log, for later appends and compactions.
    pub log: Log,
}

impl LoadPartition {
    /// Creates a load of the token's partition.
    ///
    /// `layout` derives from a record's key which client, a named writer, it belongs to. `partitions` maps that client
    /// to a partition. The load uses both to detect a record that is stored in the wrong partition.
    pub fn new(token: FencingToken, partitions: Partitions, layout: Layout) -> Self {
        let replay = Replay::new(token.partition(), CompactionState::default());
        Self {
            token,
            partitions,
            layout,
            stage: Stage::Begin,
            records: BTreeMap::new(),
            map_keys: MapKeys::new(layout),
            replay,
            map_page: PageSize::new(MAP_PAGE as usize),
            log_page: PageSize::new(LOG_PAGE as usize),
        }
    }

    /// Handles the response to [`Stage::Begin`]. Returns the next stage, or `None` if everything has been read.
    fn handle_first_response(&mut self, response: &TxnResponse) -> Result<Option<Stage>, MachineError> {
        let claim = response.value(CLAIM_READ);
        if !self.token.is_same_claim(claim) {
            return Err(self.token.fenced_error(claim, WriteApplied::No));
        }
        let keys = self.token.keys();
        let partition = self.token.partition();
        let state_key = keys.compaction_state(partition);
        let map_range = keys.map(partition);
        let log_range = keys.log(partition);
        let state_bytes = response
            .value(COMPACTION_STATE_READ)
            .ok_or_else(|| CorruptRecord::at_key(&state_key, "the record is missing"))?;

        // The load may be starting over (see `compacted`), so drop anything that an earlier attempt read.
        self.replay = Replay::new(partition, CompactionState::decode(&state_key, state_bytes)?);
        self.records.clear();
        self.map_keys = MapKeys::new(self.layout);

        if let Some(unread) = self.apply_map_page(response, MAP_READ, &map_range)? {
            // The log must be replayed over the complete map, so its first page is dropped and read again later.
            return Ok(Some(Stage::Map(unread, response.revision)));
        }
        let unread = self.apply_log_page(response, LOG_READ, &log_range)?;
        Ok(unread.map(|unread| Stage::Log(unread, response.revision)))
    }

    /// Adds the records in the map page that operation `op_index` read. Returns the unread part of `range`, if any.
    fn apply_map_page(
        &mut self,
        response: &TxnResponse,
        op_index: usize,
        range: &KeyRange,
    ) -> Result<Option<KeyRange>, MachineError> {
        let partition = self.token.partition();
        for (etcd_key, value) in response.key_values(op_index) {
            let Some(map_key) = self.token.keys().parse_record(partition, etcd_key) else {
                return Err(CorruptRecord::at_key(etcd_key, "the key does not belong to this partition").into());
            };
            if Cell::is_cell_key(&map_key) {
                // This value is a *cell*: it packs several records of one client, to save etcd keys. Unpack them.
                for (record_key, value) in Cell::decode(etcd_key, value)?.0 {
                    self.apply_change(etcd_key, record_key, Some(value))?;
                }
            } else {
                self.map_keys.insert(&map_key);
                self.apply_change(etcd_key, map_key, Some(value.clone()))?;
            }
        }
        self.map_page.adapt(response.key_values(op_index));
        Ok(unread_range(response, op_index, range))
    }

    /// Replays the log page that operation `op_index` read. Returns the unread part of `range`, if any.
    fn apply_log_page(
        &mut self,
        response: &TxnResponse,
        op_index: usize,
        range: &KeyRange,
    ) -> Result<Option<KeyRange>, MachineError> {
        for (etcd_key, value) in response.key_values(op_index) {
            let seq = self.token.keys().parse_entry(self.token.partition(), etcd_key);
            // `apply_entry` returns no changes until an entry completes its batch.
            for change in self.replay.apply_entry(seq, etcd_key, value)?.to_vec() {
                self.apply_change(etcd_key, change.key, change.value)?;
            }
        }
        self.log_page.adapt(response.key_values(op_index));
        Ok(unread_range(response, op_index, range))
    }

    /// Sets a record, or deletes it if `value` is `None`. Fails if the record's client belongs to another partition.
    fn apply_change(&mut self, etcd_key: &[u8], record_key: Bytes, value: Option<Bytes>) -> Result<(), CorruptRecord> {
        if let Placement::Client(client) | Placement::Cell(client) = self.layout.placement(&record_key) {
            let belongs_to = self.partitions.of_name(client);
            if belongs_to != self.token.partition() {
                let client = client.escape_ascii();
                let problem = format!("client {client} belongs to partition {belongs_to}");
                return Err(CorruptRecord::at_key(etcd_key, problem));
            }
        }
        match value {
            Some(value) => self.records.insert(record_key, value),
            None => self.records.remove(&record_key),
        };
        Ok(())
    }

    fn finish(&mut self) -> Result<Loaded, CorruptRecord> {
        let partition = self.token.partition();
        let log_prefix = self.token.keys().log(partition).from;
        let map_keys = std::mem::replace(&mut self.map_keys, MapKeys::new(self.layout));
        let replay = std::mem::replace(&mut self.replay, Replay::new(partition, CompactionState::default()));
        let log = replay.finish(&log_prefix, map_keys)?;
        Ok(Loaded { records: std::mem::take(&mut self.records), log })
    }
}

/// Returns the part of `range` after the page that operation `op_index` read, or `None` if that page was the last.
fn unread_range(response: &TxnResponse, op_index: usize, range: &KeyRange) -> Option<KeyRange> {
    if !response.has_more(op_index) {
        return None;
    }
    let (last_key, _) = response.key_values(op_index).last()?;
    Some(range.after(last_key))
}

impl Machine for LoadPartition {
    type Done = Loaded;

    fn command(&self) -> Txn {
        let keys = self.token.keys();
        let partition = self.token.partition();
        let read_page = |range: KeyRange, limit, revision| Op::Range { keys: range, limit, at: revision };
        let then = match &self.stage {
            Stage::Begin => vec![
                Op::get(self.token.claim_key()),
                Op::get(keys.compaction_state(partition)),
                read_page(keys.map(partition), self.map_page.limit(), None),
                read_page(keys.log(partition), self.log_page.limit(), None),
            ],
            Stage::Map(range, revision) => vec![read_page(range.clone(), self.map_page.limit(), Some(*revision))],
            Stage::Log(range, revision) => vec![read_page(range.clone(), self.log_page.limit(), Some(*revision))],
        };
        Txn { then, ..Txn::default() }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Loaded>, MachineError> {
        // The transaction of a `Map` or `Log` stage has a single read, so its operation index is 0.
        let next_stage = match std::mem::replace(&mut self.stage, Stage::Begin) {
            Stage::Begin => self.handle_first_response(&response)?,
            Stage::Map(range, revision) => match self.apply_map_page(&response, 0, &range)? {
                Some(unread) => Some(Stage::Map(unread, revision)),
                None => Some(Stage::Log(self.token.keys().log(self.token.partition()), revision)),
            },
            Stage::Log(range, revision) => {
                let unread = self.apply_log_page(&response, 0, &range)?;
                unread.map(|unread| Stage::Log(unread, revision))
            }
        };
        let Some(next_stage) = next_stage else { return Ok(Progress::Done(self.finish()?)) };
        self.stage = next_stage;
        Ok(Progress::Continue)
    }

    /// Reads fewer keys at once, because etcd's response was too large. Returns `false` if the read cannot shrink.
    fn shrink(&mut self) -> bool {
        match self.stage {
            // Either page may be the cause, so shrink both.
            Stage::Begin => {
                let map_shrank = self.map_page.shrink();
                let log_shrank = self.log_page.shrink();
                map_shrank || log_shrank
            }
            Stage::Map(..) => self.map_page.shrink(),
            Stage::Log(..) => self.log_page.shrink(),
        }
    }

    /// Starts the load over at the current revision, because etcd has discarded the revision of the first read. That is
    /// etcd's own compaction of its history, which is unrelated to log compaction.
    fn compacted(&mut self) -> Result<(), MachineError> {
        self.stage = Stage::Begin;
        Ok(())
    }
}
