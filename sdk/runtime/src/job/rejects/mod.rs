//! Everything that happens to rejected inputs: the replay buffer, the search, the budget and the dead-letter sink.
//!
//! An unreadable input, or one that a step rejects, is *diverted*: a dead letter replaces it before it reaches the
//! sink. A rejection by the sink ends the transaction. The rest of the checkpoint is then only collected, and a
//! [`Search`] stages it again.
//!
//! Inputs are numbered from 0 in each checkpoint. An *ordinal* counts from the start of the attempt instead. An error's
//! `staging_scope` says what a permanent failure of a write blames, and is `None` for any other error. A *blockage* is
//! a temporary failure that one record may cause. An *allowance* exists only under the command `skip`, and lists the
//! inputs to pass. A *first load* is a job that has never accepted an input.

mod allowance;
mod budget;
mod buffer;
mod causes;
mod config;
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
    commit::{DynJobSink, RuntimeError},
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
    inputs::Inputs,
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

pub(super) struct Rejects {
    pub(super) inputs: Inputs,
    transformation: Shared<Transformation>,
    traits: Traits,
    config: RejectsConfig,
    buffer: ReplayBuffer,
    splitting: Splitting,
    /// A step has rejected a record that holds several rows.
    is_batch_diverted: bool,
    /// While set, outputs are only collected, and a search stages them at the checkpoint. It stays set after a
    /// checkpoint with dead letters, because the next one is likely to have some too.
    error: Option<RuntimeError>,
    /// `error` stops the job, so a search only names its input.
    is_fatal: bool,
    /// The checkpoint's inputs that were replaced before they reached the sink, and why.
    diverted: (BTreeSet<usize>, Causes),
    /// The rejected outputs of a stateful transform, by input. Their dead letters have taken their places.
    rejected_outputs: BTreeMap<usize, Vec<RuntimeError>>,
    /// For a channel: the ordinals of the inputs with dead letters that it has yet to learn of, and the reasons.
    unreported: Vec<(u64, String)>,
    /// The partitions of the checkpoint's inputs, if the source has any.
    runs: Vec<PartitionRun>,
    /// The position of the newest dead letter, for the budget's error.
    last_rejected: String,
    recent: RecentRejections,
    /// Set in a first load: the size of the checkpoint from which a search is worth repeating.
    first_load: Option<u64>,
    log: DeadLetterLog,
    has_replayed: bool,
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
        let splitting = if !(config.splits_records && can_repeat.by_rewind() && can_repeat.in_parts()) {
            Splitting::Unsupported
        } else if config.allowance.is_some() {
            Splitting::Rows
        } else {
            Splitting::BATCHES
        };
        let rewinds = (traits.step.is_repeatable && can_repeat.by_rewind()) || splitting.is_batched();
        let buffer = ReplayBuffer::new(if rewinds { Retention::Rewind } else { Retention::Keep });
        let first_load = is_first_load.then_some(0);
        config.siblings.start_checkpoint();
        Self {
            inputs,
            transformation,
            traits,
            config,
            buffer,
            splitting,
            is_batch_diverted: false,
            is_fatal: false,
            error: None,
            diverted: Default::default(),
            rejected_outputs: BTreeMap::new(),
            unreported: Vec::new(),
            runs: Vec::new(),
            last_rejected: String::new(),
            recent,
            first_load,
            log: DeadLetterLog::default(),
            has_replayed: false,
            locates_blockage: false,
        }
    }

    /// Whether `skip` runs on a source that cannot repeat its input. A search then depends on the kept outputs.
    fn skips_without_replay(&self) -> bool {
        !self.inputs.can_repeat.after_restart() && self.config.allowance.is_some()
    }

    /// Makes a search stage the checkpoint again, after an outage has ended its transaction.
    pub(super) fn restage(&mut self) {
        self.error.get_or_insert(RuntimeError::Interrupted);
    }

    fn is_batched(&self) -> bool {
        self.splitting.is_batched()
    }

    fn is_split(&self) -> bool {
        self.splitting == Splitting::Rows
    }

    /// Whether single rows have passed for long enough to return to batches. This becomes true only at a commit.
    fn can_batch_again(&self) -> bool {
        self.is_split() && self.config.allowance.is_none() && !matches!(self.buffer.retention, Retention::KeepFor(_))
    }

    /// What the budget counts as inputs.
    fn budgeted(&self, records: u64, rows: u64) -> u64 {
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
        self.buffer.bytes().saturating_add(self.inputs.copied_bytes())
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

    fn is_error_urgent(&self) -> bool {
        self.error.as_ref().is_some_and(|error| {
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
        self.inputs.can_repeat.observe(read);
        if could_divert && !self.can_divert() {
            return Err(JobError::UndeclaredBoundaries);
        }
        if self.is_buffering() && read.count > 0 {
            // `skip` must name its input, however late in a checkpoint that is.
            self.inputs.push(read, !self.is_buffer_exceeded() || self.config.allowance.is_some());
            self.buffer.outputs.counts.append(&emitted.counts);
        }
        self.runs.append(&mut read.runs);
        let received = self.budgeted(read.count as u64, read.rows);
        if written == emitted.records.len() as u64 && emitted.failures.is_empty() {
            self.config.siblings.receive(received, 0);
            return Ok(0);
        }
        let (inputs, causes) = &mut self.diverted;
        let before = inputs.len();
        for input in rejected_inputs(emitted, self.traits.find_letters) {
            if let Some(letter) = &input.letter {
                self.last_rejected.clone_from(&letter.position);
            }
            inputs.insert(first as usize + input.index);
            causes.note(&input.reason);
            if !self.inputs.can_repeat.after_restart() {
                self.unreported.push((self.inputs.ordinal(first as usize + input.index), input.reason));
            }
            self.is_batch_diverted |= read.batches.binary_search(&input.index).is_ok();
        }
        let rejected = (inputs.len() - before) as u64;
        self.config.siblings.receive(received, rejected);
        Ok(rejected)
    }

    /// Accounts for the memory of a batch that was sent, and drops the outputs if they no longer fit.
    pub(super) fn account(&mut self, inputs: usize, bytes: usize, record_bytes: usize) {
        self.buffer.account(inputs, bytes, record_bytes);
        if !self.is_buffering() || (self.is_buffer_exceeded() && !self.needs_outputs() && self.error.is_none()) {
            self.buffer.outputs.release();
            // The checkpoint now needs a replay in any case, and a rewind does that in bounded memory.
            if self.traits.step.may_hide_state()
                && self.inputs.can_repeat.by_rewind()
                && self.inputs.copied_bytes() == 0
            {
                self.buffer.retention = Retention::Rewind;
            }
        }
    }

    /// Sends a batch to the sink, unless the sink has already rejected the checkpoint. Leaves `batch` empty.
    pub(super) async fn stage(
        &mut self,
        sink: &mut DynJobSink,
        batch: &mut Batch,
        is_last: bool,
    ) -> Result<(), JobError> {
        let sent = batch.len();
        if sent == 0 {
            return Ok(());
        }
        let staged = if self.error.is_none() { sink.stage(batch, is_last).await } else { Ok(()) };
        self.buffer.keep(batch, sent);
        self.note(sink, staged).await
    }

    /// Flushes a checkpoint of this many inputs, unless the sink has already rejected it.
    pub(super) async fn seal(&mut self, sink: &mut DynJobSink, inputs: u64) -> Result<(), JobError> {
        if self.error.is_some() && inputs > 0 {
            return Ok(());
        }
        self.error = None;
        let sealed = sink.seal().await;
        self.note(sink, sealed).await
    }

    /// Keeps an error that a search can resolve or locate, and discards the transaction. Returns any other error.
    async fn note(&mut self, sink: &mut DynJobSink, staged: Result<(), RuntimeError>) -> Result<(), JobError> {
        let Err(error) = staged else { return Ok(()) };
        // Even an error of the sink gets one more attempt if that is safe for the transform: a new writer sees a
        // changed schema, and `try_write` can distinguish a broken trigger from one that validates rows.
        let can_repeat = self.buffer.outputs.is_complete()
            || (self.buffer.retention == Retention::Rewind
                && (self.traits.step.is_repeatable || self.config.allowance.is_some()));
        self.is_fatal = error.staging_scope() == Some(ErrorScope::Sink) && !can_repeat;
        let can_blame = self.is_buffering();
        let is_searchable =
            error.staging_scope().is_some() || (self.locates_blockage && can_repeat && error.blockage().is_some());
        if !self.inputs.can_repeat.in_parts() || !is_searchable || (self.is_fatal && !can_blame) {
            return Err(mark_skippable(error).into());
        }
        self.error = Some(error);
        Ok(sink.discard().await?)
    }

    /// Commits a checkpoint that the sink has rejected. Returns `false` if the budget postpones it.
    pub(super) async fn search(
        &mut self,
        checkpoints: &mut impl Checkpoints,
        end: &Mark,
        open: Totals,
        timing: Timing,
    ) -> Result<bool, JobError> {
        let Some(error) = self.error.clone() else { return Ok(true) };
        self.buffer.retention = self.buffer.retention.after(open.records_in, true, self.traits.step.is_repeatable);
        self.buffer.clean_checkpoints = 0;
        let groups = self.buffer.take_groups();
        let load = self.load(timing);
        let Some(groups) = Search::new(self, checkpoints, groups, end, open, error).run(load).await? else {
            return Ok(true);
        };
        self.buffer.outputs.grouped = groups;
        // Waiting for several more inputs would put them into one transaction.
        self.first_load = Some(if self.config.is_per_input { open.records_in + 1 } else { open.records_in * 2 });
        self.inputs.release().await.map_err(JobError::Source)?;
        Ok(false)
    }

    /// Whether a search can find the outputs of a timer that cause this error.
    pub(super) fn can_search_timer(&self, error: &RuntimeError) -> bool {
        self.traits.output_type.is_some() && error.staging_scope().is_some()
    }

    /// Commits a call of the timers whose `count` outputs the sink has rejected. The call is made again.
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
        self.is_fatal = false;
        Search::new(self, checkpoints, groups, end, Totals::default(), error).of_timer(firing).run(load).await?;
        self.error = None;
        self.rejected_outputs.clear();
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
            self.buffer.retention = self.buffer.retention.after(totals.records_in, false, is_repeatable);
        }
        self.splitting = self.splitting.committed();
        self.buffer.clean_checkpoints = self.buffer.clean_checkpoints.saturating_add(1);
        let causes = mem::take(&mut self.diverted.1);
        let topics = self.topics(0..totals.records_in as usize, &BTreeMap::new());
        self.committed(totals, recent, &causes, topics);
    }

    fn committed(&mut self, totals: Totals, recent: RecentRejections, causes: &Causes, topics: Topics) {
        self.recent = recent;
        self.config.siblings.topics().commit(topics, self.config.budget);
        self.first_load = self.first_load.filter(|_| totals.rejected == totals.records_in).map(|_| 0);
        if !self.config.is_rehearsal() {
            self.log.committed(&self.config, totals.rejected, &self.last_rejected, causes);
        }
    }

    /// Tells the source that its input up to this position is visible, and which of it has become dead letters.
    pub(super) async fn acknowledge(&mut self, position: &Position) -> Result<(), JobError> {
        let mut source = self.inputs.source.lock().await;
        for (index, reason) in self.unreported.drain(..) {
            source.note_dead_letter(index, reason);
        }
        source.acknowledge(position).await.map_err(JobError::Source)
    }

    /// Starts the next checkpoint at this position, after this many more inputs.
    pub(super) async fn restart(&mut self, position: Position, inputs: u64) -> Result<(), JobError> {
        self.buffer.clear();
        self.runs.clear();
        self.config.siblings.start_checkpoint();
        self.diverted = Default::default();
        self.rejected_outputs.clear();
        self.inputs.restart(position, inputs).await.map_err(JobError::Source)
    }

    /// Returns the source to the last commit. Outputs are kept from now on, unless they are batches. The reader must
    /// have ended.
    pub(super) async fn rewind(&mut self, open: Totals) -> Result<(), JobError> {
        if let Some(error) = self.error.clone() {
            self.warn_of_replay(&error);
        }
        let inputs = self.budgeted(open.records_in, open.rows_in);
        self.splitting = if self.can_batch_again() { Splitting::BATCHES } else { self.splitting.rejected(inputs) };
        self.inputs.source.lock().await.split_records(self.is_split());
        self.inputs.rewind().await.map_err(JobError::Source)?;
        if self.is_error_urgent() || self.is_batched() {
            // It would end the checkpoint at the first batch. The sink reports it again at the right one.
            self.error = None;
        }
        let keep = Retention::KeepFor(inputs.saturating_mul(2));
        self.buffer = ReplayBuffer::new(if self.is_batched() { Retention::Rewind } else { keep });
        self.diverted = Default::default();
        self.is_batch_diverted = false;
        self.rejected_outputs.clear();
        self.runs.clear();
        self.rewind_allowance();
        Ok(())
    }

    fn rewind_allowance(&self) {
        if let Some(allowance) = &self.config.allowance {
            allowance.rewind(self.inputs.ordinal(0));
        }
    }

    fn warn_of_replay(&mut self, error: &RuntimeError) {
        if !self.traits.step.is_repeatable && !mem::replace(&mut self.has_replayed, true) {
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
    (
        Totals { records_out: records.len() as u64 - letters, rows_out: size.rows - letters, ..Totals::default() },
        size.bytes,
    )
}
