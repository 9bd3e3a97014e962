//! Rebuilds the state machine from the store, before the coordinator serves its first request.
//!
//! Each such start is a *load*. It gets an increasing *load number*, which is like a Raft term, and a random nonce.
//!
//! 1. Claim the store, which fences earlier coordinators.
//! 2. Read every record (`Store::load`), and rebuild the state machine. *Meta records* are set aside: they describe the
//!    store as a whole, such as its UUID (`cluster_id`) and the history of its loads.
//! 3. Write and sync one batch, which adds this load to the history and has the changes that recovery made.
//! 4. Confirm that no other coordinator has taken over meanwhile.
//!
//! The history reveals a store that was restored from an older copy: clients send the last load number and nonce that
//! they saw, and such a store does not have them.

use std::sync::mpsc;

use ratified_core::{Limits, Lineage, LoadHistory, Record, Recovery, RecoveryError, Uptime};
use ratified_protocol::LoadNonce;
use thiserror::Error;
use uuid::Uuid;

use super::pipeline::{BatchCapacity, Pipeline};
use crate::{
    clock::Clock,
    store::{
        Claim, Store, StoreError,
        codec::{Decoder, Entry, FORMAT, Meta},
    },
};

/// Why a load failed. The caller must not serve requests.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The store failed, or holds data that no coordinator can have written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The records contradict each other.
    #[error("damaged data: {0}")]
    Recovery(#[from] RecoveryError),
}

impl LoadError {
    /// See [`StoreError::is_io_error`].
    pub fn is_io_error(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_io_error())
    }
}

/// The result of [`load`].
#[derive(Debug)]
pub struct Loaded {
    /// The group commit pipeline with the recovered state machine, ready for requests.
    pub pipeline: Pipeline,
    /// The store's id, this load and the earlier loads.
    pub history: LoadHistory,
    /// The fencing token that every write must carry.
    pub claim: Claim,
    /// The number of records read, without the meta records.
    pub records: u64,
}

/// The random values that a load needs. The caller supplies them, so that a simulation is deterministic.
#[derive(Debug, Clone, Copy)]
pub struct RandomIds {
    /// The id for the store, used only if the store is new.
    pub cluster_id: Uuid,
    /// Distinguishes this load from all others, including a load of a restored copy that has the same number.
    pub nonce: LoadNonce,
}

impl RandomIds {
    /// Generates new random values.
    pub fn generate() -> Self {
        Self { cluster_id: Uuid::new_v4(), nonce: LoadNonce::new(Uuid::new_v4()) }
    }
}

/// The number of records that the reading thread sends to the recovery thread at once.
const PAGE_RECORDS: usize = 1024;
/// The number of pages by which reading may run ahead of recovery.
const PAGES_AHEAD: usize = 16;

struct RecordPage {
    load_number: u64,
    records: Vec<Record>,
}

/// The meta records that were read, and the size of the store. `None` means that a record is absent.
#[derive(Debug, Default)]
struct StoredMeta {
    format: Option<u64>,
    cluster_id: Option<Uuid>,
    last_load: Option<u64>,
    last_batch: Option<u64>,
    uptime: Option<Uptime>,
    history: Option<Vec<(u64, LoadNonce)>>,
    /// The earlier stores from whose backups this one was restored. It is empty if there was no restore.
    lineage: Lineage,
    /// The number of records other than meta records.
    record_count: u64,
    /// The size of all keys and values.
    live_bytes: u64,
}

/// Reads the store and rebuilds the state machine. The new load and the changes that recovery made are synced before
/// this returns.
///
/// # Errors
/// See [`LoadError`]. The caller must not serve requests.
pub fn load(
    store: &mut dyn Store,
    limits: Limits,
    capacity: BatchCapacity,
    clock: &dyn Clock,
    random_ids: RandomIds,
) -> Result<Loaded, LoadError> {
    // etcd and PostgreSQL assign the load number as part of the claim. Other stores return `None`.
    let assigned_load = store.claim(random_ids.nonce)?;
    let (mut stored, recovery) = read_store(store, limits, assigned_load)?;

    // Add this load to the history. If the storage engine keeps its own UUID, the records must have the same one.
    let cluster_id = store.cluster_id().unwrap_or(random_ids.cluster_id);
    let history = stored.next_history(RandomIds { cluster_id, ..random_ids }, assigned_load)?;
    let history = history.restored_from(stored.lineage.clone()).of_partition(store.partition());
    if store.cluster_id().is_some_and(|expected| expected != history.store_id().cluster_id()) {
        let problem = format!("the partition belongs to store {}, not {cluster_id}", history.store_id().cluster_id());
        return Err(StoreError::damaged("meta clusterId", problem).into());
    }
    // `max_load_count` is the number of this load.
    let store_id = history.store_id();
    let claim = Claim { load_count: store_id.max_load_count(), nonce: random_ids.nonce };

    // Timeouts are measured in the store's cumulative uptime, so the clock continues from the stored value.
    clock.resume(stored.uptime.unwrap_or_default());
    let recovery = recovery.unwrap_or_else(|| Recovery::new(limits, store_id.max_load_count()));
    let (machine, effects) = recovery.restored_from(stored.lineage.clone()).finish(clock.now())?;
    let pipeline = Pipeline::new(machine, stored.last_batch.unwrap_or_default(), effects, capacity, store.limits())?;
    let mut pipeline = pipeline.with_store_status(store.status(), stored.live_bytes).shared(store.is_shared());

    let mut load_meta = vec![
        Meta::Format(FORMAT),
        Meta::ClusterId(store_id.cluster_id()),
        Meta::LoadCount(store_id.max_load_count()),
        Meta::History(history.loads().collect()),
    ];
    if stored.lineage != Lineage::default() {
        load_meta.push(Meta::Lineage(stored.lineage));
    }
    // Close the first batch with these records added, and write it here, because the writer is not running yet.
    if let Some(batch) = pipeline.seal_with(&load_meta)? {
        store.write(claim, batch)?;
        store.sync()?;
        pipeline.synced();
    }
    store.confirm(claim)?;
    Ok(Loaded { pipeline, history, claim, records: stored.record_count })
}

/// Reads every entry of the store. The [`Recovery`] is `None` if the store has only meta records, or none at all.
/// `assigned_load` is the number of this load, if the store assigns it.
fn read_store(
    store: &mut dyn Store,
    limits: Limits,
    assigned_load: Option<u64>,
) -> Result<(StoredMeta, Option<Recovery>), LoadError> {
    let mut stored = StoredMeta::default();
    let mut decoder = Decoder::default();
    let (page_sender, page_receiver) = mpsc::sync_channel(PAGES_AHEAD);
    std::thread::scope(|scope| {
        // Recovery takes about as long as reading and decoding, so it gets its own thread.
        let recovery_thread = scope.spawn(move || recover_pages(limits, &page_receiver));
        let mut page = Vec::new();
        let read_result = store.load(&mut |key, value| {
            stored.live_bytes = stored.live_bytes.saturating_add((key.len() + value.len()) as u64);
            match decoder.decode(key, value)? {
                Entry::Meta(meta) => stored.set(meta)?,
                Entry::Record(record) => {
                    stored.record_count += 1;
                    page.push(record);
                }
            }
            if page.len() < PAGE_RECORDS {
                return Ok(());
            }
            // Meta records sort before all other keys, so the load number is known before the first page is full.
            let load_number = stored.load_number(assigned_load);
            let records = std::mem::replace(&mut page, Vec::with_capacity(PAGE_RECORDS));
            // Sending fails only if the recovery thread has failed. This error merely stops the read: the thread's
            // own error is reported below.
            let sent = page_sender.send(RecordPage { load_number, records });
            sent.map_err(|_| StoreError::damaged("records", "they contradict each other"))
        });
        if read_result.is_ok() && !page.is_empty() {
            let _ = page_sender.send(RecordPage { load_number: stored.load_number(assigned_load), records: page });
        }
        drop(page_sender);
        // Report a recovery error before a read error, because it concerns an earlier record.
        let recovery_result = recovery_thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let recovery = recovery_result.map_err(|e| StoreError::damaged(e.place, e.problem))?;
        read_result?;
        Ok((stored, recovery))
    })
}

/// Adds each page's records to a new [`Recovery`], until the channel closes. Returns `None` if no page arrived.
fn recover_pages(limits: Limits, pages: &mpsc::Receiver<RecordPage>) -> Result<Option<Recovery>, RecoveryError> {
    let mut recovery = None;
    for page in pages {
        let started = recovery.get_or_insert_with(|| Recovery::new(limits, page.load_number));
        for record in page.records {
            started.add(record)?;
        }
    }
    Ok(recovery)
}

impl StoredMeta {
    fn set(&mut self, meta: Meta) -> Result<(), StoreError> {
        match meta {
            Meta::Format(FORMAT) => self.format = Some(FORMAT),
            Meta::Format(other) => {
                let problem = format!("version {other}, this program reads {FORMAT}; upgrade ratifyd");
                return Err(StoreError::damaged("meta format", problem));
            }
            Meta::ClusterId(id) => self.cluster_id = Some(id),
            Meta::LoadCount(number) => self.last_load = Some(number),
            Meta::Batch(number) => self.last_batch = Some(number),
            Meta::Uptime(uptime) => self.uptime = Some(uptime),
            Meta::History(loads) => self.history = Some(loads),
            Meta::Lineage(lineage) => self.lineage = lineage,
        }
        Ok(())
    }

    /// Returns the number of this load: the one that the store assigned, or else the last one plus 1.
    fn load_number(&self, assigned_load: Option<u64>) -> u64 {
        assigned_load.unwrap_or_else(|| self.last_load.unwrap_or_default().saturating_add(1))
    }

    /// Returns the stored history with this load appended, or a new history for an empty store.
    fn next_history(&mut self, random_ids: RandomIds, assigned_load: Option<u64>) -> Result<LoadHistory, LoadError> {
        let load_number = self.load_number(assigned_load);
        let is_new = self.record_count == 0
            && self.format.is_none()
            && self.cluster_id.is_none()
            && self.last_load.is_none()
            && self.last_batch.is_none()
            && self.uptime.is_none()
            && self.history.is_none();
        if is_new {
            return Ok(LoadHistory::new(random_ids.cluster_id, load_number, random_ids.nonce));
        }
        // The first batch writes all of these records, and none is ever deleted. A missing one therefore means damage.
        let missing = |name: &str| StoreError::damaged(format!("meta {name}"), "the record is missing");
        self.format.ok_or_else(|| missing("format"))?;
        self.last_batch.ok_or_else(|| missing("batch"))?;
        self.uptime.ok_or_else(|| missing("uptime"))?;
        let cluster_id = self.cluster_id.ok_or_else(|| missing("clusterId"))?;
        self.last_load.ok_or_else(|| missing("loads"))?;
        let earlier_loads = self.history.take().ok_or_else(|| missing("history"))?;
        Ok(LoadHistory::resume(cluster_id, earlier_loads, load_number, random_ids.nonce)?)
    }
}
