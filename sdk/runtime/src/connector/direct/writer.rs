//! The writer of a `Direct` sink. The runtime calls `begin`, `write` and `pre_commit` for each transaction.
//!
//! * A *deciding* writer writes to an open transaction of the destination. `decide` commits that transaction together
//!   with a compare-and-set of the client's marker, and this commit decides the checkpoint.
//! * A *spooling* writer writes to the write-ahead spool. The committer applies the spool after the decision.
//!
//! The marker also holds the *claims*: small records that name the job's owning process and its last commit. If
//! `TxnContext::record` is set, the writer checks them at `begin` and updates them in `decide`.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};

use super::{
    Direct, DirectHandle, DirectSink, adapter::Mode, markers::Markers, rows::Stored, state::DIRECT_TAG,
    write_ahead::Spooling,
};
use crate::{
    connector::{
        CommitRecord, SinkWriter, TxnContext, WriterCapabilities, WriterHooks, WriterRecordHooks,
        author::{Current, Stage},
        hooks::{JoiningLetters, begin_deciding, target_id},
    },
    error::{Certainty, SinkError},
};

/// The writer of a [`Direct`] sink.
pub struct DirectWriter<S: DirectSink> {
    adapter: Direct<S>,
    kind: WriterKind,
    /// Each call takes the transaction out and puts it back. An error or a cancellation drops it, which rolls it back.
    current: Current<Open<S>, Prepared<S>>,
    spooled_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriterKind {
    Deciding,
    Spooling,
}

enum Open<S: DirectSink> {
    InDestination(DestinationTxn<S>),
    InSpool(Spooling<S::Record>),
}

#[allow(clippy::large_enum_variant, reason = "a writer holds only one")]
enum Prepared<S: DirectSink> {
    /// Flushed, and still open until `decide`.
    InDestination(DestinationTxn<S>),
    /// Durable. The handle has all that the committer needs.
    InSpool,
}

struct DestinationTxn<S: DirectSink> {
    transaction: S::Transaction,
    /// The marker at `begin`. The commit fails if it has changed, so a check of the claims holds until the commit.
    base: Stored,
    deferral: DeferralGuard<S>,
}

/// While this exists, `claims.rs` keeps changes to the claims in memory, and the transaction's commit includes them. A
/// separate write of the marker would make that commit fail. Dropping it discards the changes that are not committed.
struct DeferralGuard<S: DirectSink> {
    markers: Arc<Markers<S>>,
    client: ClientName,
    txn: TxnId,
}

impl<S: DirectSink> Drop for DeferralGuard<S> {
    fn drop(&mut self) {
        self.markers.local(&self.client, |local| {
            if local.open.take_if(|open| *open == self.txn).is_some() {
                local.deferred.clear();
            }
        });
    }
}

/// The runtime repeats a writer's call only after a determinate error. The sink's certainty describes one request, so
/// this writer replaces it with one that says whether the whole call can be repeated.
fn with_certainty(error: SinkError, certainty: Certainty) -> SinkError {
    match error {
        SinkError::Retry { after, cause, .. } => SinkError::Retry { after, certainty, cause },
        error => error,
    }
}

impl<S: DirectSink> DirectWriter<S> {
    pub(super) fn new(adapter: Direct<S>, kind: WriterKind) -> Self {
        Self { adapter, kind, current: Current::default(), spooled_bytes: 0 }
    }

    /// An inner error rejects a record: the sink has undone only this batch, so the transaction stays open. An outer
    /// error ends the transaction. A spool cannot undo a batch, so all of its errors are outer ones.
    async fn try_batch(
        &mut self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        records: &mut Vec<S::Record>,
        rejected: Option<&mut Vec<(usize, SinkError)>>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let mut open = match self.current.take_open(txn)? {
            Open::InDestination(open) if !records.is_empty() => open,
            spool_or_empty_batch => {
                self.current.put(Ok(Stage::Open(spool_or_empty_batch)))?;
                return self.write_borrowed(txn, handle, records).await.map(Ok);
            }
        };
        let sink = self.adapter.sink();
        let tried = match sink.hooks().zip(rejected) {
            Some((hooks, rejected)) => hooks.try_write_except(&mut open.transaction, records, rejected).await,
            None => sink.try_write(&mut open.transaction, records).await,
        };
        match tried {
            Ok(batch_result) => self.current.put(Ok(Stage::Open(Open::InDestination(open)))).map(|()| batch_result),
            Err(error) => self.current.put(Err(with_certainty(error, Certainty::Indeterminate))).map(Ok),
        }
    }
}

impl<S: DirectSink> Direct<S> {
    async fn begin_in_destination(&self, txn: &TxnContext) -> Result<(Open<S>, DirectHandle), SinkError> {
        // The lock keeps this process from changing the marker between the read of `base` and the start of the
        // deferral. `decide` needs no lock: any write of the marker that is not deferred only makes its commit fail.
        let _writing = self.markers.writing.lock().await;
        let (base, mut transaction) = match self.begin_from_cached_marker(txn).await {
            Some(begun) => begun,
            None => (self.read_and_check_marker(txn).await?, begin_deciding(self.sink(), txn.client.as_str()).await?),
        };
        // A sink that stores the source position itself learns where this transaction starts.
        if let Some((position, hooks)) = txn.committed.as_ref().zip(self.sink().hooks()) {
            hooks.begins_at(&mut transaction, position);
        }
        let mode = Mode::Direct { revision: base.state.revision };
        let handle = self.handle(Some(base.state.id), base.state.target.clone(), mode);
        self.markers.local(&txn.client, |local| local.open = Some(txn.txn_id));
        let deferral = DeferralGuard { markers: self.markers.clone(), client: txn.client.clone(), txn: txn.txn_id };
        Ok((Open::InDestination(DestinationTxn { transaction, base, deferral }), handle))
    }

    /// Begins from the marker that this process wrote last, which saves a read. `None` if that marker may be stale, or
    /// if the sink cannot compare it while it begins. The caller then reads and checks the stored marker.
    async fn begin_from_cached_marker(&self, txn: &TxnContext) -> Option<(Stored, S::Transaction)> {
        let cached = self.markers.local(&txn.client, |local| local.written.take())?;
        txn.record.as_ref()?.check(&cached.state.claim_keys()).ok()?;
        let hooks = self.sink().hooks()?;
        let target = cached.state.target.as_deref();
        let transaction = hooks.begin_if_unchanged(txn.client.as_str(), &cached.text, target).await?;
        Some((cached, transaction))
    }

    /// Reads the marker, and notes in it the id of the target table, which changes if the table is recreated.
    async fn read_and_check_marker(&self, txn: &TxnContext) -> Result<Stored, SinkError> {
        let mut base = self.markers.read_or_create(&txn.client).await?;
        let target = target_id(self.sink(), txn.client.as_str()).await?;
        if let Some(record) = &txn.record {
            // This fails if another process owns the job, or if the destination has lost the previous commit.
            record.check(&base.state.claim_keys())?;
            let follows_commit = record.predecessor().is_some();
            if follows_commit && self.is_recreated(base.state.target.as_deref(), target.as_deref()).await? {
                return Err(CommitRecord::conflict(format!("{} was recreated", self.place())));
            }
        }
        base.state.target = target;
        Ok(base)
    }

    async fn begin_in_spool(&self, txn: &TxnContext) -> Result<(Open<S>, DirectHandle), SinkError> {
        let marker_id = if txn.is_beside_decider {
            // Another sink of the job may hold the connection that a read needs. The job read the id when it started.
            self.markers.local(&txn.client, |local| local.marker_id)
        } else {
            self.markers.read(&txn.client).await?.map(|stored| stored.state.id)
        };
        let spooling = self.spool()?.begin(txn);
        let target = target_id(self.sink(), txn.client.as_str()).await?;
        let handle = self.handle(marker_id, target, Mode::Spooled(spooling.spooled()));
        Ok((Open::InSpool(spooling), handle))
    }

    async fn prepare(
        &self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        open: Open<S>,
    ) -> Result<Prepared<S>, SinkError> {
        let spooled = match open {
            Open::InDestination(mut open) => {
                self.sink().flush(&mut open.transaction).await?;
                return Ok(Prepared::InDestination(open));
            }
            Open::InSpool(spooling) => spooling.seal().await?,
        };
        handle.mode = Mode::Spooled(spooled);
        // A trial writes the records and rolls them back by the drop, so that a rejection comes before the decision.
        // The lock keeps this process from writing the marker while the trial's transaction is open.
        if self.has_trial {
            let _writing = self.markers.writing.lock().await;
            drop(self.replay(txn, spooled).await?);
        }
        // This makes `claims.rs` defer the transaction's commit record, until the committer applies the spool.
        self.markers.local(&txn.client, |local| local.spooled = Some(txn.txn_id));
        Ok(Prepared::InSpool)
    }
}

#[async_trait]
impl<S: DirectSink> SinkWriter for DirectWriter<S> {
    type Record = S::Record;
    type Handle = DirectHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<DirectHandle, SinkError> {
        self.current.clear();
        let begun = match self.kind {
            WriterKind::Deciding => self.adapter.begin_in_destination(txn).await,
            WriterKind::Spooling => self.adapter.begin_in_spool(txn).await,
        };
        // A failed `begin` has written no records and holds no transaction, so a temporary error is safe to retry.
        let (open, handle) = begun.map_err(|error| with_certainty(error, Certainty::Determinate))?;
        self.current.begin(txn, open);
        Ok(handle)
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        mut records: Vec<S::Record>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut DirectHandle) -> Result<(), SinkError> {
        let prepared = match self.current.take(txn)? {
            Stage::Open(open) => self.adapter.prepare(txn, handle, open).await,
            Stage::Prepared(prepared) => Ok(prepared),
        };
        // The failure has dropped the transaction, so a retry cannot succeed.
        self.current.put(prepared.map(Stage::Prepared).map_err(|error| with_certainty(error, Certainty::Indeterminate)))
    }

    async fn decide(&mut self, txn: &TxnContext, _: &DirectHandle) -> Result<(), SinkError> {
        let Stage::Prepared(Prepared::InDestination(prepared)) = self.current.take(txn)? else {
            return Err(SinkError::unusable(format!("{} is not a prepared direct transaction", txn.txn_id)));
        };
        let DestinationTxn { transaction, base, deferral } = prepared;
        let mut next = self.adapter.with_commit(txn, base.state.clone(), DIRECT_TAG).await?;
        if let Some(record) = &txn.record {
            next.change_claims(&record.changes().into_iter().collect());
        }
        let positions = txn.positions.as_deref();
        let committed = self.adapter.markers.commit(&txn.client, transaction, &base, next, positions).await;
        // Dropping this earlier would discard the deferred changes that the commit must include.
        drop(deferral);
        committed
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<S: DirectSink> WriterHooks for DirectWriter<S> {
    fn capabilities(&self) -> WriterCapabilities {
        // The job must wait for earlier commits before `begin`. Each changes the marker, which would make a deciding
        // writer's commit fail. A trial validates records against the destination, which must have the earlier ones.
        let reads_earlier_commits = self.kind == WriterKind::Deciding || self.adapter.has_trial;
        WriterCapabilities::default().reads_earlier_commits(reads_earlier_commits)
    }

    fn is_full(&self) -> bool {
        matches!(self.current.open(), Some(Open::InDestination(open)) if self.adapter.sink().is_full(&open.transaction))
    }

    fn staged_bytes(&self) -> u64 {
        self.spooled_bytes
    }

    fn time_waited(&self) -> Duration {
        match (self.current.open(), self.adapter.sink().hooks()) {
            (Some(Open::InDestination(open)), Some(hooks)) => hooks.time_waited(&open.transaction),
            _ => Duration::ZERO,
        }
    }
}

#[async_trait]
impl<S: DirectSink> WriterRecordHooks for DirectWriter<S> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut DirectHandle,
        records: &mut Vec<S::Record>,
    ) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        let written = match &mut open {
            _ if records.is_empty() => Ok(()),
            Open::InDestination(open) => self.adapter.sink().write(&mut open.transaction, records).await,
            Open::InSpool(spooling) => spooling.write(records).await.map(|bytes| self.spooled_bytes += bytes),
        };
        // Any error drops the transaction with its earlier batches, so the call must not be repeated.
        let written = written.map_err(|error| with_certainty(error, Certainty::Indeterminate));
        self.current.put(written.map(|()| Stage::Open(open)))
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        records: &mut Vec<S::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.try_batch(txn, handle, records, None).await
    }

    async fn try_write_except(
        &mut self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        records: &mut Vec<S::Record>,
        rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.try_batch(txn, handle, records, Some(rejected)).await
    }

    async fn offer_letters(
        &mut self,
        _: &TxnContext,
        letters: Vec<S::Record>,
    ) -> Result<Option<JoiningLetters>, SinkError> {
        let Some(hooks) = self.adapter.sink().hooks() else { return Ok(None) };
        // A handler must not notice which way a letter has taken. Only JSON moves its details into `reason`.
        let letters = self.adapter.spool()?.as_spooled(&letters)?;
        hooks.offer_letters(letters).await
    }

    async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        let mut stage = self.current.take(txn)?;
        let is_added = match (&mut stage, self.adapter.sink().hooks()) {
            (Stage::Prepared(Prepared::InDestination(open)), Some(hooks)) => {
                hooks.add_letters(&mut open.transaction, letters)
            }
            _ => false,
        };
        self.current.put(Ok(stage)).map(|()| is_added)
    }
}
