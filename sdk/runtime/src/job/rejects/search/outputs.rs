//! Rejects single outputs of a stateful transform.
//!
//! One input may close a window and emit the totals of many others, so only the rejected total may become a dead
//! letter. Once the search has found the input, it finds the outputs, and puts their letters in their places. A second
//! call may emit them in another order, as from a `HashMap`, so they are found again whenever the transform runs again.
//! A *group* describes one input's outputs, which are in `slots` unless the sink has consumed them (`is_present`).
//! `output_type` is set for a stateful job, and `firing` if the only input is a timer's call.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use super::{Interrupt, Search, stop::is_of_sink, stride::Stride};
use crate::{
    commit::{RuntimeError, StageOutcome, WriterCall},
    connector::erased::{Batch, Portion, Slots},
    error::{ErrorScope, SinkError},
    job::{
        DeadLetter, JobError, Rejection,
        rejection::{TIMER, reason},
        rejects::{Checkpoints, measure},
    },
};

const CONSUMED: &str = "only that output may become a dead letter, but the sink consumes its records, so the job \
    cannot find it. Implement write_borrowed for the sink, or filter such outputs in the transform";
const NOT_SHOWN: &str = "the sink cannot show that output, so its dead letter would be empty. Call record_content on a \
    SqlSink, declare Capabilities::record_content for your own sink, or filter such outputs in the timer";

impl<C: Checkpoints> Search<'_, C> {
    pub(super) fn ordinal(&self, input: usize) -> u64 {
        if self.firing.is_some() { TIMER } else { self.rejects.inputs.ordinal(input) }
    }

    /// Whether `skip` drops only rejected outputs, so that their input still reaches the state.
    pub(super) fn skips_outputs(&self) -> bool {
        let ignores_boundaries =
            self.rejects.config.allowance.as_ref().is_some_and(|allowance| allowance.ignores_boundaries());
        self.rejects.traits.output_type.is_some() && !ignores_boundaries
    }

    /// Whether `skip` can drop this input's outputs one by one.
    pub(super) fn has_own_outputs(&self, input: usize) -> bool {
        self.skips_outputs()
            && self.groups.get(input).is_some_and(|group| group.is_present || group.count > 1 || self.firing.is_some())
    }

    pub(super) fn is_skipped_by_output(&self, input: usize) -> bool {
        let allowance = self.rejects.config.allowance.as_ref();
        self.has_own_outputs(input)
            && allowance.is_some_and(|allowance| allowance.may_skip_outputs(self.ordinal(input)))
    }

    /// Whether this input's rejected outputs are replaced one by one. An only output takes the path of an input.
    pub(super) fn rejects_single_outputs(&self, input: usize) -> bool {
        let traits = &self.rejects.traits;
        let has_several = self.groups.get(input).is_some_and(|group| group.count > 1) || self.firing.is_some();
        let is_diverted = traits.output_type.is_some() && traits.has_letter_sink && has_several;
        !self.rejected.contains_key(&input) && (is_diverted || self.is_skipped_by_output(input))
    }

    /// The errors of the piece's rejected outputs, by their inputs before `end`.
    pub(super) fn rejected_outputs(&self, end: usize) -> impl Iterator<Item = (&usize, &Vec<RuntimeError>)> {
        let start = self.piece.inputs.start;
        self.rejects.current.rejected_outputs.range(start..end.max(start))
    }

    pub(super) fn has_only_letters(&self, input: usize) -> bool {
        let rejected = self.rejects.current.rejected_outputs.get(&input).zip(self.groups.get(input));
        rejected.is_some_and(|(errors, group)| errors.len() == group.count)
    }

    pub(super) fn forget_outputs(&mut self, inputs: Range<usize>) {
        self.rejects.current.rejected_outputs.retain(|input, _| !inputs.contains(input));
        if let Some(allowance) = &self.rejects.config.allowance {
            inputs.for_each(|input| allowance.forget_outputs(self.ordinal(input)));
        }
    }

    /// Makes the letter of an input with one output hold that output.
    pub(super) fn show_only_output(&mut self, input: usize, rejection: &mut Rejection) {
        let (Some(items), Some(group)) = (self.rejects.traits.output_type, self.groups.get(input)) else { return };
        let outputs = self.slots.take([group.slot]);
        let content = outputs.get(0).and_then(|item| self.services.content_of((items.view)(item).ok()?));
        self.slots.put([Portion { count: outputs.len(), ..group.portion() }], vec![outputs]);
        if let Some((blamed, content)) = rejection.input.as_mut().zip(content) {
            let letter = &mut Arc::make_mut(blamed).letter;
            *letter = of_output(letter, 0, Some(content));
        }
    }

    /// Stages the first `limit` outputs of an input. Dead letters replace those that the sink declines.
    pub(super) async fn stage_outputs(&mut self, input: usize, limit: usize) -> Result<(), Interrupt> {
        self.produce_outputs(&[input]).await?;
        self.sent_end = self.sent_end.max(input + 1);
        let (mut outputs, count) = self.take_outputs(input);
        let mut staged = self.stage_or_replace(input, &mut outputs, (0..count.min(limit)).collect(), true).await;
        if let Ok(postponed) = staged {
            staged = self.stage_or_replace(input, &mut outputs, postponed, false).await;
        }
        self.store_outputs(input, outputs);
        staged.map(drop)
    }

    /// Returns the outputs that were postponed for a missing reference.
    async fn stage_or_replace(
        &mut self,
        input: usize,
        outputs: &mut Slots,
        mut queue: VecDeque<usize>,
        may_postpone: bool,
    ) -> Result<VecDeque<usize>, Interrupt> {
        let may_postpone = may_postpone && !self.checkpoints.sink().sink().capabilities().is_ordered;
        let mut stride = Stride::new(); // The number of outputs per call, which adapts to rejections.
        let mut postponed = VecDeque::new();
        while let Some(&first) = queue.front() {
            self.report_progress();
            let sink = self.checkpoints.sink();
            let chunk = Vec::from_iter(queue.iter().copied().take(stride.limit().min(sink.batch_records())));
            let mut records = outputs.take(chunk.iter().copied());
            let (written, _) = measure(sink.sink(), self.rejects.traits.find_letters, &records);
            let staged = sink.try_stage(&mut records, &mut 0, None).await;
            let is_kept = records.len() == chunk.len();
            outputs.put(chunk.iter().copied().map(single), vec![records]);
            let error = match staged {
                Ok(StageOutcome::Staged) => {
                    self.written = self.written + written;
                    stride.accepted(chunk.len());
                    queue.drain(..chunk.len());
                    continue;
                }
                Ok(StageOutcome::Declined(error)) if is_kept && error.blames_a_record() => error,
                Ok(StageOutcome::Declined(error)) | Err(error) => return Err(self.interrupt(error, Some(input))),
            };
            stride.rejected(chunk.len(), error.record_index().filter(|index| *index < chunk.len()));
            match chunk.len() {
                1 if may_postpone && error.staging_scope() == Some(ErrorScope::Reference) => {
                    postponed.extend(queue.pop_front());
                }
                1 => self.replace(input, outputs, first, error).await?,
                _ => {}
            }
        }
        Ok(postponed)
    }

    /// Replaces the first output of this input that ends the transaction. The inputs before it are known to pass.
    pub(super) async fn bisect_outputs(&mut self, input: usize, mut error: RuntimeError) -> Result<(), Interrupt> {
        let mut passing = 0;
        let mut failing = self.groups.get(input).map_or(0, |group| group.count);
        while passing + 1 < failing && self.is_kept(input) {
            let middle = passing.midpoint(failing);
            self.partial = Some((input, middle));
            let passed = self.pass(self.piece.inputs.start..input).await;
            self.partial = None;
            match passed {
                Ok(()) => passing = middle,
                Err(Interrupt::Failed(failure)) => (failing, error) = (middle, failure.error),
                Err(Interrupt::Fatal(JobError::Runtime(found))) if is_of_sink(&found.clone().into()) => {
                    failing = middle;
                    error = found;
                }
                Err(interrupt) => return Err(interrupt),
            }
        }
        // Another call of a timer returns its only output, which needs no search.
        if self.firing.is_some() && self.groups.get(input).is_some_and(|group| group.count == 1) {
            self.rewind_state().await?;
            self.produce_outputs(&[input]).await?;
        }
        if !self.is_kept(input) {
            return Err(unusable(&error, CONSUMED).into());
        }
        let (mut outputs, _) = self.take_outputs(input);
        let replaced = self.replace(input, &mut outputs, passing, error).await;
        self.store_outputs(input, outputs);
        Ok(replaced?)
    }

    fn is_kept(&self, input: usize) -> bool {
        self.groups.get(input).is_some_and(|group| group.is_present)
    }

    /// Takes an input's outputs, each in a slot of its own.
    fn take_outputs(&mut self, input: usize) -> (Slots, usize) {
        let records = self.slots.take([input]);
        let mut outputs = Slots::default();
        let count = records.len();
        outputs.put((0..count).map(single), vec![records]);
        (outputs, count)
    }

    fn store_outputs(&mut self, input: usize, mut outputs: Slots) {
        let Some(group) = self.groups.get_mut(input) else { return };
        let records = outputs.take(0..group.count);
        group.is_present = records.len() == group.count;
        self.slots.put([group.portion()], vec![if group.is_present { records } else { Batch::default() }]);
    }

    /// Puts a dead letter in the place of an output.
    async fn replace(
        &mut self,
        input: usize,
        outputs: &mut Slots,
        index: usize,
        error: RuntimeError,
    ) -> Result<(), JobError> {
        let rejection = self.rejection(input, error.clone()).await?;
        let (Some(items), Some(blamed)) = (self.rejects.traits.output_type, &rejection.input) else {
            return Err(JobError::Rejected(rejection));
        };
        let output = outputs.take([index]);
        let is_dropped = !self.rejects.traits.has_letter_sink;
        let is_skipped = self.is_skipped_by_output(input);
        let mut letter = match output.get(0).map(items.view) {
            Some(Ok(value)) => match self.services.content_of(value) {
                None if self.firing.is_some() && !is_skipped => return Err(unusable(&error, NOT_SHOWN)),
                content => of_output(&blamed.letter, index, content),
            },
            // The input is unreadable.
            Some(Err(letter)) if is_dropped && !letter.details.is_dropped => {
                letter.clone().or_position(&blamed.letter.position)
            }
            _ => return Err(JobError::Rejected(rejection)),
        };
        if let Some(allowance) = self.rejects.config.allowance.as_ref().filter(|_| is_skipped) {
            allowance.skip_output(self.ordinal(input), letter.clone());
        }
        letter.details.is_dropped = is_dropped;
        self.rejects.last_letter_position.clone_from(&letter.position);
        self.rejects.current.rejected_outputs.entry(input).or_default().push(error);
        outputs.put([single(index)], vec![(items.from_letter)(letter)]);
        Ok(())
    }
}

/// The letter of an output, given that of its input.
fn of_output(input: &DeadLetter, index: usize, content: Option<Vec<u8>>) -> DeadLetter {
    let position = format!("output {} of {}", index + 1, input.position);
    let Some(content) = content else {
        let reason = format!("{} (the sink cannot show that output, so the content is the input)", input.reason);
        return DeadLetter { position, reason, ..input.clone() };
    };
    let mut letter = DeadLetter { line: input.line, ..DeadLetter::new(position, content, &input.reason) };
    letter.details.is_forbidden = input.details.is_forbidden;
    letter
}

const fn single(slot: usize) -> Portion {
    Portion { slot: Some(slot), count: 1 }
}

/// An error that no search follows.
fn unusable(error: &RuntimeError, why: &str) -> JobError {
    let text = format!("an output of the stateful transform was rejected: {}; {why}", reason(error));
    RuntimeError::Sink { call: WriterCall::Write.name(), error: SinkError::unusable(text) }.into()
}
