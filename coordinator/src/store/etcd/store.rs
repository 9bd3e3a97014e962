//! One partition in etcd, as the writer that owns it uses it.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use ratified_cluster::{
    Keys, Log, NodeId, Partition, View,
    compaction::{CompactionThresholds, FinishedCompaction},
    log::LoadPartition,
    machine::{Machine, MachineError},
    ownership::{ClaimPartition, ClaimResult, ConfirmOwnership, FencingToken},
    schema,
};
use ratified_protocol::LoadNonce;
use tokio::{runtime::Handle, task::JoinHandle};
use uuid::Uuid;

use super::Gateway;
use crate::store::{Batch, Claim, Store, StoreError, StoreStatus, Visit, codec};

/// A partition and the coordinator that claims it.
#[derive(Debug, Clone)]
pub struct ClaimRequest {
    /// The store's prefix in etcd.
    pub keys: Keys,
    /// The view in which the partition was free.
    pub view: Arc<View>,
    /// The partition.
    pub partition: Partition,
    /// The claiming coordinator, which must be a cluster member.
    pub node: NodeId,
    /// Its advertised URL.
    pub url: String,
}

/// Timeouts and limits of a partition.
#[derive(Debug, Clone, Copy)]
pub struct EtcdOptions {
    /// How long a request is retried.
    pub patience: Duration,
    /// The maximum size of a log entry.
    pub max_entry_bytes: usize,
    /// The log size that triggers compaction.
    pub fold: CompactionThresholds,
}

/// One partition in etcd. Its methods block the calling thread; log compaction runs as a task on the runtime.
#[derive(Debug)]
pub struct EtcdStore {
    gateway: Arc<Gateway>,
    runtime: Handle,
    options: EtcdOptions,
    seat: ClaimRequest,
    status: Arc<StoreStatus>,
    hold: Arc<OnceLock<FencingToken>>,
    log: Option<Log>,
    folding: Option<JoinHandle<Result<FinishedCompaction, MachineError>>>,
}

impl EtcdStore {
    /// Creates an unclaimed partition. Its methods block, so do not call them on a thread of `runtime`.
    pub fn new(gateway: Arc<Gateway>, runtime: Handle, options: EtcdOptions, seat: ClaimRequest) -> Self {
        Self { gateway, runtime, options, seat, status: Arc::default(), hold: Arc::default(), log: None, folding: None }
    }

    /// The claim, once made. It outlives the store so that the partition can be released.
    pub fn hold(&self) -> Arc<OnceLock<FencingToken>> {
        self.hold.clone()
    }

    fn owned(&self) -> Result<FencingToken, StoreError> {
        self.hold
            .get()
            .cloned()
            .ok_or_else(|| StoreError::rejected("use of a partition", "the partition is not claimed"))
    }

    /// Refuses what is asked on behalf of another claim than the one that is held.
    fn owned_by(&self, claim: Claim) -> Result<FencingToken, StoreError> {
        let hold = self.owned()?;
        let ours = hold.claim();
        if (ours.loads, ours.nonce) == (claim.loads, claim.nonce) {
            Ok(hold)
        } else {
            Err(StoreError::LostOwnership { ours: claim.loads, found: ours.loads })
        }
    }

    fn drive<M: Machine>(&self, action: &'static str, machine: M) -> Result<M::Done, StoreError> {
        let driven = self.runtime.block_on(self.gateway.drive(machine, self.options.patience));
        driven.map_err(|stop| self.error(action, stop))
    }

    fn error(&self, action: &'static str, stop: MachineError) -> StoreError {
        match stop {
            MachineError::Lost { found, .. } => {
                let ours = self.hold.get().map_or(0, |hold| hold.claim().loads);
                StoreError::LostOwnership { ours, found: found.map_or(0, |claim| claim.loads) }
            }
            MachineError::Restored(problem) => StoreError::Restored { problem },
            MachineError::Damaged(damage) => StoreError::damaged(damage.place, damage.problem),
            MachineError::Refused(problem) => StoreError::rejected(action, problem),
            stop => StoreError::indeterminate(action, stop),
        }
    }

    /// Takes note of a fold that has ended; waits for it if the log has become too long without it.
    fn end_fold(&mut self, log: &mut Log) -> Result<(), StoreError> {
        let must_wait = log.must_wait_for_compaction(&self.options.fold);
        let Some(folding) = self.folding.take_if(|folding| must_wait || folding.is_finished()) else { return Ok(()) };
        let folded = self.runtime.block_on(folding).map_err(|e| StoreError::indeterminate("fold", e))?;
        log.finish_compaction(folded.map_err(|stop| self.error("fold", stop))?);
        Ok(())
    }

    fn begin_fold(&mut self, log: &Log, hold: FencingToken) {
        if self.folding.is_some() || !log.needs_compaction(&self.options.fold) {
            return;
        }
        if let Some(folding) = log.start_compaction(hold) {
            let (gateway, patience) = (self.gateway.clone(), self.options.patience);
            self.folding = Some(self.runtime.spawn(async move { gateway.drive(folding, patience).await }));
        }
    }

    fn append(&mut self, hold: FencingToken, log: &mut Log, batch: Batch) -> Result<(), StoreError> {
        self.end_fold(log)?;
        let change = |change: crate::store::Change| schema::Change {
            key: change.key.into(),
            value: change.value.map(Into::into),
        };
        let batch = schema::Batch { number: batch.number, changes: batch.changes.into_iter().map(change).collect() };
        let appending = log.append(hold.clone(), batch, self.options.max_entry_bytes);
        let appended = self.drive("write", appending.map_err(|e| StoreError::rejected("write", e))?)?;
        log.finish_append(appended);
        self.begin_fold(log, hold);
        self.status.set_log_bytes(log.uncompacted_bytes() as u64, 0);
        Ok(())
    }
}

impl Store for EtcdStore {
    fn status(&self) -> Arc<StoreStatus> {
        self.status.clone()
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn cluster_id(&self) -> Option<Uuid> {
        Some(self.seat.view.meta.record.cluster_id)
    }

    fn partition(&self) -> Option<u16> {
        Some(self.seat.partition.number())
    }

    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let ClaimRequest { keys, view, partition, node, url } = self.seat.clone();
        match self.drive("claim", ClaimPartition::new(keys, &view, partition, node, url, nonce))? {
            ClaimResult::Ours(hold) => {
                let loads = hold.claim().loads;
                self.hold.set(*hold).map_err(|_| StoreError::rejected("claim", "the partition is already claimed"))?;
                Ok(Some(loads))
            }
            ClaimResult::Missed => Err(StoreError::rejected("claim", "the cluster changed concurrently")),
        }
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let partitions = self.seat.view.meta.record.partitions;
        let loading = LoadPartition::new(self.owned()?, partitions, codec::LAYOUT);
        let loaded = self.drive("load", loading)?;
        self.log = Some(loaded.log);
        loaded.records.iter().try_for_each(|(key, value)| visit(key, value))
    }

    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let hold = self.owned_by(claim)?;
        // After an error there is none any more: where it goes on is unknown then.
        let mut log = self.log.take().ok_or_else(|| StoreError::rejected("write", "the partition is not loaded"))?;
        self.append(hold, &mut log, batch)?;
        self.log = Some(log);
        Ok(())
    }

    /// A write is durable when it is answered.
    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let hold = self.owned_by(claim)?;
        self.drive("proof of ownership", ConfirmOwnership::new(hold))
    }
}

/// Nothing of a fold that lands later does harm: it is bound to the claim.
impl Drop for EtcdStore {
    fn drop(&mut self) {
        if let Some(folding) = self.folding.take() {
            folding.abort();
        }
    }
}
