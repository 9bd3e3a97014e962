//! Writes a job's batches, in which each item is an output or a dead letter ("letter"), to the two sinks.
//!
//! A batch is split, its outputs are written, and then its letters. It is joined again afterwards, because the driver
//! may send it again after a rejection. Record indexes in errors are converted to indexes in the whole batch.

use std::{any::Any, mem, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Escaped};
use thiserror::Error;
use tokio::time::Instant;

use super::{
    JobSinks,
    handle::JobHandle,
    order::{InputOrder, to_batch_indexes},
};
use crate::{
    connector::{
        SinkWriter, TwoPhaseSink as _, TxnContext, WriterCapabilities, WriterHooks, WriterRecordHooks as _,
        composite::CompositeWriter,
        erased::{Batch, DynWriter, Handle, Rejected},
        hooks::JoiningLetters,
        letter::{DeadLetter, DeadLetterExt as _},
    },
    error::{Certainty, ErrorScope, SinkError},
    job::{
        rejection::OfLetterSink,
        rejects::items::{ItemType, Parts},
    },
};

/// A job commits once it holds this much of dead letters.
const MAX_HELD_BYTES: usize = 16 << 20;

type LetterWriter = CompositeWriter<DeadLetter>;

/// Rejects an unreadable record in a job without a dead-letter sink.
#[derive(Debug, Error)]
#[error("cannot read {}: {}", Escaped(if position.is_empty() { "a record" } else { position }), Escaped(reason))]
pub(crate) struct Unreadable {
    position: String,
    reason: String,
}

impl Unreadable {
    pub(crate) fn lacks_position(&self) -> bool {
        self.position.is_empty()
    }
}

fn unreadable(letter: &DeadLetter) -> SinkError {
    SinkError::invalid_record(Unreadable { position: letter.position.clone(), reason: letter.reason.clone() })
}

/// A failure of the dead-letter sink must not be blamed on an input.
fn as_sink_failure(error: SinkError) -> SinkError {
    if error.scope() == ErrorScope::Capacity { error } else { error.with_scope(ErrorScope::Sink).attach(OfLetterSink) }
}

/// The runtime repeats `pre_commit` after an error that had no effect. The write of held letters cannot be repeated, so
/// its error must end the transaction instead. A record index is removed, because the letters' batches are gone.
fn as_unrepeatable(error: SinkError) -> SinkError {
    match error {
        SinkError::Retry { after, cause, .. } => SinkError::Retry { after, certainty: Certainty::Indeterminate, cause },
        permanent => permanent.without_record(),
    }
}

/// The context for the dead-letter sink. Only the output sink stores `record`, the commit record, in its transaction.
/// `is_single_batch` promises that `pre_commit` follows at once, and is only passed on to the output sink.
fn letter_context(txn: &TxnContext) -> TxnContext {
    TxnContext { record: None, is_single_batch: false, ..txn.clone() }
}

/// The stored form of a letter, shortened until the sink accepts it. If that does not help, the sink gets all of it.
fn shorten_to_fit(writer: &mut LetterWriter, letter: &DeadLetter, txn: &TxnContext) -> DeadLetter {
    let mut is_rejected =
        |stored: &DeadLetter| writer.check_record(stored).is_err_and(|error| error.scope() == ErrorScope::Record);
    let whole = letter.stored(txn.txn_id);
    if !is_rejected(&whole) {
        return whole;
    }
    let mut letter = letter.clone();
    while letter.shorten() {
        let shorter = letter.stored(txn.txn_id);
        if !is_rejected(&shorter) {
            return shorter;
        }
    }
    whole
}

fn with_batch_index(batch: &Parts, error: SinkError) -> SinkError {
    let Some(mut index) = error.record_index() else { return error };
    to_batch_indexes([&mut index].into_iter(), &batch.indexes);
    error.at_record(index)
}

/// As in `try_write`: `Ok(Err(_))` rejects the batch and leaves the transaction usable. `Err(_)` ends the transaction.
type Tried = Result<Result<(), SinkError>, SinkError>;

enum Call<'a> {
    Write,
    /// With a list, the output sink may leave out rejected records and add them to it.
    Try(Option<&'a mut Rejected>),
}

pub(super) struct Writer {
    output: Box<dyn DynWriter>,
    letters: Option<LetterWriter>,
    job: Option<ClientName>,
    items: ItemType, // The functions that split and join a batch of this job's record type.
    batch: Parts,    // The split batch. Its `indexes` are the places of the letters in the whole batch.
    /// The output sink commits directly, in a transaction that stays open. Letters then wait for `pre_commit`, where
    /// they may join it. Their own sink may need a connection that the open transaction blocks, as in a paused pooler.
    /// The PostgreSQL sink detects that deadlock and rolls back, but only after its own `pre_commit`.
    is_direct: bool,
    /// Letters name their job, because their sink does not list a commit in which they join the output.
    stores_job: bool,
    open: OpenTxn,
}

#[derive(Default)]
struct OpenTxn {
    order: InputOrder<DeadLetter>,
    /// The letters that wait for `pre_commit`.
    held: Vec<DeadLetter>,
    held_bytes: usize,
    /// The dead-letter sink has staged a part of the transaction.
    has_staged_letters: bool,
    /// The time that the transaction's writes have spent in the dead-letter sink.
    letter_time: Duration,
    is_output_flushed: bool,
}

async fn write_letters(
    writer: &mut LetterWriter,
    txn: &TxnContext,
    handle: &mut JobHandle,
    letters: &mut Vec<DeadLetter>,
) -> Result<(), SinkError> {
    let part = match &mut handle.letters {
        Some(part) => part,
        absent => absent.insert(writer.begin(txn).await.map_err(as_sink_failure)?),
    };
    writer.write_borrowed(txn, part, letters).await.map_err(as_sink_failure)
}

impl Writer {
    pub(super) fn new(sinks: &JobSinks, output: Box<dyn DynWriter>, letters: Option<LetterWriter>) -> Self {
        Self {
            output,
            letters,
            job: sinks.job.clone(),
            items: sinks.items,
            batch: Parts::default(),
            is_direct: false,
            stores_job: sinks.letters.as_ref().is_some_and(|sink| sink.capabilities().services.tells_jobs_apart()),
            open: OpenTxn::default(),
        }
    }

    pub(super) fn for_direct_commits(self) -> Box<dyn DynWriter> {
        Box::new(Self { is_direct: true, ..self })
    }

    /// Leaves `items` as they were, or empty if the output sink consumed its records.
    async fn stage_items(&mut self, txn: &TxnContext, handle: &mut Handle, items: &mut Batch, call: Call<'_>) -> Tried {
        let count = items.len();
        (self.items.split)(items, &mut self.batch);
        let staged = self.stage(txn, handle.typed_mut(), call).await;
        if self.batch.outputs.len() + self.batch.letters.len() == count {
            (self.items.join)(&mut self.batch, items);
        }
        staged
    }

    /// Stages the split batch. Dead letters go last, since they cannot be undone.
    async fn stage(&mut self, txn: &TxnContext, handle: &mut JobHandle, call: Call<'_>) -> Tried {
        let Parts { letters, indexes, .. } = &self.batch;
        // The program marked this input with `never_reject`, so the job stops even if it has a dead-letter sink.
        if let Some(letter) = letters.iter().find(|letter| letter.details.is_forbidden) {
            return Err(SinkError::unusable(letter.why_forbidden()));
        }
        // Without a dead-letter sink, a letter rejects the batch, unless the command `skip` has dropped its input.
        if self.letters.is_none()
            && let Some((letter, index)) = letters.iter().zip(indexes).find(|(letter, _)| !letter.details.is_dropped)
        {
            return Ok(Err(unreadable(letter).at_record(*index)));
        }
        let mut left_out = Vec::new();
        let staged = match call {
            _ if self.batch.outputs.is_empty() && !self.batch.letters.is_empty() => Ok(Ok(())),
            Call::Write => self.output.write_borrowed(txn, &mut handle.output, &mut self.batch.outputs).await.map(Ok),
            Call::Try(mut rejected) => {
                let outputs = &mut self.batch.outputs;
                let tried = self.output.try_write(txn, &mut handle.output, outputs, rejected.as_deref_mut()).await;
                if let Some(rejected) = rejected {
                    to_batch_indexes(rejected.iter_mut().map(|(index, _)| index), &self.batch.indexes);
                    left_out.extend(rejected.iter().map(|(index, _)| *index));
                }
                tried
            }
        };
        match staged {
            Ok(Ok(())) => self.stage_letters(txn, handle, &left_out).await.map(Ok),
            Ok(Err(rejection)) => Ok(Err(with_batch_index(&self.batch, rejection))),
            Err(error) => Err(with_batch_index(&self.batch, error)),
        }
    }

    /// `left_out` has the batch's records that the output sink has rejected, whose letters are yet to come.
    async fn stage_letters(
        &mut self,
        txn: &TxnContext,
        handle: &mut JobHandle,
        left_out: &[usize],
    ) -> Result<(), SinkError> {
        let Some(writer) = &mut self.letters else { return Ok(()) };
        let Parts { letters, indexes, .. } = &mut self.batch;
        let stored = letters.iter_mut().map(|letter| {
            letter.details.job.clone_from(&self.job);
            letter.details.stored_job = self.job.clone().filter(|_| self.stores_job);
            shorten_to_fit(writer, letter, txn)
        });
        self.open.order.add(indexes.iter().copied().zip(stored), left_out);
        let mut ready = self.open.order.take_ready();
        if self.is_direct {
            let size = |letter: &DeadLetter| size_of::<DeadLetter>() + letter.content.len() + letter.reason.len();
            self.open.held_bytes += ready.iter().map(size).sum::<usize>();
            self.open.held.append(&mut ready);
        }
        let Some(&first_index) = indexes.first().filter(|_| !ready.is_empty()) else { return Ok(()) };
        self.open.has_staged_letters = true;
        let started = Instant::now();
        let written = write_letters(writer, &letter_context(txn), handle, &mut ready).await;
        self.open.letter_time += started.elapsed();
        // The error's own index counts letters, so it is replaced with the batch index of the first letter.
        written.map_err(|error| error.at_record(first_index))
    }

    /// Adds the letters that are not staged yet to the output's flushed transaction, or else stages them in their sink.
    async fn write_held_letters(&mut self, txn: &TxnContext, handle: &mut JobHandle) -> Result<(), SinkError> {
        let mut letters = mem::take(&mut self.open.held);
        letters.append(&mut self.open.order.take_all());
        let Some(writer) = self.letters.as_mut().filter(|_| !letters.is_empty()) else { return Ok(()) };
        // The flag makes the dead-letter sink omit a read that could wait for the output's open transaction.
        let beside = TxnContext { is_beside_decider: self.is_direct, ..letter_context(txn) };
        if self.is_direct
            && let Some(offered) = writer.offer_letters(&beside, letters.clone()).await.map_err(as_sink_failure)?
            && self.output.add_letters(txn, offered).await.map_err(as_sink_failure)?
        {
            return Ok(());
        }
        self.open.has_staged_letters = true;
        write_letters(writer, &beside, handle, &mut letters).await
    }
}

#[async_trait]
impl DynWriter for Writer {
    async fn begin(&mut self, txn: &TxnContext) -> Result<Handle, SinkError> {
        self.open = OpenTxn::default();
        Ok(Handle::new(JobHandle { output: self.output.begin(txn).await?, letters: None }))
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut Handle, mut records: Batch) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
    ) -> Result<(), SinkError> {
        // The source has encoded these records in the output sink's format. They have no letters, and cannot be split.
        if records.blocks().is_some() {
            return self.output.write_borrowed(txn, &mut handle.typed_mut::<JobHandle>().output, records).await;
        }
        self.stage_items(txn, handle, records, Call::Write).await?
    }

    fn check_record(&mut self, record: &dyn Any) -> Result<(), SinkError> {
        match (self.items.view)(record) {
            Ok(output) => self.output.check_record(output),
            Err(letter) if self.letters.is_none() && !letter.details.is_dropped => Err(unreadable(letter)),
            Err(_) => Ok(()),
        }
    }

    fn accepts_all(&mut self, records: &mut Batch) -> bool {
        (self.items.split)(records, &mut self.batch);
        // `false` rejects nothing: the caller then uses `check_record` on each record.
        let accepts_letters = self.letters.is_some() || self.batch.letters.is_empty();
        let accepts = accepts_letters && self.output.accepts_all(&mut self.batch.outputs);
        (self.items.join)(&mut self.batch, records);
        accepts
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
        rejected: Option<&mut Rejected>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.stage_items(txn, handle, records, Call::Try(rejected)).await
    }

    async fn undo_write(&mut self, _: &TxnContext, _: &mut Handle) -> Result<(), SinkError> {
        Err(SinkError::unusable("a batch with dead letters cannot be undone"))
    }

    fn capabilities(&self) -> WriterCapabilities {
        let output = self.output.capabilities().can_undo(false);
        self.letters.iter().map(WriterHooks::capabilities).fold(output, WriterCapabilities::merge)
    }

    fn has_other_parts(&self) -> bool {
        self.open.has_staged_letters
    }

    fn is_full(&self) -> bool {
        let is_letter_sink_full =
            self.open.has_staged_letters && self.letters.as_ref().is_some_and(WriterHooks::is_full);
        self.output.is_full() || self.open.held_bytes >= MAX_HELD_BYTES || is_letter_sink_full
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError> {
        let handle: &mut JobHandle = handle.typed_mut();
        // A retry after a failure of the dead-letter sink must not flush the output twice.
        if !self.open.is_output_flushed {
            self.output.pre_commit(txn, &mut handle.output).await?;
            self.open.is_output_flushed = true;
        }
        self.write_held_letters(txn, handle).await.map_err(as_unrepeatable)?;
        let Some((writer, part)) = self.letters.as_mut().zip(handle.letters.as_mut()) else { return Ok(()) };
        writer.pre_commit(&letter_context(txn), part).await.map_err(as_sink_failure)
    }

    async fn offer_letters(&mut self, _: &TxnContext, _: Batch) -> Result<Option<JoiningLetters>, SinkError> {
        Ok(None)
    }

    async fn add_letters(&mut self, _: &TxnContext, _: JoiningLetters) -> Result<bool, SinkError> {
        Ok(false)
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &Handle) -> Result<(), SinkError> {
        self.output.decide(txn, &handle.typed::<JobHandle>().output).await
    }

    fn staged_bytes(&self) -> u64 {
        self.output.staged_bytes() + self.letters.as_ref().map_or(0, WriterHooks::staged_bytes)
    }

    fn time_waited(&self) -> Duration {
        self.output.time_waited() + self.open.letter_time
    }
}
