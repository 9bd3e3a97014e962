//! Writes a client's transactions, from the first record to the published commit.
//!
//! [`Transactions`] holds the open one: it begins at its first record, is staged in batches, and is sealed at a
//! checkpoint. `staged.rs` and `direct.rs` then commit it, and `queue.rs` publishes it in the background.

mod close;
pub(super) mod direct;
mod keep_alive;
mod queue;
mod rejected_record;
mod restage;
mod session;
pub(super) mod staged;
mod writer;

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ratified_protocol::{BeginRequest, CheckpointId, Labels, MAX_PAYLOAD_BYTES, Outcome, ParticipantName, TimeoutMs};
use sync_wrapper::SyncWrapper;
use tokio::time::Instant;

use self::{keep_alive::KeepAlive, queue::CommitQueue};
pub(crate) use self::{queue::QueuedCommit, restage::StageOutcome, session::Session, writer::Writer};
use crate::{
    backoff::{Retrier, RetryLimit},
    boxed::boxed,
    commit::{
        claims::rivals,
        error::{Result, RuntimeError, WriterCall},
        formats::encode_handle,
        metrics,
        policy::Point,
        settle::Owner,
    },
    connector::{
        CommitOrder, Decider, TxnContext,
        direct::CommittedPosition,
        erased::{Batch, DynSink, DynWriter, Handle},
    },
    ids::IdSource,
};

/// How the transactions of a job or an engine are decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deciding {
    /// By the engine, once they are prepared.
    WhenPrepared,
    /// By the job, without a prepare.
    FromOpen,
    /// Not at all, in at-least-once mode.
    Never,
}

/// What follows a batch in its transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    MoreRecords,
    Seal,
}

/// What differs between a job and an engine: who decides a transaction, and the labels that it begins with.
pub(crate) struct Drive {
    pub(crate) deciding: Deciding,
    pub(crate) labels: Labels,
}

/// The settings that apply once a sink is open. `SinkBuilder` documents them.
pub(crate) struct WriteSettings {
    pub(crate) timeout: TimeoutMs,
    pub(crate) open_deadline: Duration,
    pub(crate) close_deadline: Duration,
    pub(crate) batch_records: usize,
    pub(crate) max_pending: usize,
    pub(crate) commits_directly: bool,
    pub(crate) keeps_records: bool, // Fills `kept`, so that an error can name the record that the sink has rejected.
}

impl WriteSettings {
    pub(crate) fn open_limit(&self) -> RetryLimit {
        RetryLimit::Until(Instant::now() + self.open_deadline)
    }
}

pub(crate) struct Transactions {
    pub(crate) session: Arc<Session>,
    pub(crate) owner: Owner,
    pub(crate) settings: WriteSettings,
    drive: Drive,
    pub(crate) queue: CommitQueue,
    pub(crate) sink: Arc<dyn DynSink>,
    /// `None` for an operator's command and after a rollback, until a transaction begins. The wrapper keeps `JobSink`
    /// and `EngineSink` `Sync`, here and for `buffer`.
    writer: Option<SyncWrapper<Box<dyn DynWriter>>>,
    /// Set if the writer commits directly: its own transaction is the decision.
    pub(crate) decider: Option<Decider<()>>,
    /// The last committed position, for a sink that stores the position itself.
    pub(crate) committed: Option<Arc<CommittedPosition>>,
    keep_alive: KeepAlive,
    ids: IdSource,
    open: Option<OpenTxn>,
    /// The next transaction, if it has begun at the authority but not in the sink.
    reserved: Option<TxnContext>,
    buffer: SyncWrapper<Batch>,
    /// The open transaction's records that the sink has seen. Empty above `MAX_KEPT_RECORDS` or `MAX_KEPT_BYTES`.
    kept: SyncWrapper<Batch>,
    /// The records of the open transaction, including those in `buffer`.
    records: u64,
    /// The writer's running total of staged bytes when it was last read.
    counted_bytes: u64,
    /// Bytes staged in the open transaction.
    bytes: u64,
    /// The mean size of recently staged records.
    pub(crate) bytes_per_record: u64,
    /// The time that the output sink has spent on kept records. It has no wait for a connection, for dead letters
    /// or for an earlier commit, which smaller checkpoints would not shorten.
    pub(crate) time_writing: Duration,
    /// Set from `enter` to `leave`. If the next call finds it set, a call was cancelled.
    is_busy: bool,
}

struct OpenTxn {
    txn: TxnContext,
    handle: Handle,
}

/// A flushed transaction: its data survives a crash.
pub(crate) struct Sealed {
    pub(crate) txn: TxnContext,
    pub(crate) handle: Handle,
    pub(crate) encoded: Vec<u8>,
}

impl Transactions {
    pub(crate) fn new(
        session: Arc<Session>,
        owner: Owner,
        settings: WriteSettings,
        drive: Drive,
        sink: Arc<dyn DynSink>,
        writer: Option<Writer>,
        ids: IdSource,
    ) -> Self {
        let queue = CommitQueue::start(session.clone(), owner.pending.clone());
        let keep_alive = KeepAlive::start(session.clone(), owner.client.clone(), owner.epoch, settings.timeout);
        let (writer, decider) = writer.map_or((None, None), |Writer { inner, decider }| (Some(inner), decider));
        Self {
            session,
            owner,
            settings,
            drive,
            queue,
            sink,
            writer,
            decider,
            committed: None,
            keep_alive,
            ids,
            open: None,
            reserved: None,
            buffer: SyncWrapper::default(),
            kept: SyncWrapper::default(),
            records: 0,
            counted_bytes: 0,
            bytes: 0,
            bytes_per_record: 0,
            time_writing: Duration::ZERO,
            is_busy: false,
        }
    }

    /// Starts a call. Fails if the runtime has stopped, or if the future of an earlier call was dropped.
    pub(crate) fn enter(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_busy, true) {
            self.session.status.fail(RuntimeError::Interrupted);
        }
        self.session.status.check()
    }

    /// Ends a call. An error stops the runtime.
    pub(crate) async fn leave<T>(&mut self, result: Result<T>) -> Result<T> {
        let result = match result {
            Ok(value) => Ok(value),
            Err(error) => {
                let error = boxed(self.locate_rejected_record(error)).await;
                let error = boxed(self.unless_fenced(error)).await;
                self.session.status.fail(self.session.name_owners(error).await);
                // Every call returns the first error.
                Err(self.session.status.check().err().unwrap_or(RuntimeError::Interrupted))
            }
        };
        self.is_busy = false;
        result
    }

    /// A successor removes this owner's staged data and fences it in the sink, whose error does not say so.
    async fn unless_fenced(&mut self, mut error: RuntimeError) -> RuntimeError {
        let session = &self.session;
        if matches!(error, RuntimeError::Sink { .. })
            && let Some(open) = &self.open
            && let Some(fenced) = session.authority.ended_by_successor(session.claim().as_deref(), &open.txn).await
        {
            error = fenced;
        }
        match session.claim() {
            Some(claim) => rivals::explain_rejection(&claim, error).await,
            None => error,
        }
    }

    /// Buffers a record and ends the call, unless the call must wait. The record is then returned for [`Self::write`].
    /// Most records take this path, because a future for each would cost more than the record.
    pub(crate) fn try_buffer<R: Send + 'static>(&mut self, record: R) -> Option<Batch> {
        let buffer = self.buffer.get_mut().as_vec();
        if self.open.is_none() || buffer.len().saturating_add(1) >= self.settings.batch_records {
            return Some(Batch::new(vec![record]));
        }
        buffer.push(record);
        self.records = self.records.saturating_add(1);
        self.is_busy = false;
        None
    }

    /// Buffers records, sends a full buffer to the sink, and ends the call.
    pub(crate) fn write(&mut self, records: Batch) -> BoxFuture<'_, Result<()>> {
        boxed(async move {
            let result = self.buffer_and_flush(records).await;
            self.leave(result).await
        })
    }

    async fn buffer_and_flush(&mut self, records: Batch) -> Result<()> {
        self.ensure_open().await?;
        self.records = self.records.saturating_add(records.len() as u64);
        self.buffer.get_mut().append(records);
        if self.buffer.get_mut().len() >= self.settings.batch_records {
            self.session.status.until_fewer_than(self.settings.max_pending).await?;
            self.flush(Then::MoreRecords).await?;
        }
        Ok(())
    }

    pub(crate) async fn ensure_open(&mut self) -> Result<()> {
        if self.open.is_some() {
            return Ok(());
        }
        // A writer that does not exist yet may turn out to read earlier commits.
        let needs_earlier_commits = self.drive.deciding == Deciding::FromOpen
            && (self.sink.capabilities().is_ordered
                || self.writer.as_mut().is_none_or(|writer| writer.get_mut().capabilities().reads_earlier_commits));
        if needs_earlier_commits {
            self.session.status.until_all_published().await?;
        } else {
            self.session.status.until_fewer_than(self.settings.max_pending).await?;
        }
        self.begin().await
    }

    async fn begin(&mut self) -> Result<()> {
        let mut txn = match self.reserved.take() {
            Some(txn) => txn,
            None => self.register().await?,
        };
        self.bytes = 0;
        let handle = self.begin_in_sink(&mut txn).await?;
        if self.drive.deciding != Deciding::Never {
            let encoded = encode_handle(handle.as_dyn())?;
            if encoded.len() > MAX_PAYLOAD_BYTES {
                return Err(RuntimeError::PayloadTooLarge { bytes: encoded.len() });
            }
            self.owner.pending.attach(txn.txn_id, encoded).await?;
        }
        self.open = Some(OpenTxn { txn, handle });
        self.session.observer.pass(Point::Begun); // A crash test can kill the process here.
        Ok(())
    }

    /// Draws an id and passes it to the authority, before the sink learns of it.
    async fn register(&mut self) -> Result<TxnContext> {
        let mut txn = self.draw()?;
        if self.drive.deciding == Deciding::FromOpen {
            txn.commit_order = CommitOrder::Sequential;
        }
        if self.drive.deciding == Deciding::Never {
            // No authority learns of this transaction, so only the pending store can account for its staged data.
            self.owner.pending.begin_at_least_once(txn.txn_id).await?;
            return Ok(txn);
        }
        let request = BeginRequest {
            epoch: Some(txn.epoch),
            timeout_ms: self.settings.timeout,
            require_prepare: self.drive.deciding == Deciding::WhenPrepared,
            participants: ParticipantName::from(&txn.client).into(),
            labels: self.drive.labels.clone(),
        };
        self.session.authority.begin(&self.owner, txn.txn_id, &request).await?;
        self.keep_alive.set(Some(txn.txn_id));
        Ok(txn)
    }

    async fn begin_in_sink(&mut self, txn: &mut TxnContext) -> Result<Handle> {
        if self.writer.is_none() {
            // A new writer may fence other writers of the client, so it is created only after the authority has
            // accepted `begin`.
            let limit = self.settings.open_limit();
            let Writer { inner, decider } =
                Writer::create(&self.session.destination, &*self.sink, &self.settings, limit).await?;
            self.writer = Some(inner);
            self.decider = decider;
        }
        self.attach_record(txn).await?; // Lets a direct writer replace the commit record in its own transaction.
        txn.committed.clone_from(&self.committed);
        let mut retrier = self.step_retrier(WriterCall::Begin); // Only a call that has changed nothing is retried.
        loop {
            match writer_of(&mut self.writer)?.begin(txn).await {
                Ok(handle) => {
                    retrier.log_recovery();
                    return Ok(handle);
                }
                Err(error) => self.prepare_retry(WriterCall::Begin, &mut retrier, txn, error).await?,
            }
        }
    }

    async fn flush(&mut self, then: Then) -> Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        if self.buffer.get_mut().is_empty() {
            return Ok(());
        }
        // The buffer keeps its capacity.
        let records = self.buffer.get_mut().split_off(0);
        let count = records.len() as u64;
        if self.settings.keeps_records {
            // A direct writer with a commit record can then save round trips, because `pre_commit` follows at once.
            let is_single_batch = then == Then::Seal && count == self.records && open.txn.record.is_some();
            self.write_and_keep(records, is_single_batch).await?;
        } else {
            let written = writer_of(&mut self.writer)?.write(&open.txn, &mut open.handle, records).await;
            written.map_err(|error| WriterCall::Write.failed(error))?;
        }
        self.count_written(count);
        Ok(())
    }

    fn count_written(&mut self, records: u64) {
        let total = self.writer.as_mut().map_or(0, |writer| writer.get_mut().staged_bytes());
        let bytes = total.saturating_sub(std::mem::replace(&mut self.counted_bytes, total));
        metrics::written(records, bytes);
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes_per_record = self.bytes / self.records.max(1);
    }

    /// Flushes the OPEN transaction, so that it can be prepared or committed; `None` if there is none.
    pub(crate) async fn seal(&mut self, checkpoint: Option<CheckpointId>) -> Result<Option<Sealed>> {
        self.flush(Then::Seal).await?;
        let mut retrier = self.step_retrier(WriterCall::PreCommit);
        let Some(open) = &self.open else {
            return self.cancel_reserved(self.settings.open_limit()).await.map(|()| None);
        };
        let mut txn = open.txn.clone().with_checkpoint(checkpoint);
        let handle = loop {
            let (writer, open) = self.writing()?;
            match writer.pre_commit(&txn, &mut open.handle).await {
                Ok(()) => break open.handle.clone(),
                Err(error) => self.prepare_retry(WriterCall::PreCommit, &mut retrier, &mut txn, error).await?,
            }
        };
        retrier.log_recovery();
        self.session.observer.pass(Point::PreCommitted);
        let encoded = encode_handle(handle.as_dyn())?;
        let sealed = Sealed { txn, handle, encoded };
        // Bytes that the flush staged belong to this transaction, not to the next.
        self.count_written(0);
        Ok(Some(sealed))
    }

    /// Notes that the sealed transaction is prepared or may be decided, so that nothing here aborts it any more.
    pub(crate) fn keep_sealed(&mut self) {
        self.keep_alive.set(None);
        self.open = None;
        self.records = 0;
        self.kept.get_mut().clear();
    }

    pub(crate) fn draw(&mut self) -> Result<TxnContext> {
        Ok(self.owner.context(self.ids.draw()?))
    }

    /// Returns `Committed` if a commit has won at the authority. The next `open` then finishes it.
    pub(crate) async fn abort_staged(&self, txn: &TxnContext, handle: &Handle, limit: RetryLimit) -> Result<Outcome> {
        let is_registered = self.drive.deciding != Deciding::Never;
        if is_registered && self.session.authority.abort(limit, txn).await? == Outcome::Committed {
            return Ok(Outcome::Committed);
        }
        self.session.destination.remove_staged(limit, txn, Some(handle)).await?;
        if is_registered {
            self.session.authority.ack(limit, txn, Outcome::Aborted).await?;
        }
        self.owner.pending.remove(txn.txn_id).await?;
        Ok(Outcome::Aborted)
    }

    fn writing(&mut self) -> Result<(&mut Box<dyn DynWriter>, &mut OpenTxn)> {
        Ok((writer_of(&mut self.writer)?, self.open.as_mut().ok_or(RuntimeError::Interrupted)?))
    }

    fn step_retrier(&self, call: WriterCall) -> Retrier {
        Retrier::new(call.name(), self.session.destination.delays, self.settings.open_limit())
    }

    /// Begins the next transaction at the authority only, while the last records of a direct commit are collected. That
    /// takes two syncs off their path.
    pub(crate) async fn reserve(&mut self) -> Result<()> {
        if self.decider.is_some() && self.open.is_none() && self.reserved.is_none() {
            self.reserved = Some(self.register().await?);
        }
        Ok(())
    }

    pub(crate) async fn cancel_reserved(&mut self, limit: RetryLimit) -> Result<()> {
        let Some(txn) = self.reserved.take() else { return Ok(()) };
        self.keep_alive.set(None);
        if self.session.authority.abort(limit, &txn).await? == Outcome::Aborted {
            self.session.authority.ack(limit, &txn, Outcome::Aborted).await?;
            self.owner.pending.remove(txn.txn_id).await?;
        }
        Ok(())
    }
}

/// An open transaction always has a writer.
fn writer_of<W>(writer: &mut Option<SyncWrapper<W>>) -> Result<&mut W> {
    writer.as_mut().map(SyncWrapper::get_mut).ok_or(RuntimeError::Interrupted)
}
