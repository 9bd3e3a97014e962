//! The hooks of a two-phase sink and its writer.

use std::{any::Any, time::Duration};

use async_trait::async_trait;

use super::NoHooks;
use crate::{
    connector::{BlockFormat, EncodedBlock, RecordSize, SinkWriter, TxnContext, WriterCapabilities},
    error::SinkError,
};

/// Dead letters on their way into the output's transaction. Only the connector that has made them knows their type.
pub type JoiningLetters = Box<dyn Any + Send>;

/// See [`TwoPhaseSink::record_hooks`](crate::TwoPhaseSink::record_hooks).
pub trait SinkRecordHooks<R>: Send + Sync {
    /// The size of a record that holds many rows, or whose memory differs much from its staged size. With the default,
    /// `None`, a job counts one row and estimates the memory.
    fn record_size(&self, record: &R) -> Option<RecordSize> {
        let _ = record;
        None
    }

    /// The format of the blocks that `write_blocks` takes. A wrapper that intercepts records must not forward this.
    fn block_format(&self) -> Option<BlockFormat<R>> {
        None
    }
}

/// See [`SinkWriter::hooks`].
pub trait WriterHooks {
    /// Whether the writer can undo a batch, and whether it reads earlier commits.
    fn capabilities(&self) -> WriterCapabilities {
        WriterCapabilities::default()
    }

    /// Whether the open transaction is close to a limit. A job then checkpoints after the current batch, which is
    /// cheaper than recovering from [`SinkError::capacity`]. Default: `false`.
    fn is_full(&self) -> bool {
        false
    }

    /// The total bytes staged by this writer, used for a metric and to estimate a job's memory. Default: 0.
    fn staged_bytes(&self) -> u64 {
        0
    }

    /// How long the writes of the open transaction have waited for a connection. That time does not count towards the
    /// sink's [write time](crate::CheckpointHint::write_time). Default: zero.
    fn time_waited(&self) -> Duration {
        Duration::ZERO
    }
}

impl WriterHooks for NoHooks {}

/// See [`SinkWriter::record_hooks`].
#[async_trait]
pub trait WriterRecordHooks: SinkWriter {
    /// Like [`write`](SinkWriter::write), but leaves `records` unchanged, also on failure. A job can then stage them
    /// again after a rejection without running its transform twice. The reference is mutable only so that records need
    /// not be `Sync`.
    ///
    /// The default takes the records and calls `write`.
    ///
    /// # Errors
    /// As for `write`.
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: &mut Vec<Self::Record>,
    ) -> Result<(), SinkError> {
        self.write(txn, handle, std::mem::take(records)).await
    }

    /// Runs the checks of [`write`](SinkWriter::write) that need no I/O, and stages nothing. A job calls this only
    /// after a rejection, to find all invalid records in one pass. The default accepts every record.
    ///
    /// # Errors
    /// [`SinkError::invalid_record`] if `write` would reject this record in any transaction.
    fn check_record(&mut self, record: &Self::Record) -> Result<(), SinkError> {
        let _ = record;
        Ok(())
    }

    /// Whether all records pass `check_record`, for a sink that checks a batch faster than its records. The default,
    /// `false`, makes a job check each.
    fn accepts_all(&mut self, _records: &[Self::Record]) -> bool {
        false
    }

    /// Like [`write_borrowed`](Self::write_borrowed), but validates the batch fully and stages all of it or none. After
    /// a rejection, a job stages a whole transaction through this method. A batch never splits one input's outputs.
    ///
    /// The default calls `write_borrowed`, so that every error ends the transaction.
    ///
    /// # Errors
    /// The inner error rejects a record and leaves the transaction as it was. The outer error ends the transaction.
    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: &mut Vec<Self::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.write_borrowed(txn, handle, records).await.map(Ok)
    }

    /// Like `try_write`, but may stage the batch without some records that the destination has rejected. It lists them
    /// in `rejected` in ascending order, each with the error that `try_write` would give for it after the records
    /// before it. After any error, `rejected` is empty.
    async fn try_write_except(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: &mut Vec<Self::Record>,
        _rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.try_write(txn, handle, records).await
    }

    /// Stages records that were encoded in the sink's `block_format`.
    async fn write_blocks(
        &mut self,
        _txn: &TxnContext,
        _handle: &mut Self::Handle,
        _blocks: &[EncodedBlock],
    ) -> Result<(), SinkError> {
        Err(cannot_write_blocks())
    }

    /// Removes the batch that the preceding [`try_write`](Self::try_write) staged, because another member of a
    /// [`Composite`](crate::composite::Composite) rejected its part. It is called only if the writer declares
    /// [`can_undo`](WriterCapabilities::can_undo).
    ///
    /// # Errors
    /// Any error ends the transaction. The default always fails.
    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut Self::Handle) -> Result<(), SinkError> {
        let _ = (txn, handle);
        Err(cannot_undo())
    }

    /// For the writer of a dead-letter sink: converts a checkpoint's letters for the output's
    /// [`add_letters`](Self::add_letters), and stages nothing. If the output takes them, this sink gets no other call
    /// for the transaction. The default, `None`, makes the job stage them here.
    ///
    /// # Errors
    /// Any error ends the transaction.
    async fn offer_letters(
        &mut self,
        _txn: &TxnContext,
        _letters: Vec<Self::Record>,
    ) -> Result<Option<JoiningLetters>, SinkError> {
        Ok(None)
    }

    /// For a direct writer, after `pre_commit`: makes `decide` commit these letters with the output, or neither.
    /// Returns `false`, as the default does, unless their table is known to be in the same database.
    ///
    /// # Errors
    /// Any error ends the transaction.
    async fn add_letters(&mut self, _txn: &TxnContext, _letters: JoiningLetters) -> Result<bool, SinkError> {
        Ok(false)
    }
}

pub(crate) fn cannot_write_blocks() -> SinkError {
    SinkError::unusable("the sink has a block format, but its writer does not implement write_blocks")
}

fn cannot_undo() -> SinkError {
    SinkError::unusable("the sink does not implement undo_write; remove can_undo from its capabilities")
}

/// Calls [`WriterRecordHooks::write_borrowed`], or its default for a writer without hooks.
///
/// # Errors
/// As for that method.
pub async fn write_borrowed<W: SinkWriter>(
    writer: &mut W,
    txn: &TxnContext,
    handle: &mut W::Handle,
    records: &mut Vec<W::Record>,
) -> Result<(), SinkError> {
    match writer.record_hooks() {
        Some(hooks) => hooks.write_borrowed(txn, handle, records).await,
        None => writer.write(txn, handle, std::mem::take(records)).await,
    }
}

/// Calls [`WriterRecordHooks::check_record`], or its default for a writer without hooks.
///
/// # Errors
/// As for that method.
pub fn check_record<W: SinkWriter>(writer: &mut W, record: &W::Record) -> Result<(), SinkError> {
    writer.record_hooks().map_or(Ok(()), |hooks| hooks.check_record(record))
}

/// Calls [`WriterRecordHooks::try_write`], or its default for a writer without hooks.
///
/// # Errors
/// As for that method.
pub async fn try_write<W: SinkWriter>(
    writer: &mut W,
    txn: &TxnContext,
    handle: &mut W::Handle,
    records: &mut Vec<W::Record>,
) -> Result<Result<(), SinkError>, SinkError> {
    match writer.record_hooks() {
        Some(hooks) => hooks.try_write(txn, handle, records).await,
        None => writer.write(txn, handle, std::mem::take(records)).await.map(Ok),
    }
}

/// Calls [`WriterRecordHooks::undo_write`], or its default for a writer without hooks.
///
/// # Errors
/// As for that method.
pub async fn undo_write<W: SinkWriter>(
    writer: &mut W,
    txn: &TxnContext,
    handle: &mut W::Handle,
) -> Result<(), SinkError> {
    writer.record_hooks().ok_or_else(cannot_undo)?.undo_write(txn, handle).await
}
