//! The records between two barriers: begun at the first one, staged in batches, flushed at the barrier.

pub(crate) mod close;
pub(crate) mod keep_alive;
pub(crate) mod reserve;
pub(crate) mod restage;
pub(crate) mod writer;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use ratified_protocol::{
    BeginRequest, CheckpointId, ClientName, Epoch, Labels, MAX_PAYLOAD_BYTES, Outcome, ParticipantName, TxnId,
};
use sync_wrapper::SyncWrapper;
use tokio::time::Instant;

use self::keep_alive::KeepAlive;
pub(crate) use self::writer::Writer;
use super::{
    decide::of_txn, error::RuntimeError, metrics, payload::encode_handle, policy::Point, queue::Committer, session::Env,
};
use crate::{
    boxed::boxed,
    client::{
        pending::PendingLog,
        retry::{Limit, Retrier},
    },
    connector::{
        CommitOrder, Decider, Slot, TxnContext,
        author::of_writer,
        erased::{Batch, DynSink, DynWriter, Handle},
    },
    error::SinkError,
    ids::IdSource,
    sink::builder::Settings,
    store_identity::MetStore,
};

/// A client this runtime has opened.
#[derive(Clone)]
pub(crate) struct Owned {
    pub(crate) client: ClientName,
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    pub(crate) log: Arc<dyn PendingLog>,
}

impl Owned {
    pub(crate) fn context(&self, id: TxnId) -> TxnContext {
        TxnContext::new(self.client.clone(), id, self.epoch).with_slot(self.slot)
    }
}

/// How the transactions of a driver are decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deciding {
    /// By the engine, once they are prepared.
    WhenPrepared,
    /// By the job, straight from OPEN.
    FromOpen,
    /// Not at all: the coordinator never hears of them.
    Never,
}

/// How the driver's transactions look to the coordinator.
pub(crate) struct Drive {
    pub(crate) deciding: Deciding,
    pub(crate) labels: Labels,
}

/// The writing half of a runtime, common to both ways to drive it.
pub(crate) struct Intervals {
    pub(crate) env: Arc<Env>,
    pub(crate) owned: Owned,
    pub(crate) settings: Settings,
    drive: Drive,
    pub(crate) committer: Committer,
    pub(crate) sink: Arc<dyn DynSink>,
    /// The wrapper keeps `JobSink` and `EngineSink` `Sync`, here and for `buffer`.
    writer: Option<SyncWrapper<Box<dyn DynWriter>>>,
    /// Set if the writer commits directly.
    pub(crate) decider: Option<Decider<()>>,
    keep_alive: KeepAlive,
    ids: IdSource,
    noted_store: Option<MetStore>,
    open: Option<OpenTxn>,
    /// The next transaction, if it has begun at the coordinator but not in the sink.
    reserved: Option<TxnContext>,
    buffer: SyncWrapper<Batch>,
    records: u64,
    counted_bytes: u64,
    /// Bytes staged in the open transaction.
    bytes: u64,
    /// The mean size of recently staged records.
    pub(crate) bytes_per_record: u64,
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

impl Intervals {
    pub(crate) fn new(
        env: Arc<Env>,
        owned: Owned,
        settings: Settings,
        drive: Drive,
        sink: Arc<dyn DynSink>,
        writer: Option<Writer>,
        ids: IdSource,
    ) -> Self {
        let committer = Committer::start(env.clone(), owned.log.clone());
        let keep_alive = KeepAlive::start(env.clone(), owned.client.clone(), owned.epoch, settings.timeout);
        let noted_store = owned.log.contents().store;
        let (writer, decider) = writer.map_or((None, None), |Writer { inner, decider }| (Some(inner), decider));
        Self {
            env,
            owned,
            settings,
            drive,
            committer,
            sink,
            writer,
            decider,
            keep_alive,
            ids,
            noted_store,
            open: None,
            reserved: None,
            buffer: SyncWrapper::default(),
            records: 0,
            counted_bytes: 0,
            bytes: 0,
            bytes_per_record: 0,
            is_busy: false,
        }
    }

    /// Starts a call: refuses if the runtime has stopped, also by a call whose future was dropped.
    pub(crate) fn enter(&mut self) -> Result<(), RuntimeError> {
        if std::mem::replace(&mut self.is_busy, true) {
            self.env.status.fail(RuntimeError::Interrupted);
        }
        self.env.status.check()
    }

    /// Ends a call; an error stays.
    pub(crate) async fn leave<T>(&mut self, result: Result<T, RuntimeError>) -> Result<T, RuntimeError> {
        let result = match result {
            Ok(value) => Ok(value),
            Err(error) => {
                let error = match (&error, &self.open) {
                    (RuntimeError::Sink { .. }, Some(open)) => self.env.unless_fenced(&open.txn, error).await,
                    _ => error,
                };
                let error = match self.env.guard() {
                    Some(guard) => boxed(guard.unless_displaced(&self.env, error)).await,
                    None => error,
                };
                self.env.status.fail(self.env.name_owners(error).await);
                // What stopped the runtime first is what every call tells.
                self.env.status.check().and_then(|()| Err(RuntimeError::Interrupted))
            }
        };
        self.is_busy = false;
        result
    }

    /// Buffers a record and ends the call, unless the call must wait. The record is then returned for [`Self::write`].
    /// Most records take this path, because a future for each would cost more than the record.
    pub(crate) fn gather<R: Send + 'static>(&mut self, record: R) -> Option<Batch> {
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
    pub(crate) fn write(&mut self, records: Batch) -> BoxFuture<'_, Result<(), RuntimeError>> {
        boxed(async move {
            let result = self.buffer_and_flush(records).await;
            self.leave(result).await
        })
    }

    async fn buffer_and_flush(&mut self, records: Batch) -> Result<(), RuntimeError> {
        self.ensure_open().await?;
        self.records = self.records.saturating_add(records.len() as u64);
        self.buffer.get_mut().append(records);
        if self.buffer.get_mut().len() >= self.settings.batch_records {
            self.env.status.until_fewer_than(self.settings.max_pending).await?;
            self.flush(false).await?;
        }
        Ok(())
    }

    pub(crate) async fn ensure_open(&mut self) -> Result<(), RuntimeError> {
        if self.open.is_some() {
            return Ok(());
        }
        let is_ordered = self.drive.deciding == Deciding::FromOpen
            && (self.sink.capabilities().is_ordered
                || self.writer.as_mut().is_none_or(|writer| writer.get_mut().capabilities().reads_earlier_commits));
        self.env.status.until_fewer_than(if is_ordered { 1 } else { self.settings.max_pending }).await?;
        self.begin().await
    }

    /// Makes the id known outwards: own disk, coordinator, sink.
    async fn begin(&mut self) -> Result<(), RuntimeError> {
        let mut txn = match self.reserved.take() {
            Some(txn) => txn,
            None => self.register().await?,
        };
        self.bytes = 0;
        let handle = self.begin_at_the_sink(&mut txn).await?;
        if self.drive.deciding != Deciding::Never {
            let encoded = encode_handle(handle.as_dyn())?;
            if encoded.len() > MAX_PAYLOAD_BYTES {
                return Err(RuntimeError::PayloadTooLarge { bytes: encoded.len() });
            }
            self.owned.log.attach(txn.txn_id, encoded).await?;
        }
        self.open = Some(OpenTxn { txn, handle });
        self.env.observer.pass(Point::Begun);
        Ok(())
    }

    /// Draws an id and records it, before the sink learns of it.
    async fn register(&mut self) -> Result<TxnContext, RuntimeError> {
        let mut txn = self.draw()?;
        if self.drive.deciding == Deciding::FromOpen {
            txn.commit_order = CommitOrder::Sequential;
        }
        match self.drive.deciding {
            _ if self.env.tenure.is_some() => {}
            // What is staged behind this and not yet visible is found by it, and nobody else knows of it.
            Deciding::Never => self.owned.log.begin_at_least_once(txn.txn_id).await?,
            Deciding::WhenPrepared | Deciding::FromOpen => self.begin_at_the_coordinator(&txn).await?,
        }
        Ok(txn)
    }

    async fn begin_at_the_coordinator(&mut self, txn: &TxnContext) -> Result<(), RuntimeError> {
        let met = self.env.coordinator.known_store();
        if met != self.noted_store
            && let Some(store) = met.clone()
        {
            self.owned.log.note_store(store).await?;
            self.noted_store = met;
        }
        self.owned.log.begin(txn.txn_id).await?;
        let request = BeginRequest {
            epoch: Some(txn.epoch),
            timeout_ms: self.settings.timeout,
            require_prepare: self.drive.deciding == Deciding::WhenPrepared,
            participants: ParticipantName::from(&txn.client).into(),
            labels: self.drive.labels.clone(),
        };
        of_txn(&txn.client, txn.txn_id, self.env.coordinator.begin(&txn.client, txn.txn_id, &request).await)?;
        self.keep_alive.set(Some(txn.txn_id));
        Ok(())
    }

    async fn begin_at_the_sink(&mut self, txn: &mut TxnContext) -> Result<Handle, RuntimeError> {
        if self.writer.is_none() {
            // Only now that the coordinator has confirmed the epoch: a new writer may fence other writers of the client.
            let limit = self.open_limit();
            let Writer { inner, decider } = Writer::create(&self.env, &*self.sink, &self.settings, limit).await?;
            (self.writer, self.decider) = (Some(inner), decider);
        }
        self.attach_record(txn).await?;
        let mut retrier = self.step_retrier("sink.begin");
        loop {
            match writer_of(&mut self.writer)?.begin(txn).await {
                Ok(handle) => {
                    retrier.recovered();
                    return Ok(handle);
                }
                Err(error) => self.prepare_retry("sink.begin", &mut retrier, txn, error).await?,
            }
        }
    }

    /// Hands the gathered records to the sink.
    async fn flush(&mut self, is_last: bool) -> Result<(), RuntimeError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        if self.buffer.get_mut().is_empty() {
            return Ok(());
        }
        // The buffer keeps its capacity.
        let mut records = self.buffer.get_mut().split_off(0);
        let count = records.len() as u64;
        if open.txn.record.is_some() {
            self.write_borrowed(&mut records, is_last && count == self.records).await?;
        } else {
            let written = writer_of(&mut self.writer)?.write(&open.txn, &mut open.handle, records).await;
            written.map_err(|error| failed_send("sink.write", error))?;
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
    pub(crate) async fn seal(&mut self, checkpoint: Option<CheckpointId>) -> Result<Option<Sealed>, RuntimeError> {
        self.flush(true).await?;
        let mut retrier = self.step_retrier("sink.pre_commit");
        let Some(open) = &self.open else { return self.cancel_reserved(self.open_limit()).await.map(|()| None) };
        let mut txn = open.txn.clone().with_checkpoint(checkpoint);
        let handle = loop {
            let (writer, open) = self.writing()?;
            match writer.pre_commit(&txn, &mut open.handle).await {
                Ok(()) => break open.handle.clone(),
                Err(error) => self.prepare_retry("sink.pre_commit", &mut retrier, &mut txn, error).await?,
            }
        };
        retrier.recovered();
        self.env.observer.pass(Point::PreCommitted);
        let encoded = encode_handle(handle.as_dyn())?;
        let sealed = Sealed { txn, handle, encoded };
        // Bytes that the flush staged belong to this transaction, not to the next.
        self.count_written(0);
        Ok(Some(sealed))
    }

    /// Notes that the sealed transaction has left the OPEN state.
    pub(crate) fn sealed_is_safe(&mut self) {
        self.keep_alive.set(None);
        self.open = None;
        self.records = 0;
    }

    /// The next transaction of this client: for one that the sink does not hear of.
    pub(crate) fn draw(&mut self) -> Result<TxnContext, RuntimeError> {
        Ok(self.owned.context(self.ids.draw()?))
    }

    /// Returns `false` if a commit has won at the coordinator. The next `open` then finishes it.
    pub(crate) async fn abort_staged(
        &self,
        txn: &TxnContext,
        handle: &Handle,
        limit: Limit,
    ) -> Result<bool, RuntimeError> {
        if self.drive.deciding != Deciding::Never && !self.env.decide_abort(limit, txn).await? {
            return Ok(false);
        }
        self.env.sink_abort(limit, txn, Some(handle)).await?;
        if self.drive.deciding != Deciding::Never {
            self.env.ack(limit, txn, Outcome::Aborted).await?;
        }
        self.owned.log.remove(txn.txn_id).await?;
        Ok(true)
    }

    fn writing(&mut self) -> Result<(&mut Box<dyn DynWriter>, &mut OpenTxn), RuntimeError> {
        Ok((writer_of(&mut self.writer)?, self.open.as_mut().ok_or(RuntimeError::Interrupted)?))
    }

    fn step_retrier(&self, call: &'static str) -> Retrier {
        Retrier::new(call, self.env.coordinator.delays(), self.open_limit())
    }

    pub(crate) fn open_limit(&self) -> Limit {
        Limit::Until(Instant::now() + self.settings.open_deadline)
    }
}

/// An open transaction always has a writer.
fn writer_of<W>(writer: &mut Option<SyncWrapper<W>>) -> Result<&mut W, RuntimeError> {
    writer.as_mut().map(SyncWrapper::get_mut).ok_or(RuntimeError::Interrupted)
}

fn failed_send(call: &'static str, error: SinkError) -> RuntimeError {
    metrics::send_error();
    RuntimeError::Sink { call, error: of_writer(error) }
}
