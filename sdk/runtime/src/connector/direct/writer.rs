//! The writer, which holds either a transaction of the destination or a spool.
//!
//! A *live* transaction is open in the destination, and `decide` commits it with the marker. A spooled one is applied
//! later by the committer. The marker also holds the job's *claims*: the records of its owner and its last commit.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};

use super::{
    Direct, DirectHandle, DirectSink,
    adapter::Mode,
    markers::{Markers, Stored},
    write_ahead::Spooling,
};
use crate::{
    connector::{
        CommitRecord, SinkWriter, TxnContext, WriterCapabilities, WriterHooks, WriterRecordHooks,
        author::{Current, Stage},
        hooks::{begin_deciding, target_id},
    },
    error::{Certainty, SinkError},
};

/// The writer of a [`Direct`] sink.
pub struct DirectWriter<S: DirectSink> {
    direct: Direct<S>,
    /// Whether this writer commits directly. Otherwise it spools.
    decides: bool,
    /// A prepared transaction is `None` if it is in the spool.
    current: Current<Open<S>, Option<Live<S>>>,
    spooled_bytes: u64,
}

enum Open<S: DirectSink> {
    Live(Live<S>),
    Spooling(Spooling<S::Record>),
}

struct Live<S: DirectSink> {
    transaction: S::Transaction,
    /// The marker at `begin`. The commit fails if it has changed, so a check of the claims holds until the commit.
    base: Stored,
    registration: Registration<S>,
}

/// Marks a live transaction as open in `Local::open`. A separate write of the marker would make its commit fail, so
/// `claims.rs` keeps changes to the claims in memory meanwhile, and the commit includes them. Dropping this discards
/// those that are not committed, such as the commit record of a transaction that was rolled back.
struct Registration<S: DirectSink> {
    markers: Arc<Markers<S>>,
    client: ClientName,
    txn: TxnId,
}

impl<S: DirectSink> Drop for Registration<S> {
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
    pub(super) fn new(direct: Direct<S>, decides: bool) -> Self {
        Self { direct, decides, current: Current::default(), spooled_bytes: 0 }
    }
}

impl<S: DirectSink> Direct<S> {
    async fn begin_live(&self, txn: &TxnContext) -> Result<(Open<S>, DirectHandle), SinkError> {
        let markers = self.markers.clone();
        let client = txn.client.clone();
        // The lock keeps this process from changing the marker between the read of `base` and `local.open` below.
        // `decide` needs no lock: changes to the claims are deferred by then, and any other write fails its commit.
        let _writing = self.markers.writing.lock().await;
        let (base, mut transaction) = match self.begin_after_own_write(txn).await {
            Some(begun) => begun,
            None => (self.read_base(txn).await?, begin_deciding(self.sink(), client.as_str()).await?),
        };
        if let Some((position, hooks)) = txn.committed.as_ref().zip(self.sink().hooks()) {
            hooks.begins_at(&mut transaction, position);
        }
        let handle =
            self.handle(Some(base.state.id), base.state.target.clone(), Mode::Direct { revision: base.state.revision });
        markers.local(&client, |local| local.open = Some(txn.txn_id));
        let registration = Registration { markers, client, txn: txn.txn_id };
        Ok((Open::Live(Live { transaction, base, registration }), handle))
    }

    /// Begins from the marker that this process wrote last, which saves a read. `None` if anything has changed since.
    async fn begin_after_own_write(&self, txn: &TxnContext) -> Option<(Stored, S::Transaction)> {
        let base = self.markers.local(&txn.client, |local| local.written.take())?;
        // The remembered marker may be stale, so a failed check is no error here. `read_base` checks the stored one.
        txn.record.as_ref()?.check(&base.state.claim_keys()).ok()?;
        let transaction = self
            .sink()
            .hooks()?
            .begin_if_unchanged(txn.client.as_str(), &base.text, base.state.target.as_deref())
            .await?;
        Some((base, transaction))
    }

    async fn read_base(&self, txn: &TxnContext) -> Result<Stored, SinkError> {
        let mut base = self.markers.read_or_create(&txn.client).await?;
        let target = target_id(self.sink(), txn.client.as_str()).await?;
        // `record` is set if the job leaves its checks for a second copy and for lost commits to this transaction. The
        // commit fails unless the marker is still the one that passes them.
        if let Some(record) = &txn.record {
            record.check(&base.state.claim_keys())?;
            if record.predecessor().is_some()
                && self.is_recreated(base.state.target.as_deref(), target.as_deref()).await?
            {
                return Err(CommitRecord::conflict(format!("{} was recreated", self.place())));
            }
        }
        base.state.target = target;
        Ok(base)
    }

    async fn begin_spooling(&self, txn: &TxnContext) -> Result<(Open<S>, DirectHandle), SinkError> {
        let marker = if txn.is_beside_decider {
            // A read could wait for the connection that the job's first sink holds. `open` has read the marker's id.
            self.markers.local(&txn.client, |local| local.marker_id)
        } else {
            self.markers.read(&txn.client).await?.map(|stored| stored.state.id)
        };
        let spooling = self.spool()?.begin(txn);
        let target = target_id(self.sink(), txn.client.as_str()).await?;
        let handle = self.handle(marker, target, Mode::Spooled(spooling.spooled()));
        Ok((Open::Spooling(spooling), handle))
    }

    /// Returns the flushed live transaction, which stays open for `decide`, or `None` once a spool is durable.
    async fn prepare(
        &self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        open: Open<S>,
    ) -> Result<Option<Live<S>>, SinkError> {
        let spooled = match open {
            Open::Live(mut live) => return self.sink().flush(&mut live.transaction).await.map(|()| Some(live)),
            Open::Spooling(spooling) => spooling.seal().await?,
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
        Ok(None)
    }
}

#[async_trait]
impl<S: DirectSink> SinkWriter for DirectWriter<S> {
    type Record = S::Record;
    type Handle = DirectHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<DirectHandle, SinkError> {
        self.current.clear();
        let begun =
            if self.decides { self.direct.begin_live(txn).await } else { self.direct.begin_spooling(txn).await };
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
            Stage::Open(open) => self.direct.prepare(txn, handle, open).await,
            Stage::Prepared(prepared) => Ok(prepared),
        };
        // The failure has dropped the transaction, so a retry cannot succeed.
        self.current.put(prepared.map(Stage::Prepared).map_err(|error| with_certainty(error, Certainty::Indeterminate)))
    }

    async fn decide(&mut self, txn: &TxnContext, _: &DirectHandle) -> Result<(), SinkError> {
        let Stage::Prepared(Some(Live { transaction, base, registration })) = self.current.take(txn)? else {
            return Err(SinkError::unusable(format!("{} is not a prepared direct transaction", txn.txn_id)));
        };
        // Tag 0 marks a direct commit in the marker's list. A spooled commit has the random tag of its spool.
        let mut next = self.direct.with_commit(txn, base.state, 0).await?;
        next.change_claims(&txn.record.iter().flat_map(|record| record.changes()).collect());
        let committed =
            self.direct.markers.commit(&txn.client, transaction, &base.text, next, txn.positions.as_deref()).await;
        // Dropping this earlier would discard the deferred changes that the commit must include.
        drop(registration);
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
        // Publishing changes the marker, so it must end before the next direct transaction begins. A trial validates
        // records against the destination, which must have the earlier commits by then.
        WriterCapabilities::default().reads_earlier_commits(self.decides || self.direct.has_trial)
    }

    fn is_full(&self) -> bool {
        matches!(self.current.open(), Some(Open::Live(live)) if self.direct.sink().is_full(&live.transaction))
    }

    fn staged_bytes(&self) -> u64 {
        self.spooled_bytes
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
            Open::Live(live) => self.direct.sink().write(&mut live.transaction, records).await,
            Open::Spooling(spooling) => spooling.write(records).await.map(|bytes| self.spooled_bytes += bytes),
        };
        // Any error drops the transaction with its earlier batches, so the call must not be repeated.
        let written = written.map_err(|error| with_certainty(error, Certainty::Indeterminate));
        self.current.put(written.map(|()| Stage::Open(open)))
    }

    /// An inner error rejects a record: the sink has undone only this batch, so the transaction stays open. An outer
    /// error ends the transaction. A spool cannot undo a batch, so all of its errors are outer ones.
    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut DirectHandle,
        records: &mut Vec<S::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        match self.current.take_open(txn)? {
            Open::Live(mut live) if !records.is_empty() => {
                let tried = self.direct.sink().try_write(&mut live.transaction, records).await;
                let tried = tried.map_err(|error| with_certainty(error, Certainty::Indeterminate));
                self.current.put(tried.clone().map(|_| Stage::Open(Open::Live(live))))?;
                tried
            }
            open => {
                self.current.put(Ok(Stage::Open(open)))?;
                self.write_borrowed(txn, handle, records).await.map(Ok)
            }
        }
    }
}
