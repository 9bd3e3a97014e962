//! The [`Store`] for PostgreSQL. The [parent module](super) describes the protocol.
//!
//! 1. `claim` writes a fencing token to the *owner row*, which locks out earlier coordinators. The token is a *load
//!    number* (`load_count`), which grows with each start like a Raft term, and a random nonce.
//! 2. `load` replays the log table, which has one row per batch.
//! 3. `write` appends a row if the owner row still holds the token. The row's `needs_from` is the oldest batch that is
//!    still needed. Compaction advances it, and the earlier rows are then deleted.
//!
//! If PostgreSQL has lost acknowledged writes, as in a failover, these fail with `StoreError::Restored`. Migrations and
//! `ratifyd accept-restore` use the crate-private methods.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ratified_protocol::LoadNonce;
use tokio::sync::watch;
use uuid::Uuid;

use super::{
    attempt_error::AttemptError,
    encoding::encode,
    log_size::LogSize,
    options::PostgresOptions,
    owner::{LogEnd, Owner, Ownership, StoreState},
    retry::RetryPolicy,
    snapshot::LogSnapshot,
    tables::{Order, Tables},
};
use crate::store::{Batch, Claim, Snapshot, Store, StoreError, StoreStatus, Visit};

/// The argument of `Tables::observe` if no particular batch is of interest. Batch numbers start at 1.
const NO_BATCH: u64 = 0;

/// A store in a PostgreSQL schema. Its methods block, so do not call them in an async task.
#[derive(Debug)]
pub struct PostgresStore {
    tables: Tables,
    retry: RetryPolicy,
    /// Replaces `retry` after the first write, which ends the startup.
    serving_retry: Option<RetryPolicy>,
    /// The owner row and the last batch that this process knows to be committed. `None` before the claim.
    ownership: Option<Ownership>,
    /// `None` before the load and after a failed write.
    log_size: Option<LogSize>,
    /// The batches before this one have been deleted.
    trimmed_before: u64,
    /// Each running backup holds a clone. While there is one, no batch is deleted.
    backup_pin: Arc<()>,
}

impl PostgresStore {
    /// Creates an unclaimed store. It connects, and creates its tables, in [`Store::claim`].
    ///
    /// # Errors
    /// The operating system has no resources for the client.
    pub fn new(options: PostgresOptions) -> Result<Self, StoreError> {
        let retry = RetryPolicy::For(options.retry_timeout);
        let tables = Tables::new(Arc::new(options))?;
        Ok(Self {
            tables,
            retry,
            serving_retry: None,
            ownership: None,
            log_size: None,
            trimmed_before: 0,
            backup_pin: Arc::default(),
        })
    }

    /// Makes the store, once it is serving, retry writes until `grace` after `stop` becomes `true`.
    ///
    /// Only this process knows which writes it has acknowledged, so exiting during an outage could hide their loss.
    pub(crate) fn retry_until_stopped(&mut self, stop: watch::Receiver<bool>, grace: Duration) {
        self.serving_retry = Some(RetryPolicy::UntilStopped(stop, grace));
    }

    /// Returns the store's location for messages, without credentials.
    pub(crate) fn location(&self) -> String {
        self.tables.options.to_string()
    }

    /// Reads the owner row without changing anything. Returns `None` if the tables or the row do not exist.
    pub(crate) fn read_owner(&mut self) -> Result<Option<Owner>, StoreError> {
        let observation =
            self.tables.with_retries("reading the owner", &self.retry, |tables| tables.observe(NO_BATCH))?;
        Ok(observation.and_then(|observation| observation.owner))
    }

    /// Replaces the owner row with the result of `next_owner`. Starts over if another process changes the row first.
    pub(crate) fn take_ownership<E: From<StoreError>>(
        &mut self,
        next_owner: impl Fn(Option<Owner>) -> Result<Owner, E>,
    ) -> Result<Owner, E> {
        loop {
            let previous = self.prepare_claim()?;
            let owner = next_owner(previous)?;
            let is_swapped = self
                .tables
                .with_retries("claim", &self.retry, |tables| tables.swap_owner(previous.as_ref(), &owner))?;
            if is_swapped {
                self.ownership = Some(Ownership { owner, end: None });
                self.log_size = None;
                return Ok(owner);
            }
        }
    }

    /// Creates missing tables, and reads the owner row.
    fn prepare_claim(&mut self) -> Result<Option<Owner>, StoreError> {
        let observation = self.tables.with_retries("claim", &self.retry, |tables| {
            if let Some(observation) = tables.observe(NO_BATCH)? {
                return Ok(observation);
            }
            tables.create()?;
            tables.observe(NO_BATCH)?.ok_or(AttemptError::NoTables)
        })?;
        if observation.owner.is_none() && observation.end.is_some() {
            return Err(StoreError::damaged(self.location(), "the row of ratifyd_owner is missing; restore a backup"));
        }
        Ok(observation.owner)
    }

    /// Changes the state in the owner row, after checking that this process still owns the store and no write is lost.
    pub(crate) fn set_state(&mut self, state: StoreState) -> Result<(), StoreError> {
        let ownership = self.current_ownership()?;
        let changed = Ownership { owner: Owner { state, ..ownership.owner }, ..ownership };
        self.tables.with_retries("changing the state", &self.retry, |tables| {
            let observation = tables.observe(ownership.last_batch())?.unwrap_or_default();
            // Accept the new state too: an earlier attempt may have succeeded although its response was lost.
            changed.check(&observation).or_else(|_| ownership.check(&observation))?;
            if tables.swap_owner(Some(&ownership.owner), &changed.owner)? {
                Ok(())
            } else {
                Err(AttemptError::Temporary("the owner changed concurrently".to_owned()))
            }
        })?;
        self.ownership = Some(changed);
        Ok(())
    }

    /// Prepares to overwrite the store, instead of loading it: the next batch makes all existing ones obsolete. Returns
    /// the number of the last existing batch.
    pub(crate) fn discard_log(&mut self) -> Result<u64, StoreError> {
        let mut ownership = self.read_log_end()?;
        ownership.end = ownership.end.map(|end| LogEnd { needs_from: end.batch + 1, ..end });
        self.ownership = Some(ownership);
        self.log_size = Some(LogSize::default());
        Ok(ownership.last_batch())
    }

    /// Replays the log and returns all live records. The store accepts writes afterwards.
    pub(crate) fn read_records(&mut self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
        let ownership = self.read_log_end()?;
        let mut records = BTreeMap::new();
        let mut log_size = LogSize::default();
        let read = self.tables.read_log("load", &ownership, Order::OldestFirst, &mut |batch, bytes, changes| {
            log_size.add(batch, bytes);
            for (key, value) in changes {
                match value {
                    Some(value) => records.insert(key.to_vec(), value.to_vec()),
                    None => records.remove(key),
                };
            }
            Ok(())
        });
        self.halt_if_restored(read)?;
        self.tables.status.set_slack_bytes(self.tables.options.slack_bytes);
        self.record_progress(ownership, log_size);
        Ok(records)
    }

    /// Checks ownership, and returns it together with the current end of the log.
    fn read_log_end(&mut self) -> Result<Ownership, StoreError> {
        let ownership = self.current_ownership()?;
        let end = self.tables.with_retries("load", &self.retry, |tables| tables.check_ownership(&ownership));
        Ok(Ownership { end: self.halt_if_restored(end)?, ..ownership })
    }

    /// Stores the new end and size of the log, and publishes the size, which determines when to compact.
    fn record_progress(&mut self, ownership: Ownership, log_size: LogSize) {
        // The second argument is the space that a compaction would free, which is every existing row.
        self.tables.status.set_log_bytes(log_size.bytes(), log_size.bytes());
        self.ownership = Some(ownership);
        self.log_size = Some(log_size);
    }

    fn current_ownership(&self) -> Result<Ownership, StoreError> {
        self.ownership.ok_or_else(|| StoreError::rejected("use of the PostgreSQL store", "the store is not claimed"))
    }

    /// Returns the ownership, unless it belongs to another claim than the caller's.
    fn ownership_for(&self, claim: Claim) -> Result<Ownership, StoreError> {
        let ownership = self.current_ownership()?;
        if ownership.owner.claim() != claim {
            return Err(StoreError::LostOwnership { ours: claim.load_count, found: ownership.owner.load_count });
        }
        Ok(ownership)
    }

    /// If `result` reports lost writes, marks the store as halted, so that no coordinator serves it. Without that mark,
    /// the next start could not detect the loss. Returns `result` unchanged.
    fn halt_if_restored<T>(&mut self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let has_lost_writes = matches!(result, Err(StoreError::Restored { .. }));
        if has_lost_writes && let Some(ownership) = self.ownership {
            let halted = self.tables.with_retries("halt", &self.retry, |tables| tables.halt(ownership.owner.store_id));
            if let Err(error) = halted {
                tracing::error!(%error,
                    "cannot record the lost writes; run `ratifyd accept-restore` before the next start");
            }
        }
        result
    }

    /// Deletes a few of the obsolete batches before `needs_from`. After a failure, the next write tries again.
    fn trim(&mut self, needs_from: u64) {
        let is_backup_running = Arc::strong_count(&self.backup_pin) > 1;
        if self.trimmed_before >= needs_from || is_backup_running {
            return;
        }
        match self.tables.trim(&(self.trimmed_before..=needs_from - 1)) {
            Ok(Some(last_deleted)) => self.trimmed_before = last_deleted + 1,
            Ok(None) => self.trimmed_before = needs_from,
            Err(error) => tracing::warn!(fault = ?error, "cannot delete obsolete batches from {}", self.location()),
        }
    }
}

impl Store for PostgresStore {
    fn status(&self) -> Arc<StoreStatus> {
        self.tables.status.clone()
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn cluster_id(&self) -> Option<Uuid> {
        self.ownership.map(|ownership| ownership.owner.store_id)
    }

    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let owner = self.take_ownership::<StoreError>(|previous| {
            if let Some(previous) = previous {
                previous.state.check_servable()?;
            }
            Ok(Owner::successor_of(previous, nonce))
        })?;
        Ok(Some(owner.load_count))
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.read_records()?.into_iter().try_for_each(|(key, value)| visit(&key, &value))
    }

    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let ownership = self.ownership_for(claim)?;
        // `log_size` is restored only on success, so a failed write makes all later ones fail here.
        let mut log_size =
            self.log_size.take().ok_or_else(|| StoreError::rejected("write", "the store is not loaded"))?;
        if batch.number != ownership.last_batch() + 1 {
            let problem = format!("batch {} does not follow batch {}", batch.number, ownership.last_batch());
            return Err(StoreError::rejected("write", problem));
        }
        // Only a completed compaction advances the oldest needed batch. A new log needs everything from its first.
        let previous_needs_from = ownership.end.map(|end| end.needs_from);
        let needs_from = batch.rewritten_since.or(previous_needs_from).unwrap_or(batch.number);
        let end = LogEnd { batch: batch.number, needs_from, nonce: claim.nonce };
        let changes = encode(&batch.changes)?;
        drop(batch);
        let appended =
            self.tables.with_retries("write", &self.retry, |tables| tables.append(&ownership, &end, &changes));
        self.halt_if_restored(appended)?;
        log_size.add(end.batch, changes.len());
        log_size.forget_before(needs_from);
        self.record_progress(Ownership { end: Some(end), ..ownership }, log_size);
        self.trim(needs_from);
        if let Some(retry) = self.serving_retry.take() {
            self.retry = retry;
        }
        Ok(())
    }

    /// Does nothing, because a write is durable when it returns.
    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    // Takes a snapshot for a backup, with its own connection.
    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        let tables = Tables::new(self.tables.options.clone())?;
        Ok(Box::new(LogSnapshot { tables, ownership: self.current_ownership()?, _pin: self.backup_pin.clone() }))
    }

    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let ownership = self.ownership_for(claim)?;
        let checked = self
            .tables
            .with_retries("proof of ownership", &RetryPolicy::Once, |tables| tables.check_ownership(&ownership));
        self.halt_if_restored(checked).map(drop)
    }
}
