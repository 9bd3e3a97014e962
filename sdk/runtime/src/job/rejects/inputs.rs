//! The inputs of a checkpoint or a batch, numbered from 0. The transform consumes them, so they are obtained again from
//! copies or by seeking back.
//!
//! A dead letter, a retry and an error message each need an input a second time. After seeking back, the job checks
//! that the batch has the same length, end and record ids. A source that can neither seek nor copy gets its letters
//! prepared in advance.
//!
//! A dead letter needs no access to the source if the input is *kept*: as a copy, or by a [`LetterMaker`]. The reader
//! and the transform then continue during a search.

use std::{any::Any, collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use tokio::{sync::OwnedMutexGuard, time::Instant};

use super::{DeadLetter, dropping::drop_elsewhere};
use crate::{
    boxed::boxed,
    commit::RuntimeError,
    connector::{
        LetterMaker,
        erased::{Batch, DynRead, DynSource, Position},
    },
    error::Cause,
    job::{
        batch::{ReadInfo, Shared, SharedSource},
        fingerprint::Fingerprints,
        rejection::{Blamed, Identity, Rejection, reason},
        repeat::Repeatability,
    },
    redact::{MAX_STORED_BYTES, redacted},
};

/// How long a source may stay idle when asked for records that it has returned before.
const REREAD_TIMEOUT: Duration = Duration::from_secs(60);
const REREAD_PAUSE: Duration = Duration::from_millis(10);

/// Records, and the position after the last of them if the source can report it.
type Fetched = (Batch, Option<Position>);

/// What a [`LetterMaker`] is assumed to keep for each record, besides its content.
const MAKER_BYTES_PER_INPUT: usize = 32;

/// How the job's type of source makes dead letters, which have no reason yet.
#[derive(Clone, Copy)]
pub(in crate::job) struct SourceLetters {
    pub(in crate::job) of_record: fn(&dyn Any) -> DeadLetter,
    pub(in crate::job) maker: fn(&Batch) -> Option<LetterMaker>,
}

/// The lock that the transform holds for each batch. A search takes it before the source, because a search locks the
/// source before the transform, and a step's retry locks them in the other order.
enum Gate {
    Open(Shared<()>),
    Closed { _guard: OwnedMutexGuard<()> },
}

#[derive(Clone)]
struct ReadBatch {
    inputs: Range<usize>,
    /// The `max_records` of the first read.
    requested: usize,
    end: Position,
    fingerprints: Fingerprints, // Recognizes the records by the source's `record_id`.
    /// A second read has ended at the same position.
    is_verified: bool,
}

pub(in crate::job) struct Inputs {
    pub(in crate::job) source: SharedSource,
    pub(in crate::job) can_repeat: Repeatability, // `by_rewind`: seeking is reliable. `in_parts`: no boundaries.
    /// The reader's position, which may be ahead of the checkpoint, and its source.
    paused: Option<(Position, OwnedMutexGuard<Box<dyn DynSource>>)>,
    /// Set during a search.
    gate: Option<Gate>,
    /// The position before input 0.
    start: Position,
    /// `start` is reached by `seek(None)`.
    is_at_beginning: bool,
    batches: Vec<ReadBatch>,
    /// `Some` for a source that copies its records, and so must not be read twice.
    copies: Option<Batch>,
    pub(super) copied_bytes: usize,
    /// By the index of their batches.
    makers: BTreeMap<usize, LetterMaker>,
    pub(super) maker_bytes: usize,
    /// Where the last reread ended, so that many rejections in one batch do not each read all of it.
    cursor: Option<(usize, Position)>,
    /// A reread has moved the source, so `release` must seek back to the reader's position.
    pub(super) has_rewound: bool,
    /// The inputs that this attempt has read before input 0.
    base: u64,
    source_letters: SourceLetters,
    /// Prepared for every input of a source that can neither repeat nor copy its records.
    letters: Vec<DeadLetter>,
}

impl Inputs {
    pub(in crate::job) fn new(
        source: SharedSource,
        can_repeat: Repeatability,
        start: Position,
        is_at_beginning: bool,
        source_letters: SourceLetters,
    ) -> Self {
        Self {
            source,
            can_repeat,
            paused: None,
            gate: None,
            start,
            is_at_beginning,
            batches: Vec::new(),
            copies: None,
            copied_bytes: 0,
            makers: BTreeMap::new(),
            maker_bytes: 0,
            cursor: None,
            has_rewound: false,
            base: 0,
            source_letters,
            letters: Vec::new(),
        }
    }

    pub(in crate::job) fn fork(&self) -> Self {
        Self {
            base: self.base,
            ..Self::new(
                self.source.clone(),
                self.can_repeat,
                self.start.clone(),
                self.is_at_beginning,
                self.source_letters,
            )
        }
    }

    pub(in crate::job) fn ordinal(&self, input: usize) -> u64 {
        self.base + input as u64
    }

    /// The dead letter of a record, which may lack a position.
    pub(super) fn letter(&self, input: usize, record: &dyn Any) -> DeadLetter {
        self.letters.get(input).cloned().unwrap_or_else(|| (self.source_letters.of_record)(record))
    }

    pub(in crate::job) fn prepare_letters(&self, read: &mut ReadInfo, records: &Batch) {
        let letter = |(index, record)| {
            let position = within_batch(index, read.count, &read.end.description);
            (self.source_letters.of_record)(record).or_position(&position)
        };
        read.letters = records.iter().enumerate().map(letter).collect();
    }

    pub(in crate::job) fn letter_maker(&self, records: &Batch) -> Option<LetterMaker> {
        (self.source_letters.maker)(records)
    }

    /// Whether the latest inputs are kept.
    pub(super) fn are_kept(&self) -> bool {
        self.copies.is_some() || self.makers.contains_key(&self.batches.len().saturating_sub(1))
    }

    pub(super) fn begin_search(&mut self, gate: Shared<()>) {
        self.gate = Some(Gate::Open(gate));
    }

    pub(super) fn end_search(&mut self) {
        self.gate = None;
    }

    /// Waits for the transform's current batch, and holds back the next until the search ends.
    pub(super) async fn pause_transform(&mut self) {
        if let Some(Gate::Open(gate)) = &self.gate {
            self.gate = Some(Gate::Closed { _guard: gate.clone().lock_owned().await });
        }
    }

    /// Takes the source from the reader until the next checkpoint starts.
    async fn pause(&mut self) -> &mut dyn DynSource {
        self.pause_transform().await;
        let paused = match self.paused.take() {
            Some(paused) => paused,
            None => {
                let source = self.source.clone().lock_owned().await;
                (source.position(), source)
            }
        };
        &mut **self.paused.insert(paused).1
    }

    pub(in crate::job) fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    pub(super) async fn describe(&mut self, position: &Position) -> String {
        self.pause().await.describe(position)
    }

    pub(in crate::job) fn start(&self) -> &Position {
        &self.start
    }

    /// Returns the copies, the letters and their maker that [`push`](Self::push) has taken.
    pub(in crate::job) fn give_back(&mut self, read: &mut ReadInfo) {
        read.copies = self.copies.take().unwrap_or_default();
        read.letters = std::mem::take(&mut self.letters);
        read.letter_maker = self.makers.remove(&0);
    }

    pub(super) fn count(&self) -> usize {
        self.batches.last().map_or(0, |batch| batch.inputs.end)
    }

    /// Registers the next batch. Without `keeps_copies`, its copies are not kept, and a fetch that needs them fails.
    pub(in crate::job) fn push(&mut self, read: &mut ReadInfo, keeps_copies: bool) {
        let first = self.count();
        let inputs = first..first + read.count;
        let end = read.end.position.clone();
        let fingerprints = read.fingerprints.clone();
        if let Some(maker) = read.letter_maker.take().filter(|_| keeps_copies) {
            self.makers.insert(self.batches.len(), maker);
            self.maker_bytes += read.bytes + read.count * MAKER_BYTES_PER_INPUT;
        }
        self.batches.push(ReadBatch { inputs, requested: read.requested, end, fingerprints, is_verified: false });
        let size = |letter: &DeadLetter| size_of::<DeadLetter>() + letter.position.len() + letter.content.len();
        self.copied_bytes += read.letters.iter().map(size).sum::<usize>();
        self.letters.append(&mut read.letters);
        if keeps_copies && !read.copies.is_empty() {
            self.copied_bytes += read.copies.shallow_bytes() + read.bytes;
            self.copies.get_or_insert_default().append(std::mem::take(&mut read.copies));
        }
    }

    /// Returns the source to the start of the checkpoint. The reader must have ended.
    pub(super) async fn rewind(&mut self) -> Result<(), Cause> {
        let mut source = self.source.lock().await;
        source.seek((!self.is_at_beginning).then_some(&self.start)).await?;
        self.start = source.position();
        drop(source);
        self.forget_batches();
        Ok(())
    }

    fn forget_batches(&mut self) {
        self.batches.clear();
        self.makers.clear();
        self.maker_bytes = 0;
    }

    /// Lets the reader continue where it was paused.
    pub(super) async fn release(&mut self) -> Result<(), Cause> {
        if let Some((head, source)) = self.paused.as_mut().filter(|_| self.has_rewound) {
            source.seek(Some(head)).await?;
        }
        self.paused = None;
        self.has_rewound = false;
        self.cursor = None;
        Ok(())
    }

    /// Releases the source, and starts a new set of inputs at this position, after this many more.
    pub(in crate::job) async fn restart(&mut self, position: Position, inputs: u64) -> Result<(), Cause> {
        self.release().await?;
        self.base += inputs;
        self.letters.clear();
        self.start = position;
        self.is_at_beginning = false;
        if let Some(copies) = self.copies.take() {
            drop_elsewhere(copies.len(), copies);
        }
        self.copied_bytes = 0;
        self.forget_batches();
        Ok(())
    }

    /// The last batch end at or before `end`, with its position.
    pub(super) fn batch_end_before(&self, end: usize) -> Option<(usize, Position)> {
        let batch = self.batches.get(self.batch_of(end).checked_sub(1)?)?;
        Some((batch.inputs.end, batch.end.clone()))
    }

    fn batch_of(&self, input: usize) -> usize {
        self.batches.partition_point(|batch| batch.inputs.end <= input)
    }

    /// A batch of one input, and the position after it (or else after its batch).
    async fn fetch_one(&mut self, input: usize) -> Result<(Batch, Position), Cause> {
        let (records, position) = self.fetch(input..input + 1).await?;
        let position = position.or_else(|| Some(self.batches.get(self.batch_of(input))?.end.clone()));
        Some(records).filter(|records| !records.is_empty()).zip(position).ok_or_else(reread_differs)
    }

    pub(super) async fn rejection(&mut self, input: usize, error: RuntimeError) -> Result<Rejection, Cause> {
        let (record, position) = match self.letters.get(input) {
            Some(letter) => (Batch::default(), letter.position.clone()),
            None => {
                let (record, after) = self.fetch_one(input).await?;
                (record, self.describe(&after).await)
            }
        };
        let letter =
            record.get(0).map_or_else(|| self.letters.get(input).cloned(), |record| Some(self.letter(input, record)));
        Ok(self.blame(input, letter, position, error))
    }

    /// Like [`rejection`](Self::rejection), without access to the source, and with the position of the letter. `None`
    /// unless the input is kept, and its letter has a position of its own.
    pub(super) fn kept_rejection(&self, input: usize, error: &RuntimeError) -> Option<Rejection> {
        let letter = match &self.copies {
            Some(copies) => self.letter(input, copies.get(input)?),
            None => {
                let index = self.batch_of(input);
                self.makers.get(&index)?(input - self.batches.get(index)?.inputs.start)?
            }
        };
        let position = Some(letter.position.clone()).filter(|position| !position.is_empty())?;
        Some(self.blame(input, Some(letter), position, error.clone()))
    }

    fn blame(&self, input: usize, letter: Option<DeadLetter>, position: String, error: RuntimeError) -> Rejection {
        let with_reason = |mut letter: DeadLetter| {
            // The source may have put parts of the record there, which `redrive` needs.
            letter.reason.insert_str(0, &DeadLetter::new("", "", redacted(reason(&error), MAX_STORED_BYTES)).reason);
            // The identity says how the input is recognized when it is read again.
            let identity = if letter.position.is_empty() { Identity::Ordinal } else { Identity::PositionAndContent };
            Blamed {
                letter: letter.or_position(&position),
                ordinal: self.ordinal(input),
                identity,
                is_letter_rejected: false,
                is_output: false,
                is_consumed_output: false,
            }
        };
        let input = letter.map(with_reason).map(Arc::new);
        Rejection { position, error, input }
    }

    /// A position of its own for an input whose record has none. It is the same in a replay if the source can rewind.
    pub(super) async fn position_of(&mut self, input: usize) -> Result<String, Cause> {
        if self.can_repeat.by_rewind() {
            match self.fetch(input..input + 1).await {
                Ok((_, Some(after))) => return Ok(self.describe(&after).await),
                Err(error) if error.is_temporary() => return Err(error),
                _ => {}
            }
        }
        Ok(self.approximate_position(input).await)
    }

    /// Where an input is that cannot be fetched.
    pub(super) async fn approximate_position(&mut self, input: usize) -> String {
        let Some(batch) = self.batches.get(self.batch_of(input)).cloned() else { return String::new() };
        within_batch(input - batch.inputs.start, batch.inputs.len(), &self.describe(&batch.end).await)
    }

    /// The wanted inputs, up to the end of the batch that holds the first.
    pub(super) async fn fetch(&mut self, wanted: Range<usize>) -> Result<Fetched, Cause> {
        self.pause().await;
        let index = self.batch_of(wanted.start);
        let batch = self.batches.get(index).cloned().ok_or_else(reread_differs)?;
        let wanted = wanted.start..wanted.end.min(batch.inputs.end);
        let cursor = self.cursor.take().filter(|(at, _)| (batch.inputs.start..=wanted.start).contains(at));
        let (first, from) = cursor.or_else(|| self.batch_end_before(wanted.start)).unwrap_or((0, self.start.clone()));
        let (mut records, position) = match self.copies {
            Some(_) => self.copy(first..wanted.end, from)?,
            None => boxed(self.reread(&batch, first..wanted.end, &from)).await?,
        };
        if let Some(batch) = self.batches.get_mut(index) {
            batch.is_verified = true;
        }
        self.cursor = position.clone().map(|position| (wanted.end, position));
        records.truncate(wanted.end - first);
        Ok((records.split_off(wanted.start - first), position))
    }

    fn copy(&self, inputs: Range<usize>, from: Position) -> Result<Fetched, Cause> {
        let (_, source) = self.paused.as_ref().ok_or_else(reread_differs)?;
        let dropped = || Cause::new("the checkpoint exceeds replay_buffer_bytes; raise it or lower checkpoint_records");
        let kept = self.copies.as_ref().filter(|copies| inputs.end <= copies.len()).ok_or_else(dropped)?;
        let position = source.advance(&from, kept, inputs.clone());
        let records = source.copy_records(kept, inputs.clone());
        if records.len() == inputs.len() { Ok((records, position)) } else { Err(reread_differs()) }
    }

    /// Seeks to `from` and reads `inputs` again. The first reread of a batch continues to its end, to verify that.
    async fn reread(&mut self, batch: &ReadBatch, inputs: Range<usize>, from: &Position) -> Result<Fetched, Cause> {
        if !self.can_repeat.in_parts() {
            return Err(Cause::new("it has boundaries, and does not implement copy_record"));
        } else if *from == batch.end {
            return Err(Cause::new("its position does not change as records are read"));
        }
        let from = (inputs.start > 0 || !self.is_at_beginning).then_some(from);
        self.pause().await.seek(from).await?;
        self.has_rewound = true;
        let mut records = Batch::default();
        self.read_until(&mut records, inputs.len(), 1).await?;
        let position = Some(self.pause().await.position()).filter(|_| records.len() == inputs.len());
        if !batch.is_verified && !self.ends_as_before(batch, &mut records, 1).await? {
            // A source that skips entries may end elsewhere when it is read in smaller steps.
            self.pause().await.seek(from).await?;
            if !self.ends_as_before(batch, &mut Batch::default(), batch.requested).await? {
                return Err(reread_differs());
            }
        }
        if !batch.fingerprints.is_empty() {
            let again = Fingerprints::new(&self.pause().await.record_ids(&records));
            if !batch.fingerprints.matches(inputs.start - batch.inputs.start, records.len(), &again) {
                return Err(reread_differs());
            }
        }
        Ok((records, position))
    }

    async fn ends_as_before(&mut self, batch: &ReadBatch, records: &mut Batch, min_read: usize) -> Result<bool, Cause> {
        self.read_until(records, batch.inputs.len(), min_read).await?;
        Ok(records.len() == batch.inputs.len() && self.pause().await.position() == batch.end)
    }

    async fn read_until(&mut self, records: &mut Batch, count: usize, min_read: usize) -> Result<(), Cause> {
        let deadline = Instant::now() + REREAD_TIMEOUT;
        while records.len() < count {
            match self.pause().await.read(min_read.max(count - records.len())).await? {
                DynRead::Records(more) if !more.is_empty() || Instant::now() < deadline => records.append(more),
                DynRead::Idle if Instant::now() < deadline => tokio::time::sleep(REREAD_PAUSE).await,
                _ => return Err(reread_differs()),
            }
        }
        Ok(())
    }
}

fn within_batch(index: usize, count: usize, end: &str) -> String {
    if count == 1 { end.to_owned() } else { format!("record {} of the {count} that end at {end}", index + 1) }
}

fn reread_differs() -> Cause {
    Cause::new(
        "it returned different records from the same position; implement Source::copy_record, or use PagedSource",
    )
}
