//! Everything that happens to rejected inputs: the replay buffer, the search, the budget and the dead-letter sink.
//!
//! An unreadable input, or one that a step rejects, is replaced before it reaches the sink. A rejection by the sink ends
//! the transaction. The rest of the checkpoint is then only collected, and a [`Search`] stages it again.

mod allowance;
mod budget;
mod buffer;
mod causes;
mod inputs;
mod items;
mod outputs;
mod search;
mod siblings;
mod sink;
mod splitting;
mod topics;
mod transformation;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
};

use self::{
    budget::{Load, Tally, Verdict},
    buffer::{ReplayBuffer, Retention},
    causes::{Causes, DeadLetterLog},
    outputs::{Group, Groups},
    search::Search,
    splitting::Splitting,
    topics::{Finding, Topics},
    transformation::Traits,
};
use super::{
    Ended, JobError, SourceCapabilities,
    batch::{Mark, ReadInfo, Shared},
    driver::config::JobConfig,
    progress::Totals,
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
    inputs::Inputs,
    items::{FindLetters, rejected_inputs},
    siblings::Siblings,
    sink::{JobSinks, Unreadable},
    transformation::{Firing, Transformation},
};

/// A checkpoint of this many inputs is large enough to judge a rejection.
const EVIDENCE_INPUTS: u64 = 100;

/// What a search needs of the driver.
pub(super) trait Checkpoints: Send {
    /// Stages and discards.
    fn sink(&mut self) -> &mut DynJobSink;

    /// Commits what is staged. The transform's state must be that at the commit's position.
    fn commit(&mut self, commit: Commit) -> impl Future<Output = Result<(), JobError>> + Send;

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

pub(super) struct Rejects<'d> {
    pub(super) inputs: Inputs,
    pub(super) source: SourceCapabilities,
    pub(super) transformation: Shared<Transformation>,
    pub(super) traits: Traits,
    config: &'d JobConfig,
    buffer: ReplayBuffer,
    splitting: Splitting,
    /// A step has rejected a record that holds several rows.
    is_batch_diverted: bool,
    /// While set, outputs are only collected, and a search stages them at the checkpoint. It stays set after a checkpoint
    /// with dead letters, because the next one is likely to have some too.
    error: Option<RuntimeError>,
    /// `error` stops the job, so a search only names its input.
    is_fatal: bool,
    /// The checkpoint's inputs that were replaced before they reached the sink, and why.
    diverted: (BTreeSet<usize>, Causes),
    /// The rejected outputs of a stateful transform, by input. Their dead letters have taken their places.
    rejected_outputs: BTreeMap<usize, Vec<RuntimeError>>,
    /// For a channel: the ordinals of the inputs with dead letters that it has yet to learn of, and the reasons.
    pub(super) unreported: Vec<(u64, String)>,
    /// The partitions of the checkpoint's inputs, if the source has any.
    runs: Vec<PartitionRun>,
    /// The position of the newest dead letter, for the budget's error.
    last_rejected: String,
    recent: RecentRejections,
    /// Set until the job accepts an input: the size of the checkpoint from which a search is worth repeating.
    first_load: Option<u64>,
    log: DeadLetterLog,
    has_replayed: bool,
}

impl<'d> Rejects<'d> {
    pub(super) fn new(
        config: &'d JobConfig,
        inputs: Inputs,
        source: SourceCapabilities,
        transformation: Shared<Transformation>,
        mut traits: Traits,
        recent: RecentRejections,
        is_first_load: bool,
    ) -> Self {
        // The job itself cannot divert the record that this rehearsal looks for, so the search must stop at it.
        traits.has_handler &= !config.allowance.as_ref().is_some_and(|allowance| allowance.ignores_boundaries());
        let splitting = match source.splits_records && source.can_rewind && !source.has_boundaries {
            false => Splitting::Unsupported,
            true if config.allowance.is_some() => Splitting::Rows,
            true => Splitting::BATCHES,
        };
        let rewinds = (traits.step.is_repeatable && source.can_rewind) || splitting.is_batched();
        let buffer = ReplayBuffer::new(if rewinds { Retention::Rewind } else { Retention::Keep });
        let (error, diverted, last_rejected, log, has_replayed) = Default::default();
        let first_load = is_first_load.then_some(0);
        config.siblings.start_checkpoint();
        Self {
            inputs,
            source,
            transformation,
            traits,
            config,
            buffer,
            splitting,
            is_batch_diverted: false,
            is_fatal: false,
            error,
            diverted,
            rejected_outputs: BTreeMap::new(),
            unreported: Vec::new(),
            runs: Vec::new(),
            last_rejected,
            recent,
            first_load,
            log,
            has_replayed,
        }
    }

    pub(super) fn recent(&self) -> RecentRejections {
        self.recent
    }

    pub(super) fn is_rejecting(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn output_bytes(&self) -> u64 {
        self.buffer.output_bytes as u64
    }

    /// Whether the reader must copy records, if the source can.
    pub(super) fn needs_copies(&self) -> bool {
        self.is_buffering() || self.traits.step.is_fallible || self.config.allowance.is_some()
    }

    /// Whether records may be encoded as they are read. They are then gone, so a rejection must lead to a rewind.
    pub(super) fn takes_blocks(&self) -> bool {
        self.buffer.retention == Retention::Rewind
            && self.splitting == Splitting::Unsupported
            && self.config.allowance.is_none()
    }

    /// Whether `skip` runs on a source that cannot repeat its input. A search then depends on the kept outputs.
    pub(super) fn skips_without_replay(&self) -> bool {
        self.source.is_read_once && self.config.allowance.is_some()
    }

    pub(super) fn has_all_outputs(&self) -> bool {
        self.buffer.outputs.is_complete()
    }

    /// Makes a search stage the checkpoint again, after an outage has ended its transaction.
    pub(super) fn restage(&mut self) {
        self.error.get_or_insert(RuntimeError::Interrupted);
    }

    pub(super) fn is_batched(&self) -> bool {
        self.splitting.is_batched()
    }

    pub(super) fn is_split(&self) -> bool {
        self.splitting == Splitting::Rows
    }

    /// Whether the checkpoint must be read again in smaller parts.
    pub(super) fn has_rejected_batch(&self) -> bool {
        self.is_batched() && (self.is_batch_diverted || self.error.is_some())
    }

    /// Whether single rows have passed for long enough to return to batches. This becomes true only at a commit.
    fn can_batch_again(&self) -> bool {
        self.is_split() && self.config.allowance.is_none() && !matches!(self.buffer.retention, Retention::KeepFor(_))
    }

    /// Whether the sink has rejected a checkpoint whose outputs were not kept, or records must change their size.
    pub(super) fn must_rewind(&self) -> bool {
        (self.buffer.retention == Retention::Rewind && self.error.is_some())
            || self.has_rejected_batch()
            || self.can_batch_again()
    }

    /// What the budget counts as inputs.
    fn budgeted(&self, records: u64, rows: u64) -> u64 {
        if self.is_batched() { rows } else { records }
    }

    fn is_buffering(&self) -> bool {
        !self.source.has_boundaries && self.buffer.retention != Retention::Rewind
    }

    /// Whether a rejection by the sink becomes a dead letter.
    fn can_divert(&self) -> bool {
        self.traits.has_handler && !self.source.has_boundaries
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
            Retention::Keep => self.can_divert() || self.source.is_read_once,
            Retention::Rewind => false,
            Retention::KeepFor(_) => true,
        }
    }

    fn is_error_urgent(&self) -> bool {
        self.error.as_ref().is_some_and(|error| {
            !self.can_divert() || matches!(error.staging_scope(), None | Some(ErrorScope::Sink | ErrorScope::Capacity))
        })
    }

    /// Whether the checkpoint cannot grow any further.
    pub(super) fn must_commit(&self, rows: u64) -> bool {
        self.is_error_urgent()
            || self.splitting.is_checkpoint_due(rows)
            || (self.is_buffer_exceeded() && self.needs_outputs())
    }

    /// Whether the checkpoint has reached a limit of its size.
    pub(super) fn is_large(&self, rows: u64) -> bool {
        // A checkpoint that keeps its outputs would need more memory to grow.
        let clean = if self.buffer.retention == Retention::Rewind { self.buffer.clean_checkpoints } else { 0 };
        self.config.is_reached(rows, if self.can_divert() { self.replay_bytes() } else { 0 }, clean)
            || self.buffer.retention.is_ample(self.replay_bytes(), self.config)
            || self.splitting.is_checkpoint_due(rows)
            || (self.is_buffer_exceeded() && self.needs_outputs())
    }

    /// Whether more inputs could change the verdict on a rejection: they may show that the sink works, or bring the record
    /// that the rejected one refers to.
    pub(super) fn needs_evidence(&self, inputs: u64) -> bool {
        let is_in_doubt = |error: &RuntimeError| match error.staging_scope() {
            None | Some(ErrorScope::Capacity) => false,
            Some(ErrorScope::Record) => self.first_load.is_some(),
            _ => true,
        };
        self.can_divert()
            && !self.source.is_bounded
            && inputs < EVIDENCE_INPUTS
            && self.error.as_ref().is_some_and(is_in_doubt)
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
        if read.count > 0 && !read.end.is_boundary {
            if self.can_divert() {
                return Err(JobError::HandlerWithBoundaries);
            }
            self.source.has_boundaries = true;
        }
        if self.is_buffering() && read.count > 0 {
            self.inputs.push(read, !self.is_buffer_exceeded());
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
            input.letter.iter().for_each(|letter| self.last_rejected.clone_from(&letter.position));
            inputs.insert(first as usize + input.index);
            causes.note(&input.reason);
            if self.source.is_read_once {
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
            if self.traits.step.may_hide_state() && self.source.can_rewind && self.inputs.copied_bytes() == 0 {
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

    async fn note(&mut self, sink: &mut DynJobSink, staged: Result<(), RuntimeError>) -> Result<(), JobError> {
        let Err(error) = staged else { return Ok(()) };
        // Even an error of the sink gets one more attempt if that is safe for the transform: a new writer sees a changed
        // schema, and `try_write` can distinguish a broken trigger from one that validates rows.
        let can_repeat = self.buffer.outputs.is_complete()
            || (self.buffer.retention == Retention::Rewind
                && (self.traits.step.is_repeatable || self.config.allowance.is_some()));
        self.is_fatal = error.staging_scope() == Some(ErrorScope::Sink) && !can_repeat;
        let can_blame = self.inputs.has_letters() && self.is_buffering();
        if self.source.has_boundaries || error.staging_scope().is_none() || (self.is_fatal && !can_blame) {
            return Err(error.into());
        }
        self.error = Some(error);
        Ok(sink.discard().await?)
    }

    fn load(&self, timing: Timing) -> Load {
        let can_wait = (self.source.is_bounded || !timing.is_idle) && !timing.is_full && !self.is_buffer_exceeded();
        match self.first_load {
            Some(_) if timing.ended == Some(Ended::EndOfInput) => Load::FirstAndComplete,
            Some(_) if can_wait => Load::First,
            _ => Load::Established,
        }
    }

    /// Applies the budget to the inputs that never reached the sink. `None` postpones the checkpoint.
    pub(super) fn check_budget(&self, open: Totals, timing: Timing) -> Result<Option<RecentRejections>, JobError> {
        let load = self.load(timing);
        if load == Load::First && timing.ended.is_none() && self.first_load > Some(open.records_in) {
            return Ok(None);
        }
        let tally = Tally {
            inputs: self.budgeted(open.records_in, open.rows_in),
            rejected: open.rejected,
            has_accepted_output: open.records_out > 0,
            ..Tally::default()
        };
        let topics = self.topics(0..open.records_in as usize, &BTreeMap::new());
        self.enforce(self.recent, (tally, topics), load, || self.diverted.1.clone())
    }

    fn topics(&self, inputs: Range<usize>, by_sink: &BTreeMap<usize, RuntimeError>) -> Topics {
        if self.runs.is_empty() {
            return Topics::default();
        }
        let diverted = self.diverted.0.iter().filter(|input| !by_sink.contains_key(input));
        Topics::of(&self.runs, inputs, by_sink.keys().chain(diverted).copied())
    }

    fn enforce(
        &self,
        recent: RecentRejections,
        (tally, topics): (Tally, Topics),
        load: Load,
        causes: impl FnOnce() -> Causes,
    ) -> Result<Option<RecentRejections>, JobError> {
        let budget = self.config.budget;
        let finding = self.config.siblings.topics().judge(&topics, budget);
        // `skip` sees one partition at a time, so all that it finds would look like a burst.
        let is_burst = finding == Finding::Burst && self.config.allowance.is_none();
        let verdict = match finding {
            Finding::Exceeded { rejected, records } => Verdict::Stop { rejected, records },
            _ => budget.judge(recent, self.config.siblings.add_to(Tally { is_burst, ..tally }), load),
        };
        if let Some(allowance) = self.config.allowance.as_ref().filter(|allowance| !allowance.permissions.is_empty()) {
            let is_exceeded = matches!(verdict, Verdict::Stop { .. });
            if allowance.permissions.exceeds_budget
                && (is_exceeded || !budget.is_over_share(tally.rejected, tally.inputs))
            {
                allowance.note_budget(is_exceeded);
            }
            return Ok(Some(RecentRejections::default()));
        }
        match verdict {
            Verdict::Commit(recent) => Ok(Some(recent)),
            Verdict::Postpone => Ok(None),
            Verdict::Stop { rejected, records } => {
                let (cause, position) = (causes().most_common(), self.last_rejected.clone());
                Err(JobError::TooManyRejected { rejected, records, cause, position })
            }
        }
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
        let (groups, load) = (self.buffer.take_groups(), self.load(timing));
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
        let Some(letter) = letter.filter(|_| self.config.rehearsal().is_none()) else { return };
        let mut causes = Causes::default();
        causes.note(&letter.reason);
        self.log.committed(self.config, count, &letter.position, &causes);
    }

    /// Records the commit of a checkpoint that the sink accepted whole.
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
        if self.config.rehearsal().is_none() {
            self.log.committed(self.config, totals.rejected, &self.last_rejected, causes);
        }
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

    /// Returns the source to the last commit. Outputs are kept from now on, unless they are batches. The reader must have
    /// ended.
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
        (self.diverted, self.is_batch_diverted, self.rejected_outputs) = Default::default();
        self.runs.clear();
        self.rewind_allowance();
        Ok(())
    }

    fn rewind_allowance(&self) {
        self.config.allowance.iter().for_each(|allowance| allowance.rewind(self.inputs.ordinal(0)));
    }

    fn warn_of_replay(&mut self, error: &RuntimeError) {
        if !self.traits.step.is_repeatable && !mem::replace(&mut self.has_replayed, true) {
            tracing::warn!(%error, "running the transform again on uncommitted records; its output must not depend on earlier calls");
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
