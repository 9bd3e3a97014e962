//! Everything that happens to rejected inputs: the replay buffer, the search, the budget and the dead-letter sink.
//!
//! The driver has one `Rejects` for each attempt. It calls `receive` and `stage` for each batch, and `seal` at a
//! checkpoint. It then commits and calls `committed_clean`, or calls `search` if the sink has rejected something.
//!
//! An unreadable input, or one that a step rejects, is *diverted*: a dead letter replaces it before it reaches the
//! sink. A rejection by the sink ends the transaction. The rest of the checkpoint is then only collected, and a
//! [`Search`] stages it again. If the outputs were not kept, the driver first calls `rewind` to read the inputs again.
//!
//! Inputs are numbered from 0 in each checkpoint. An *ordinal* counts from the start of the attempt instead. An error's
//! `staging_scope` says what has caused a permanent failure of a write, and is `None` for any other error. A *blockage*
//! is a temporary failure that one record may cause. `config.allowance` is set only under the command `skip`.
//!
//! `inputs.can_repeat` describes the source. `by_rewind` means that a running attempt can return to its last commit,
//! and `after_restart` that a new one can. `in_parts` means that the source has no transactions, so a part of a
//! checkpoint may be committed. `config.siblings` shares the dead-letter budget among the splits of one process.
//! A *rehearsal* is a trial run of `skip`, whose checkpoints are staged and then aborted.

mod allowance;
mod budget;
mod buffer;
mod causes;
mod config;
mod dropping;
mod enforcement;
mod inputs;
mod items;
mod kinds;
mod outputs;
mod search;
mod siblings;
mod sink;
mod splitting;
mod status;
mod topics;
mod transformation;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use self::{
    budget::Load,
    buffer::ReplayBuffer,
    causes::{Causes, DeadLetterLog},
    dropping::drop_elsewhere,
    outputs::{Group, Groups},
    search::Search,
    topics::Topics,
};
use super::{
    Ended, JobError,
    batch::{Mark, ReadInfo, Shared},
    progress::Totals,
    rejection::mark_skippable,
    state::Saved,
    step::EmittedBatch,
};
use crate::{
    commit::{DynJobSink, RuntimeError, Then},
    connector::{
        DeadLetter, PartitionRun,
        erased::{Batch, DynSink, Position},
        position::RecentRejections,
    },
    error::ErrorScope,
};

pub use self::budget::DeadLetterBudget;
pub(super) use self::{
    allowance::{Allowance, Permissions, Rehearsal},
    buffer::Retention,
    config::RejectsConfig,
    inputs::{Inputs, SourceLetters},
    items::{FindLetters, rejected_inputs},
    siblings::Siblings,
    sink::{JobSinks, Unreadable},
    splitting::Splitting,
    status::RejectsStatus,
    transformation::{Firing, Traits, Transformation},
};

/// What a search needs of the driver.
pub(super) trait Checkpoints: Send {
    fn sink(&mut self) -> &mut DynJobSink;

    /// Commits what is staged. The transform's state must be that at the commit's position.
    fn commit(&mut self, commit: Commit) -> impl Future<Output = Result<(), JobError>> + Send;

    /// Notes that the search advances, so that a long one does not look like a job that hangs.
    fn note_progress(&self);

    /// Reopens the sink if the error is an outage, and the source cannot repeat its input. Otherwise returns the error.
    fn wait_out(&mut self, error: JobError) -> impl Future<Output = Result<(), JobError>> + Send;

    /// Returns the transform's state to the last commit.
    fn restore_state(&mut self) -> impl Future<Output = Result<(), JobError>> + Send;
}

pub(super) struct Commit {
    pub(super) position: Position,
    pub(super) description: String,
    pub(super) totals: Totals,
    pub(super) recent: RecentRejections,
    /// The state, if it was saved before the outputs were staged.
    pub(super) saved: Option<Saved>,
}

/// The circumstances of a checkpoint, which decide whether it can wait for more input.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) ended: Option<Ended>,
    pub(super) is_idle: bool,
    pub(super) is_full: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Searched {
    Committed,
    /// Nothing is committed, because the budget needs more inputs to decide about a first load.
    Postponed,
}

/// What is known about the inputs of the open checkpoint.
#[derive(Default)]
struct Current {
    diverted: BTreeSet<usize>,
    diverted_causes: Causes,
    /// The rejected outputs of a stateful transform, by input. Their dead letters have taken their places.
    rejected_outputs: BTreeMap<usize, Vec<RuntimeError>>,
    /// Empty if the source has no partitions.
    partitions: Vec<PartitionRun>,
}

pub(super) struct Rejects {
    pub(super) inputs: Inputs,
    transformation: Shared<Transformation>,
    traits: Traits,
    config: RejectsConfig,
    buffer: ReplayBuffer, // Keeps outputs always (`Keep`), never (`Rewind`) or after a rejection (`KeepFor`).
    splitting: Splitting, // Whether a source of many-row records returns batches, or single rows to find a bad one.
    /// A step has rejected a record that holds several rows.
    is_batch_diverted: bool,
    /// While set, outputs are only collected, and a search stages them at the checkpoint. It stays set after a
    /// checkpoint with dead letters, because the next one is likely to have some too.
    sink_error: Option<RuntimeError>,
    /// `sink_error` stops the job, so a search only names its input.
    is_error_fatal: bool,
    current: Current,
    /// The ordinal and reason of each dead letter that the next `acknowledge` reports to a channel source.
    unreported_letters: Vec<(u64, String)>,
    last_letter_position: String,
    recent: RecentRejections, // The budget's counts from earlier checkpoints, which are stored with the position.
    /// Set in a *first load*: while the job has never accepted an input. A postponed search is repeated once the
    /// checkpoint has this many inputs.
    first_load: Option<u64>,
    log: DeadLetterLog,
    has_warned_of_replay: bool,
    /// The sink has dealt with its last rejection by leaving the record out, and not by declining the batch.
    sink_leaves_out: bool,
    /// A plain retry has not helped, so a search names the input of a blockage.
    pub(super) locates_blockage: bool,
}

impl Rejects {
    pub(super) fn new(
        config: RejectsConfig,
        inputs: Inputs,
        transformation: Shared<Transformation>,
        traits: Traits,
        recent: RecentRejections,
        is_first_load: bool,
    ) -> Self {
        let can_repeat = inputs.can_repeat;
        let can_split = config.splits_records && can_repeat.by_rewind() && can_repeat.in_parts();
        let splitting = if !can_split {
            Splitting::Unsupported
        } else if config.allowance.is_some() {
            Splitting::Rows
        } else {
            Splitting::BATCHES
        };
        let rewinds = (traits.step.is_repeatable && can_repeat.by_rewind()) || splitting.is_batched();
        config.siblings.start_checkpoint();
        Self {
            inputs,
            transformation,
            traits,
            config,
            buffer: ReplayBuffer::new(if rewinds { Retention::Rewind } else { Retention::Keep }),
            splitting,
            is_batch_diverted: false,
            is_error_fatal: false,
            sink_error: None,
            current: Current::default(),
            unreported_letters: Vec::new(),
            last_letter_position: String::new(),
            recent,
            first_load: is_first_load.then_some(0),
            log: DeadLetterLog::default(),
            has_warned_of_replay: false,
            sink_leaves_out: false,
            locates_blockage: false,
        }
    }

    /// Whether `skip` runs on a source that cannot repeat its input. A search then depends on the kept outputs.
    fn skips_without_replay(&self) -> bool {
        !self.inputs.can_repeat.after_restart() && self.config.allowance.is_some()
    }

    /// Makes a search stage the checkpoint again, after an outage has ended its transaction.
    pub(super) fn restage(&mut self) {
        self.sink_error.get_or_insert(RuntimeError::Interrupted);
    }

    fn is_batched(&self) -> bool {
        self.splitting.is_batched()
    }

    /// Whether single rows have passed for long enough to return to batches. This becomes true only at a commit.
    fn can_batch_again(&self) -> bool {
        let has_recent_rejection = matches!(self.buffer.retention, Retention::KeepFor(_));
        self.splitting == Splitting::Rows && self.config.allowance.is_none() && !has_recent_rejection
    }

    fn inputs_for_budget(&self, records: u64, rows: u64) -> u64 {
        if self.is_batched() { rows } else { records }
    }

    fn is_buffering(&self) -> bool {
        self.inputs.can_repeat.in_parts() && self.buffer.retention != Retention::Rewind
    }

    /// Whether a rejection by the sink becomes a dead letter.
    fn can_divert(&self) -> bool {
        self.traits.has_letter_sink && self.inputs.can_repeat.in_parts()
    }

    fn replay_bytes(&self) -> usize {
        self.buffer.bytes().saturating_add(self.inputs.copied_bytes + self.inputs.maker_bytes)
    }

    fn is_buffer_exceeded(&self) -> bool {
        self.replay_bytes() > self.config.replay_buffer_bytes
    }

    /// Whether a full buffer ends the checkpoint, instead of being dropped.
    fn needs_outputs(&self) -> bool {
        match self.buffer.retention {
            Retention::Keep => self.can_divert() || !self.inputs.can_repeat.after_restart(),
            Retention::Rewind => false,
            Retention::KeepFor(_) => true,
        }
    }

    /// Whether the sink's error cannot become a dead letter, so that the checkpoint should end at once.
    fn is_error_urgent(&self) -> bool {
        self.sink_error.as_ref().is_some_and(|error| {
            !self.can_divert() || matches!(error.staging_scope(), None | Some(ErrorScope::Sink | ErrorScope::Capacity))
        })
    }

    /// Registers a batch that starts at input `first` and has `written` outputs that are not dead letters. Returns the
    /// number of its inputs that were replaced.
    pub(super) fn receive(
        &mut self,
        read: &mut ReadInfo,
        emitted: &EmittedBatch,
        first: u64,
        written: u64,
    ) -> Result<u64, JobError> {
        let could_divert = self.can_divert();
        self.inputs.can_repeat.observe(read); // A batch that ends inside a source transaction makes `in_parts` false.
        if could_divert && !self.can_divert() {
            return Err(JobError::UndeclaredBoundaries);
        }
        if self.is_buffering() && read.count > 0 {
            // `skip` must name its input, however late in a checkpoint that is.
            self.inputs.push(read, !self.is_buffer_exceeded() || self.config.allowance.is_some());
            self.buffer.outputs.counts.append(&emitted.counts);
        }
        self.current.partitions.append(&mut read.runs);
        let received = self.inputs_for_budget(read.count as u64, read.rows);
        let is_clean = written == emitted.records.len() as u64 && emitted.failures.is_empty();
        if is_clean {
            self.config.siblings.receive(received, 0);
            return Ok(0);
        }
        let before = self.current.diverted.len();
        for input in rejected_inputs(emitted, self.traits.find_letters) {
            if let Some(letter) = &input.letter {
                self.last_letter_position.clone_from(&letter.position);
            }
            self.current.diverted.insert(first as usize + input.index);
            self.current.diverted_causes.note(&input.reason);
            if !self.inputs.can_repeat.after_restart() {
                self.unreported_letters.push((self.inputs.ordinal(first as usize + input.index), input.reason));
            }
            self.is_batch_diverted |= read.batches.binary_search(&input.index).is_ok();
        }
        let rejected = (self.current.diverted.len() - before) as u64;
        self.config.siblings.receive(received, rejected);
        Ok(rejected)
    }

    /// Accounts for the memory of a batch that was sent, and drops the outputs if they no longer fit.
    pub(super) fn account(&mut self, inputs: usize, bytes: usize, record_bytes: usize) {
        self.buffer.account(inputs, bytes, record_bytes);
        let must_keep = self.needs_outputs() || self.sink_error.is_some();
        if self.is_buffering() && (must_keep || !self.is_buffer_exceeded()) {
            return;
        }
        let released = self.buffer.outputs.release();
        // A sink with a write time holds locks while the job frees its records.
        if self.config.write_time.is_some() {
            drop_elsewhere(released.iter().map(Batch::len).sum(), released);
        }
        // Without its outputs, a rejected checkpoint needs a replay in any case. A rewind does that in bounded memory.
        // It is ruled out if the source has copied records (`copied_bytes`), because that one must not be read twice.
        // `may_hide_state` excludes a repeatable step, which rewinds anyway, and an async one, whose responses vary.
        let reads_inputs_again = self.inputs.can_repeat.by_rewind() && self.inputs.copied_bytes == 0;
        if self.traits.step.may_hide_state() && reads_inputs_again {
            self.buffer.retention = Retention::Rewind;
        }
    }

    /// Sends a batch to the sink, unless the sink has already rejected the checkpoint. Leaves `batch` empty.
    pub(super) async fn stage(&mut self, sink: &mut DynJobSink, batch: &mut Batch, then: Then) -> Result<(), JobError> {
        let sent = batch.len();
        if sent == 0 {
            return Ok(());
        }
        let staged = if self.sink_error.is_none() { sink.stage(batch, then).await } else { Ok(()) };
        self.buffer.keep(batch, sent);
        self.defer_error(sink, staged).await
    }

    /// Flushes a checkpoint of this many inputs, unless the sink has already rejected it.
    pub(super) async fn seal(&mut self, sink: &mut DynJobSink, inputs: u64) -> Result<(), JobError> {
        if self.sink_error.is_some() && inputs > 0 {
            return Ok(());
        }
        self.sink_error = None;
        let sealed = sink.seal().await;
        self.defer_error(sink, sealed).await
    }

    /// Keeps an error that a search can resolve or locate, and discards the transaction. Returns any other error.
    async fn defer_error(&mut self, sink: &mut DynJobSink, staged: Result<(), RuntimeError>) -> Result<(), JobError> {
        let Err(error) = staged else { return Ok(()) };
        let may_transform_again = self.traits.step.is_repeatable || self.config.allowance.is_some();
        let can_stage_again =
            self.buffer.outputs.is_complete() || (self.buffer.retention == Retention::Rewind && may_transform_again);
        // Even an error of the whole sink gets one more attempt if possible: a new writer sees a changed schema, and
        // `try_write` can distinguish a broken trigger from one that validates rows.
        self.is_error_fatal = error.staging_scope() == Some(ErrorScope::Sink) && !can_stage_again;
        let is_search_useful = match error.staging_scope() {
            // Naming the input needs the buffer's record of the inputs.
            Some(_) if self.is_error_fatal => self.is_buffering(),
            Some(_) => true,
            None => self.locates_blockage && can_stage_again && error.blockage().is_some(),
        };
        if !self.inputs.can_repeat.in_parts() || !is_search_useful {
            return Err(mark_skippable(error).into()); // If an input is at fault, the command `skip` can pass it.
        }
        self.sink_error = Some(error);
        Ok(sink.discard().await?)
    }

    /// Commits a checkpoint that the sink has rejected. The transform holds the lock `gate` for each of its batches.
    pub(super) async fn search(
        &mut self,
        checkpoints: &mut impl Checkpoints,
        end: &Mark,
        open: Totals,
        timing: Timing,
        gate: Shared<()>,
    ) -> Result<Searched, JobError> {
        let Some(error) = self.sink_error.clone() else { return Ok(Searched::Committed) };
        self.buffer.retention = self.buffer.retention.after_rejection(open.records_in, self.traits.step.is_repeatable);
        self.buffer.clean_checkpoints = 0;
        let groups = self.buffer.take_groups();
        let load = self.load(timing); // Whether this is a first load, which the budget may postpone.
        self.inputs.begin_search(gate);
        // A search that needs the source should wait for it before its transaction holds locks. Under `skip`, the
        // transform changes the allowance.
        if !self.inputs.are_kept() || !self.traits.has_letter_sink || self.config.allowance.is_some() {
            self.inputs.pause_transform().await;
        }
        let searched = Search::new(self, checkpoints, groups, end, open, error).run(load).await;
        self.inputs.end_search();
        let searched = searched?;
        if searched == Searched::Postponed {
            // A sink that needs a transaction per input must not wait for several more.
            self.first_load = Some(if self.config.is_per_input { open.records_in + 1 } else { open.records_in * 2 });
            self.inputs.release().await.map_err(JobError::Source)?; // The reader gets the source back, to read more.
        }
        Ok(searched)
    }

    /// Whether a search can find the outputs of a timer that cause this error. A timer has no input to blame, so its
    /// outputs become the dead letters. That needs `output_type`, which only a stateful job has.
    pub(super) fn can_search_timer(&self, error: &RuntimeError) -> bool {
        self.traits.output_type.is_some() && error.staging_scope().is_some()
    }

    /// Commits a call of the timers whose `count` outputs the sink has rejected. The job does not have them any more
    /// (`is_present: false`), so the search makes the call again.
    pub(super) async fn search_timer(
        &mut self,
        checkpoints: &mut impl Checkpoints,
        end: &Mark,
        (firing, count): (Firing, usize),
        error: RuntimeError,
    ) -> Result<(), JobError> {
        let is_only_output = firing.tick.is_final && !checkpoints.sink().has_written();
        let load = if is_only_output { Load::FirstAndComplete } else { Load::Established };
        let groups =
            Groups { by_input: vec![Group { is_present: false, ..Group::new(0, count) }], ..Groups::default() };
        self.is_error_fatal = false;
        // The budget postpones neither of these loads.
        Search::new(self, checkpoints, groups, end, Totals::default(), error).of_timer(firing).run(load).await?;
        self.sink_error = None;
        self.current.rejected_outputs.clear();
        Ok(())
    }

    /// Records the commit of a timer's outputs, some of which may be dead letters of a later step.
    pub(super) fn committed_timer(&mut self, letter: Option<DeadLetter>, count: u64) {
        let Some(letter) = letter.filter(|_| !self.config.is_rehearsal()) else { return };
        let mut causes = Causes::default();
        causes.note(&letter.reason);
        self.log.committed(&self.config, count, &letter.position, &causes);
    }

    pub(super) fn committed_clean(&mut self, totals: Totals, recent: RecentRejections) {
        if !self.is_batched() {
            let is_repeatable = self.traits.step.is_repeatable;
            self.buffer.retention = self.buffer.retention.after_clean(totals.records_in, is_repeatable);
        }
        self.splitting = self.splitting.committed();
        self.buffer.clean_checkpoints = self.buffer.clean_checkpoints.saturating_add(1);
        let causes = mem::take(&mut self.current.diverted_causes);
        let topics = self.topics(0..totals.records_in as usize, &BTreeMap::new());
        self.committed(totals, recent, &causes, topics);
    }

    fn committed(&mut self, totals: Totals, recent: RecentRejections, causes: &Causes, topics: Topics) {
        self.recent = recent;
        self.config.siblings.topics().commit(topics, self.config.budget);
        let is_still_first_load = self.first_load.is_some() && totals.rejected == totals.records_in;
        self.first_load = is_still_first_load.then_some(0);
        if !self.config.is_rehearsal() {
            self.log.committed(&self.config, totals.rejected, &self.last_letter_position, causes);
        }
    }

    /// Tells the source that its input up to this position is visible, and which of it has become dead letters.
    pub(super) async fn acknowledge(&mut self, position: &Position) -> Result<(), JobError> {
        let mut source = self.inputs.source.lock().await;
        for (ordinal, reason) in self.unreported_letters.drain(..) {
            source.note_dead_letter(ordinal, reason);
        }
        source.acknowledge(position).await.map_err(JobError::Source)
    }

    /// Starts the next checkpoint at this position, after this many more inputs.
    pub(super) async fn restart(&mut self, position: Position, inputs: u64) -> Result<(), JobError> {
        self.buffer.clear();
        self.current = Current::default();
        self.config.siblings.start_checkpoint();
        self.inputs.restart(position, inputs).await.map_err(JobError::Source)
    }

    /// Returns the source to the last commit. Outputs are kept from now on, unless they are batches. The reader must
    /// have ended.
    pub(super) async fn rewind(&mut self, open: Totals) -> Result<(), JobError> {
        if let Some(error) = self.sink_error.clone() {
            self.warn_of_replay(&error);
        }
        let inputs = self.inputs_for_budget(open.records_in, open.rows_in);
        self.splitting = if self.can_batch_again() { Splitting::BATCHES } else { self.splitting.rejected(inputs) };
        self.inputs.source.lock().await.split_records(self.splitting == Splitting::Rows);
        self.inputs.rewind().await.map_err(JobError::Source)?;
        if self.is_error_urgent() || self.is_batched() {
            // An urgent error would end the checkpoint at the first batch, and with batches any error would cause
            // another rewind. The sink reports it again at the right batch.
            self.sink_error = None;
        }
        let keep = Retention::KeepFor(inputs.saturating_mul(2));
        self.buffer = ReplayBuffer::new(if self.is_batched() { Retention::Rewind } else { keep });
        self.is_batch_diverted = false;
        self.current = Current::default();
        self.rewind_allowance();
        Ok(())
    }

    fn rewind_allowance(&self) {
        if let Some(allowance) = &self.config.allowance {
            allowance.rewind(self.inputs.ordinal(0));
        }
    }

    fn warn_of_replay(&mut self, error: &RuntimeError) {
        if !self.traits.step.is_repeatable && !mem::replace(&mut self.has_warned_of_replay, true) {
            let kind = kinds::kind_of(&error.to_string());
            tracing::warn!(
                kind,
                "running the transform again on uncommitted records; its output must not depend on earlier calls"
            );
        }
    }
}

/// Counts the outputs that are not dead letters. Also returns their memory, if the sink reports it.
pub(super) fn measure(sink: &dyn DynSink, find_letters: FindLetters, records: &Batch) -> (Totals, Option<usize>) {
    if records.blocks().is_some() {
        let count = records.len() as u64;
        return (Totals { records_out: count, rows_out: count, ..Totals::default() }, None);
    }
    let size = sink.measure(records);
    // A dead letter has no size, so it was counted as one row.
    let letters = find_letters(records).len() as u64;
    let records_out = records.len() as u64 - letters;
    (Totals { records_out, rows_out: size.rows - letters, ..Totals::default() }, size.bytes)
}
