//! From what is on disk to a state machine that may serve.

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

/// Why a load is refused. The caller must not serve.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The store cannot be read, or what is in it cannot be what a coordinator wrote.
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

/// A loaded coordinator.
#[derive(Debug)]
pub struct Loaded {
    /// Ready to step.
    pub pipeline: Pipeline,
    /// Which store, which start of it, and the starts before.
    pub history: LoadHistory,
    /// What every write must carry.
    pub claim: Claim,
    /// How many records were read back.
    pub records: u64,
}

/// What was drawn at random for a start.
#[derive(Debug, Clone, Copy)]
pub struct RandomIds {
    /// The name of the store, if it is new.
    pub cluster_id: Uuid,
    /// Tells this load from every other one, those of a copy that is put back later included.
    pub nonce: LoadNonce,
}

impl RandomIds {
    /// Draws.
    pub fn generate() -> Self {
        Self { cluster_id: Uuid::new_v4(), nonce: LoadNonce::new(Uuid::new_v4()) }
    }
}

/// Records that are handed over at once while loading.
const PAGE_RECORDS: usize = 1024;
/// Pages that wait to be added.
const PAGES_AHEAD: usize = 16;

/// What the meta records say.
#[derive(Debug, Default)]
struct Found {
    format: Option<u64>,
    cluster_id: Option<Uuid>,
    loads: Option<u64>,
    batch: Option<u64>,
    uptime: Option<Uptime>,
    history: Option<Vec<(u64, LoadNonce)>>,
    lineage: Lineage,
    records: u64,
    bytes: u64,
}

/// Reads the store back, rebuilds the state machine, and makes the start durable: the load record, with whatever recovery has
/// to write, is synced before this returns.
///
/// # Errors
/// The load is refused; nothing may be served.
pub fn load(
    store: &mut dyn Store,
    limits: Limits,
    room: BatchCapacity,
    clock: &dyn Clock,
    drawn: RandomIds,
) -> Result<Loaded, LoadError> {
    let given = store.claim(drawn.nonce)?;
    let (mut found, recovery) = read(store, limits, given)?;
    let cluster_id = store.cluster_id().unwrap_or(drawn.cluster_id);
    let history = found.history(RandomIds { cluster_id, ..drawn }, given)?.restored_from(found.lineage.clone());
    let history = history.of_partition(store.partition());
    if store.cluster_id().is_some_and(|own| own != history.store_id().cluster_id()) {
        let problem = format!("the partition belongs to store {}, not {cluster_id}", history.store_id().cluster_id());
        return Err(StoreError::damaged("meta clusterId", problem).into());
    }
    let store_id = history.store_id();
    let claim = Claim { loads: store_id.max_load_count(), nonce: drawn.nonce };
    clock.resume(found.uptime.unwrap_or_default());
    let recovery = recovery.unwrap_or_else(|| Recovery::new(limits, store_id.max_load_count()));
    let (machine, effects) = recovery.restored_from(found.lineage.clone()).finish(clock.now())?;
    let pipeline = Pipeline::new(machine, found.batch.unwrap_or_default(), effects, room, store.limits())?;
    let mut pipeline = pipeline.with_store_status(store.status(), found.bytes).shared(store.is_shared());
    let mut start = vec![
        Meta::Format(FORMAT),
        Meta::ClusterId(store_id.cluster_id()),
        Meta::Loads(store_id.max_load_count()),
        Meta::History(history.loads().collect()),
    ];
    if found.lineage != Lineage::default() {
        start.push(Meta::Lineage(found.lineage));
    }
    if let Some(batch) = pipeline.seal_with(&start)? {
        store.write(claim, batch)?;
        store.sync()?;
        pipeline.synced();
    }
    store.confirm(claim)?;
    Ok(Loaded { pipeline, history, claim, records: found.records })
}

// Meta records come first in the order of keys, and so the number of this load is known before the first record.
fn read(store: &mut dyn Store, limits: Limits, given: Option<u64>) -> Result<(Found, Option<Recovery>), LoadError> {
    let (mut found, mut decoder) = (Found::default(), Decoder::default());
    let (to_add, records) = mpsc::sync_channel(PAGES_AHEAD);
    std::thread::scope(|scope| {
        // Reading and decoding take about as long as adding.
        let adding = scope.spawn(move || add(limits, &records));
        let mut page = Vec::new();
        let read = store.load(&mut |key, value| {
            found.bytes = found.bytes.saturating_add((key.len() + value.len()) as u64);
            match decoder.decode(key, value)? {
                Entry::Meta(meta) => found.take(meta)?,
                Entry::Record(record) => {
                    found.records += 1;
                    page.push(record);
                }
            }
            if page.len() < PAGE_RECORDS {
                return Ok(());
            }
            let loads = given.unwrap_or_else(|| found.loads.unwrap_or_default().saturating_add(1));
            let next = std::mem::replace(&mut page, Vec::with_capacity(PAGE_RECORDS));
            to_add.send((loads, next)).map_err(|_| StoreError::damaged("records", "they contradict each other"))
        });
        let loads = given.unwrap_or_else(|| found.loads.unwrap_or_default().saturating_add(1));
        if read.is_ok() && !page.is_empty() {
            let _ = to_add.send((loads, page));
        }
        drop(to_add);
        // What it met came first.
        let added = adding.join().unwrap_or_else(|panicked| std::panic::resume_unwind(panicked));
        let recovery = added.map_err(|e| StoreError::damaged(e.place, e.problem))?;
        read?;
        Ok((found, recovery))
    })
}

/// Adds what was decoded, a page of one load after the other; gives nothing if there was nothing.
fn add(limits: Limits, pages: &mpsc::Receiver<(u64, Vec<Record>)>) -> Result<Option<Recovery>, RecoveryError> {
    let mut recovery = None;
    for (loads, page) in pages {
        let recovery = recovery.get_or_insert_with(|| Recovery::new(limits, loads));
        page.into_iter().try_for_each(|record| recovery.add(record))?;
    }
    Ok(recovery)
}

impl Found {
    fn take(&mut self, meta: Meta) -> Result<(), StoreError> {
        match meta {
            Meta::Format(FORMAT) => self.format = Some(FORMAT),
            Meta::Format(other) => {
                let problem = format!("version {other}, this program reads {FORMAT}; upgrade ratifyd");
                return Err(StoreError::damaged("meta format", problem));
            }
            Meta::ClusterId(id) => self.cluster_id = Some(id),
            Meta::Loads(loads) => self.loads = Some(loads),
            Meta::Batch(batch) => self.batch = Some(batch),
            Meta::Uptime(uptime) => self.uptime = Some(uptime),
            Meta::History(loads) => self.history = Some(loads),
            Meta::Lineage(lineage) => self.lineage = lineage,
        }
        Ok(())
    }

    /// All meta records are written by the first batch and never removed: either all are there, or nothing is.
    fn history(&mut self, drawn: RandomIds, given: Option<u64>) -> Result<LoadHistory, LoadError> {
        let is_new = self.records == 0
            && self.format.is_none()
            && self.cluster_id.is_none()
            && self.loads.is_none()
            && self.batch.is_none()
            && self.uptime.is_none()
            && self.history.is_none();
        if is_new {
            return Ok(LoadHistory::new(drawn.cluster_id, given.unwrap_or(1), drawn.nonce));
        }
        let missing = |name: &str| StoreError::damaged(format!("meta {name}"), "the record is missing");
        self.format.ok_or_else(|| missing("format"))?;
        self.batch.ok_or_else(|| missing("batch"))?;
        self.uptime.ok_or_else(|| missing("uptime"))?;
        let cluster_id = self.cluster_id.ok_or_else(|| missing("clusterId"))?;
        let loads = self.loads.ok_or_else(|| missing("loads"))?;
        let remembered = self.history.take().ok_or_else(|| missing("history"))?;
        let loads = given.unwrap_or_else(|| loads.saturating_add(1));
        Ok(LoadHistory::resume(cluster_id, remembered, loads, drawn.nonce)?)
    }
}
