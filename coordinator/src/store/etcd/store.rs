//! The [`Store`] for one partition of a cluster's data in etcd.
//!
//! 1. `claim` makes this coordinator the partition's owner. The *claim* has an owner epoch (`load_count`) and a random
//!    `nonce`. It is the fencing token that etcd compares on every write.
//! 2. `load` reads the partition's records.
//! 3. `write` appends each batch to the partition's log. A background task compacts that log, which option names and
//!    error messages call "fold".
//!
//! Each of these steps is a state machine of `ratified-cluster`, which the [`Gateway`] (the etcd client) runs.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use ratified_cluster::{
    compaction::{CompactionThresholds, FinishedCompaction},
    log::{LoadPartition, Log},
    machine::{Machine, MachineError},
    membership::View,
    ownership::{ClaimPartition, ClaimResult, ConfirmOwnership, FencingToken},
    partition::Partition,
    schema::{self, Keys, NodeId},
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
    /// The view of the cluster's members and owners in which the partition had no owner.
    pub view: Arc<View>,
    /// The partition.
    pub partition: Partition,
    /// The claiming coordinator, which must be a cluster member.
    pub node: NodeId,
    /// The claiming coordinator's advertised URL.
    pub url: String,
}

/// Timeouts and limits of a partition.
#[derive(Debug, Clone, Copy)]
pub struct EtcdOptions {
    /// The timeout of a request, including its retries.
    pub timeout: Duration,
    /// The maximum size of a log entry, in bytes.
    pub max_entry_bytes: usize,
    /// The log sizes that trigger a compaction.
    pub compaction: CompactionThresholds,
}

/// One partition in etcd. Its methods block the calling thread; log compaction runs as a task on the runtime.
#[derive(Debug)]
pub struct EtcdStore {
    gateway: Arc<Gateway>,
    runtime: Handle,
    options: EtcdOptions,
    claim_request: ClaimRequest,
    status: Arc<StoreStatus>,
    /// Set by a successful claim.
    token: Arc<OnceLock<FencingToken>>,
    /// `None` before the load and after a failed write.
    log: Option<Log>,
    /// The compaction task, from its start until its result is applied to `log`.
    compaction: Option<JoinHandle<Result<FinishedCompaction, MachineError>>>,
}

impl EtcdStore {
    /// Creates an unclaimed partition. Its methods block, so do not call them on a thread of `runtime`.
    pub fn new(gateway: Arc<Gateway>, runtime: Handle, options: EtcdOptions, claim_request: ClaimRequest) -> Self {
        Self {
            gateway,
            runtime,
            options,
            claim_request,
            status: Arc::default(),
            token: Arc::default(),
            log: None,
            compaction: None,
        }
    }

    /// Returns the shared slot that receives the fencing token when the claim succeeds. It outlives the store, so that
    /// the caller can release the partition.
    pub(crate) fn token_slot(&self) -> Arc<OnceLock<FencingToken>> {
        self.token.clone()
    }

    fn claimed_token(&self) -> Result<FencingToken, StoreError> {
        self.token
            .get()
            .cloned()
            .ok_or_else(|| StoreError::rejected("use of a partition", "the partition is not claimed"))
    }

    /// Returns the fencing token, unless it belongs to another claim than the caller's.
    fn token_for(&self, claim: Claim) -> Result<FencingToken, StoreError> {
        let token = self.claimed_token()?;
        let current = token.claim();
        if current.load_count == claim.load_count && current.nonce == claim.nonce {
            Ok(token)
        } else {
            Err(StoreError::LostOwnership { ours: claim.load_count, found: current.load_count })
        }
    }

    /// Runs a state machine against etcd, and blocks until it is done. `action` names it in errors.
    fn drive<M: Machine>(&self, action: &'static str, machine: M) -> Result<M::Done, StoreError> {
        let result = self.runtime.block_on(self.gateway.drive(machine, self.options.timeout));
        result.map_err(|error| self.to_store_error(action, error))
    }

    fn to_store_error(&self, action: &'static str, error: MachineError) -> StoreError {
        match error {
            MachineError::Lost { found, .. } => {
                let ours = self.token.get().map_or(0, |token| token.claim().load_count);
                StoreError::LostOwnership { ours, found: found.map_or(0, |claim| claim.load_count) }
            }
            MachineError::Restored(problem) => StoreError::Restored { problem },
            MachineError::Damaged(damage) => StoreError::damaged(damage.place, damage.problem),
            MachineError::Rejected(problem) => StoreError::rejected(action, problem),
            error => StoreError::indeterminate(action, error),
        }
    }

    /// Applies the result of a finished compaction to `log`. Waits for a running one if the log has grown too long.
    fn finish_compaction(&mut self, log: &mut Log) -> Result<(), StoreError> {
        let must_wait = log.must_wait_for_compaction(&self.options.compaction);
        let Some(task) = self.compaction.take_if(|task| must_wait || task.is_finished()) else { return Ok(()) };
        let result = self.runtime.block_on(task).map_err(|error| StoreError::indeterminate("fold", error))?;
        let finished = result.map_err(|error| self.to_store_error("fold", error))?;
        log.finish_compaction(finished);
        Ok(())
    }

    fn start_compaction_if_due(&mut self, log: &Log, token: FencingToken) {
        if self.compaction.is_some() || !log.needs_compaction(&self.options.compaction) {
            return;
        }
        if let Some(machine) = log.start_compaction(token) {
            let gateway = self.gateway.clone();
            let timeout = self.options.timeout;
            self.compaction = Some(self.runtime.spawn(async move { gateway.drive(machine, timeout).await }));
        }
    }

    fn append(&mut self, token: FencingToken, log: &mut Log, batch: Batch) -> Result<(), StoreError> {
        self.finish_compaction(log)?;
        let convert = |change: crate::store::Change| schema::Change {
            key: change.key.into(),
            value: change.value.map(Into::into),
        };
        let batch = schema::Batch { number: batch.number, changes: batch.changes.into_iter().map(convert).collect() };
        let machine = log.append(token.clone(), batch, self.options.max_entry_bytes);
        let machine = machine.map_err(|error| StoreError::rejected("write", error))?;
        let appended = self.drive("write", machine)?;
        log.finish_append(appended);
        self.start_compaction_if_due(log, token);
        // The second argument, the space that the caller could free, is 0 because this store compacts its own log.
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
        Some(self.claim_request.view.meta.record.cluster_id)
    }

    fn partition(&self) -> Option<u16> {
        Some(self.claim_request.partition.number())
    }

    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let ClaimRequest { keys, view, partition, node, url } = self.claim_request.clone();
        match self.drive("claim", ClaimPartition::new(keys, &view, partition, node, url, nonce))? {
            ClaimResult::Claimed(token) => {
                let load_count = token.claim().load_count;
                self.token
                    .set(*token)
                    .map_err(|_| StoreError::rejected("claim", "the partition is already claimed"))?;
                Ok(Some(load_count))
            }
            ClaimResult::Failed => Err(StoreError::rejected("claim", "the cluster changed concurrently")),
        }
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let partitions = self.claim_request.view.meta.record.partitions;
        let machine = LoadPartition::new(self.claimed_token()?, partitions, codec::LAYOUT);
        let loaded = self.drive("load", machine)?;
        self.log = Some(loaded.log);
        loaded.records.iter().try_for_each(|(key, value)| visit(key, value))
    }

    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let token = self.token_for(claim)?;
        // `self.log` is restored only on success. After an error its end is unknown, so later writes are rejected.
        let mut log = self.log.take().ok_or_else(|| StoreError::rejected("write", "the partition is not loaded"))?;
        self.append(token, &mut log, batch)?;
        self.log = Some(log);
        Ok(())
    }

    /// Does nothing, because a write is durable once etcd has acknowledged it.
    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let token = self.token_for(claim)?;
        self.drive("proof of ownership", ConfirmOwnership::new(token))
    }
}

/// Aborts a running compaction. A request of it that reaches etcd later is harmless, because the token fences it.
impl Drop for EtcdStore {
    fn drop(&mut self) {
        if let Some(compaction) = self.compaction.take() {
            compaction.abort();
        }
    }
}
