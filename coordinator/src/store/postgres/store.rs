//! The [`Store`] over the two tables.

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

/// A store in a PostgreSQL schema. Its methods block, so do not call them in an async task.
#[derive(Debug)]
pub struct PostgresStore {
    tables: Tables,
    retry: RetryPolicy,
    /// Replaces `retry` after the first write.
    serving_retry: Option<RetryPolicy>,
    hold: Option<Ownership>,
    /// `None` before the load and after a failed write.
    extent: Option<LogSize>,
    /// Earlier batches are deleted.
    trimmed_to: u64,
    /// Shared with each running backup.
    pin: Arc<()>,
}

impl PostgresStore {
    /// Creates an unclaimed store. It connects, and creates its tables, in [`Store::claim`].
    ///
    /// # Errors
    /// The operating system has no resources for the client.
    pub fn new(options: PostgresOptions) -> Result<Self, StoreError> {
        let retry = RetryPolicy::For(options.retry_timeout);
        let tables = Tables::new(Arc::new(options))?;
        Ok(Self { tables, retry, serving_retry: None, hold: None, extent: None, trimmed_to: 0, pin: Arc::default() })
    }

    /// Once loaded, retries writes until `grace` after `stop`. Only this process knows which writes it acknowledged, so
    /// exiting during an outage could hide their loss.
    pub(crate) fn retry_until_stopped(&mut self, stop: watch::Receiver<bool>, grace: Duration) {
        self.serving_retry = Some(RetryPolicy::UntilStopped(stop, grace));
    }

    /// The store's location, without credentials.
    pub(crate) fn location(&self) -> String {
        self.tables.options.to_string()
    }

    /// Reads the owner row. Changes nothing.
    pub(crate) fn read_owner(&mut self) -> Result<Option<Owner>, StoreError> {
        let found = self.tables.with_retries("reading the owner", &self.retry, |tables| tables.observe(0))?;
        Ok(found.and_then(|found| found.owner))
    }

    /// Replaces the owner row with what `decide` makes of it, and starts over if another process changes it first.
    pub(crate) fn take_ownership<E: From<StoreError>>(
        &mut self,
        decide: impl Fn(Option<Owner>) -> Result<Owner, E>,
    ) -> Result<Owner, E> {
        loop {
            let previous = self.prepare_claim()?;
            let owner = decide(previous)?;
            if self.tables.with_retries("claim", &self.retry, |tables| tables.swap_owner(previous.as_ref(), &owner))? {
                self.hold = Some(Ownership { owner, end: None });
                self.extent = None;
                return Ok(owner);
            }
        }
    }

    /// Creates missing tables, and reads the owner row.
    fn prepare_claim(&mut self) -> Result<Option<Owner>, StoreError> {
        let found = self.tables.with_retries("claim", &self.retry, |tables| match tables.observe(0)? {
            Some(found) => Ok(found),
            None => tables.create().and_then(|()| tables.observe(0)?.ok_or(AttemptError::NoTables)),
        })?;
        if found.owner.is_none() && found.end.is_some() {
            return Err(StoreError::damaged(self.location(), "the row of ratifyd_owner is missing; restore a backup"));
        }
        Ok(found.owner)
    }

    /// Changes the state of the held store, if it has lost nothing.
    pub(crate) fn set_state(&mut self, state: StoreState) -> Result<(), StoreError> {
        let hold = self.held()?;
        let changed = Ownership { owner: Owner { state, ..hold.owner }, ..hold };
        self.tables.with_retries("changing the state", &self.retry, |tables| {
            let found = tables.observe(hold.last_batch())?.unwrap_or_default();
            // An attempt whose response was lost may have changed it.
            changed.check(&found).or_else(|_| hold.check(&found))?;
            match tables.swap_owner(Some(&hold.owner), &changed.owner)? {
                true => Ok(()),
                false => Err(AttemptError::Temporary("the owner changed concurrently".to_owned())),
            }
        })?;
        self.hold = Some(changed);
        Ok(())
    }

    /// Instead of a load: the next batches replace the whole log. Returns the number of the last batch.
    pub(crate) fn discard_log(&mut self) -> Result<u64, StoreError> {
        let mut hold = self.find_end()?;
        hold.end = hold.end.map(|end| LogEnd { needs_from: end.batch + 1, ..end });
        self.hold = Some(hold);
        self.extent = Some(LogSize::default());
        Ok(hold.last_batch())
    }

    /// Loads all records.
    pub(crate) fn read_records(&mut self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
        let hold = self.find_end()?;
        let mut records = BTreeMap::new();
        let mut extent = LogSize::default();
        let read = self.tables.read_log("load", &hold, Order::OldestFirst, &mut |batch, bytes, changes| {
            extent.add(batch, bytes);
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
        self.advance(hold, extent);
        Ok(records)
    }

    fn find_end(&mut self) -> Result<Ownership, StoreError> {
        let hold = self.held()?;
        let end = self.tables.with_retries("load", &self.retry, |tables| tables.check_ownership(&hold));
        Ok(Ownership { end: self.halt_if_restored(end)?, ..hold })
    }

    fn advance(&mut self, hold: Ownership, extent: LogSize) {
        self.tables.status.set_log_bytes(extent.bytes(), extent.bytes());
        self.hold = Some(hold);
        self.extent = Some(extent);
    }

    fn held(&self) -> Result<Ownership, StoreError> {
        self.hold.ok_or_else(|| StoreError::rejected("use of the PostgreSQL store", "the store is not claimed"))
    }

    fn held_by(&self, claim: Claim) -> Result<Ownership, StoreError> {
        let hold = self.held()?;
        let is_same = hold.owner.claim() == claim;
        is_same.then_some(hold).ok_or(StoreError::LostOwnership { ours: claim.loads, found: hold.owner.loads })
    }

    /// Records lost writes in the database, because the next start could not detect them.
    fn halt_if_restored<T>(&mut self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        if let (Err(StoreError::Restored { .. }), Some(hold)) = (&result, self.hold)
            && let Err(error) = self.tables.with_retries("halt", &self.retry, |tables| tables.halt(hold.owner.store_id))
        {
            tracing::error!(%error, "cannot record the lost writes; run `ratifyd accept-restore` before the next start");
        }
        result
    }

    /// Deletes a few obsolete batches. After a failure, the next write tries again.
    fn trim(&mut self, needs_from: u64) {
        if self.trimmed_to >= needs_from || Arc::strong_count(&self.pin) > 1 {
            return;
        }
        match self.tables.trim(&(self.trimmed_to..=needs_from - 1)) {
            Ok(last) => self.trimmed_to = last.map_or(needs_from, |last| last + 1),
            Err(fault) => tracing::warn!(?fault, "cannot delete obsolete batches from {}", self.location()),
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
        self.hold.map(|hold| hold.owner.store_id)
    }

    fn claim(&mut self, nonce: LoadNonce) -> Result<Option<u64>, StoreError> {
        let owner = self.take_ownership(|previous| {
            previous
                .map_or(Ok(()), |previous| previous.state.check_servable())
                .map(|()| Owner::successor_of(previous, nonce))
        })?;
        Ok(Some(owner.loads))
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.read_records()?.into_iter().try_for_each(|(key, value)| visit(&key, &value))
    }

    fn write(&mut self, claim: Claim, batch: Batch) -> Result<(), StoreError> {
        let hold = self.held_by(claim)?;
        let mut extent = self.extent.take().ok_or_else(|| StoreError::rejected("write", "the store is not loaded"))?;
        if batch.number != hold.last_batch() + 1 {
            let problem = format!("batch {} does not follow batch {}", batch.number, hold.last_batch());
            return Err(StoreError::rejected("write", problem));
        }
        let needs_from = batch.rewritten_since.or(hold.end.map(|end| end.needs_from)).unwrap_or(batch.number);
        let end = LogEnd { batch: batch.number, needs_from, nonce: claim.nonce };
        let changes = encode(&batch.changes)?;
        drop(batch);
        let appended = self.tables.with_retries("write", &self.retry, |tables| tables.append(&hold, &end, &changes));
        self.halt_if_restored(appended)?;
        extent.add(end.batch, changes.len());
        extent.forget_before(needs_from);
        self.advance(Ownership { end: Some(end), ..hold }, extent);
        self.trim(needs_from);
        if let Some(retry) = self.serving_retry.take() {
            self.retry = retry;
        }
        Ok(())
    }

    /// A write is durable when it returns.
    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        let tables = Tables::new(self.tables.options.clone())?;
        Ok(Box::new(LogSnapshot { tables, ownership: self.held()?, _pin: self.pin.clone() }))
    }

    fn confirm(&mut self, claim: Claim) -> Result<(), StoreError> {
        let hold = self.held_by(claim)?;
        let checked =
            self.tables.with_retries("proof of ownership", &RetryPolicy::Once, |tables| tables.check_ownership(&hold));
        self.halt_if_restored(checked).map(drop)
    }
}
