//! A job's transform together with what becomes of the inputs that it rejects. Only the command `skip` sets an
//! `Allowance`. It *lists* the inputs that failed in a rehearsal, so that their letters replace them. It may also allow
//! an unlisted input to fail, which is then transformed alone and skipped if it does.

use std::{ops::Range, sync::Arc, time::SystemTime};

use async_trait::async_trait;

use super::{
    Allowance, DeadLetter, Inputs,
    inputs::SourceLetters,
    items::{FindLetters, ItemType},
};
use crate::{
    commit::RuntimeError,
    connector::erased::Batch,
    error::Cause,
    job::{
        JobError, Tick,
        rejection::{Blamed, FailedAfter, Identity, Rejection, TIMER},
        step::{DynStep, EmittedBatch, Failure, Properties, RefetchBatch},
    },
    redact::{MAX_STORED_BYTES, escaped, redacted},
};

pub(in crate::job) struct Transformation {
    pub(in crate::job) step: DynStep,
    /// `Some` if the job has a dead-letter sink.
    letters: Option<ItemType>,
    items: ItemType,
    pub(in crate::job) source_letters: SourceLetters,
    pub(in crate::job) allowance: Option<Arc<Allowance>>,
}

/// The facts about a [`Transformation`] that the writer needs while another thread runs it.
#[derive(Clone, Copy)]
pub(in crate::job) struct Traits {
    pub(in crate::job) step: Properties,
    pub(in crate::job) has_letter_sink: bool,
    pub(in crate::job) find_letters: FindLetters,
    /// Set for a job with state, which rejects outputs instead of inputs.
    pub(super) output_type: Option<ItemType>,
    /// Set for a job with a dead-letter sink.
    letter_type: Option<ItemType>,
}

impl Traits {
    /// The dead letter that replaces the outputs of a rejected input.
    pub(super) fn letter_for(&self, rejection: &Rejection) -> Result<Batch, JobError> {
        let items = self.letter_type.ok_or_else(|| JobError::Rejected(rejection.clone()))?;
        let input = rejection.input.as_ref().ok_or_else(|| {
            JobError::Transform(Cause::new("the rejected input is missing").or_position(ending_at(&rejection.position)))
        })?;
        Ok((items.from_letter)(input.letter.clone()))
    }
}

/// A call of the timers.
#[derive(Debug, Clone)]
pub(in crate::job) struct Firing {
    pub(in crate::job) last: SystemTime,
    pub(in crate::job) tick: Tick,
    /// For its dead letters.
    pub(in crate::job) position: String,
}

impl Transformation {
    /// `items` is the type of the outputs.
    pub(in crate::job) fn new(
        step: DynStep,
        source_letters: SourceLetters,
        items: ItemType,
        has_letters: bool,
    ) -> Self {
        let letters = has_letters.then_some(items);
        Self { step, letters, items, source_letters, allowance: None }
    }

    pub(in crate::job) fn traits(&self) -> Traits {
        let find_letters = self.letters.map_or::<FindLetters, _>(|_| Vec::new(), |items| items.find_letters);
        let output_type = self.step.properties.is_stateful.then_some(self.items);
        Traits {
            step: self.step.properties,
            has_letter_sink: self.letters.is_some(),
            find_letters,
            output_type,
            letter_type: self.letters,
        }
    }

    /// Calls the timers that are due. Dead letters stand in for the outputs that a later step rejects.
    pub(in crate::job) async fn fire(&mut self, firing: &Firing) -> Result<Batch, JobError> {
        let failed =
            |cause: Cause| if cause.is_temporary() { JobError::Transform(cause) } else { JobError::Timer(cause) };
        let mut rejected = Vec::new();
        let mut outputs = self.step.chain.tick(firing.last, firing.tick, &mut rejected).await.map_err(failed)?;
        self.allowance.iter().for_each(|allowance| allowance.forget_outputs(TIMER));
        for (number, cause) in (1..).zip(rejected) {
            let position = format!("rejection {number} of {}", firing.position);
            let letter = DeadLetter::new(position, "", redacted(&cause, MAX_STORED_BYTES));
            match self.allowance.as_ref().filter(|allowance| allowance.may_skip_outputs(TIMER)) {
                Some(allowance) => allowance.skip_output(TIMER, letter.clone()),
                None if self.letters.is_some() => {}
                None => return Err(JobError::Timer(cause.blaming(Some(Arc::new(Blamed::timer(letter)))))),
            }
            outputs.append(self.replacement(letter));
        }
        Ok(outputs)
    }

    /// Transforms the inputs from `first` on. Dead letters stand in for those that a step rejects.
    pub(in crate::job) async fn apply(
        &mut self,
        mut records: Batch,
        inputs: &mut Inputs,
        mut first: usize,
    ) -> Result<EmittedBatch, JobError> {
        let Some(allowance) = self.allowance.clone() else { return self.transform(records, inputs, first).await };
        let mut emitted = EmittedBatch::default();
        while let Some((index, letter, is_listed)) = next_exception(&allowance, &records, inputs, first) {
            let rest = records.split_off(index + 1);
            let record = records.split_off(index);
            emitted.append(self.transform(std::mem::replace(&mut records, rest), inputs, first).await?);
            first += index;
            if is_listed {
                // If only its output was rejected, the input must still change the state.
                if allowance.reaches_state(inputs.ordinal(first), &letter) {
                    self.transform(record, inputs, first).await?;
                }
                emitted.push(self.replacement(letter));
            } else {
                emitted.append(self.try_one(&allowance, (record, letter), inputs, first).await?);
            }
            first += 1;
        }
        emitted.append(self.transform(records, inputs, first).await?);
        Ok(emitted)
    }

    /// Transforms one input, or skips it if a step fails.
    async fn try_one(
        &mut self,
        allowance: &Allowance,
        (record, letter): (Batch, DeadLetter),
        inputs: &mut Inputs,
        input: usize,
    ) -> Result<EmittedBatch, JobError> {
        let cause = match self.transform(record, inputs, input).await {
            Err(JobError::Transform(cause)) if !cause.is_temporary() || allowance.permissions.skips_temporary => cause,
            result => return result,
        };
        let letter = cause.input().map_or(letter, |blamed| blamed.letter.clone());
        allowance.skip_input(inputs.ordinal(input), letter.clone());
        let mut emitted = EmittedBatch::default();
        emitted.push(self.replacement(letter));
        Ok(emitted)
    }

    /// The outputs that replace an input which the sink has rejected, if `skip` allows that. Later inputs are given up.
    pub(super) fn skip_rejected(&self, rejection: &Rejection) -> Option<Batch> {
        let (allowance, input) = self.allowance.as_ref().zip(rejection.input.as_ref())?;
        if !allowance.may_skip_rejected(input.ordinal) {
            return None;
        }
        allowance.rewind(input.ordinal);
        allowance.skip_input(input.ordinal, input.letter.clone());
        Some(self.replacement(input.letter.clone()))
    }

    /// A job without a dead-letter sink drops a skipped input.
    fn replacement(&self, letter: DeadLetter) -> Batch {
        self.letters.map(|items| (items.from_letter)(letter)).unwrap_or_default()
    }

    async fn transform(&mut self, records: Batch, inputs: &mut Inputs, first: usize) -> Result<EmittedBatch, JobError> {
        let mut emitted = self.run_steps(records, inputs, first).await?;
        let Some(items) = self.letters else { return Ok(emitted) };
        let mut unplaced = Vec::new(); // The letters that have no position yet.
        let mut cut = None; // The first letter whose content is incomplete. It stops the job.
        for (output, letter) in (items.find_letters)(&emitted.records) {
            unplaced.extend(letter.position.is_empty().then_some(output));
            cut = cut.or_else(|| letter.details.shortened.then(|| (output, letter.reason.clone())));
        }
        if let Some((output, reason)) = cut {
            let input = first + emitted.counts.ends().partition_point(|end| *end <= output);
            let cause = Cause::new(format!("{reason}. A dead letter can keep only the start of this record"));
            return Err(self.failed(inputs, input, cause).await);
        }
        let ends = if unplaced.is_empty() { Vec::new() } else { emitted.counts.ends() };
        for output in unplaced {
            let position = inputs.position_of(first + ends.partition_point(|end| *end <= output)).await;
            if let Some(letter) = (items.letter_at)(&mut emitted.records, output) {
                *letter = letter.clone().or_position(&position.map_err(JobError::Source)?);
            }
        }
        Ok(emitted)
    }

    async fn run_steps(&mut self, records: Batch, inputs: &mut Inputs, first: usize) -> Result<EmittedBatch, JobError> {
        let mut emitted = match self.step.chain.apply(records, &mut Refetcher { inputs, first }).await {
            Ok(emitted) if emitted.failures.is_empty() => return Ok(emitted),
            Ok(emitted) => emitted,
            Err(Failure { input, cause }) => return Err(self.failed(inputs, first + input, cause).await),
        };
        let rejected = std::mem::take(&mut emitted.failures);
        let mut letters = EmittedBatch::default();
        for (input, cause) in rejected.iter().map(|(input, cause)| (first + input, cause.clone())) {
            if self.letters.is_none() {
                self.drop_output(inputs, input, cause).await?;
                letters.push(Batch::default());
                continue;
            }
            let error = RuntimeError::InvalidRecord(cause.clone());
            let fetched = match inputs.kept_rejection(input, &error) {
                Some(rejection) => Ok(rejection),
                None => inputs.rejection(input, error).await,
            };
            let rejection = match fetched {
                Ok(fetched) => fetched,
                Err(why) if why.is_temporary() => return Err(JobError::Source(why)),
                Err(why) => {
                    let text = format!(
                        "{cause}; the source cannot repeat the input for a dead letter ({why}), so reject it in `parse`"
                    );
                    return Err(JobError::Transform(
                        Cause::new(text).or_position(inputs.approximate_position(input).await),
                    ));
                }
            };
            letters.push(self.traits().letter_for(&rejection)?);
        }
        let indexes: Vec<_> = rejected.keys().copied().collect();
        // With state, an input's other outputs may belong to earlier inputs, so the letter is added to them.
        let keeps_outputs = self.traits().output_type.is_some();
        let emitted =
            if keeps_outputs { emitted.extend(&indexes, letters) } else { emitted.replace(&indexes, letters) };
        Ok(EmittedBatch { failures: rejected, ..emitted })
    }

    /// Handles a step's rejection without a dead-letter sink. It stops the job, unless `skip` drops that output.
    async fn drop_output(&mut self, inputs: &mut Inputs, input: usize, cause: Cause) -> Result<(), JobError> {
        let error = self.failed(inputs, input, cause).await;
        let JobError::Transform(cause) = &error else { return Err(error) };
        let Some(blamed) = cause.input().filter(|_| self.step.properties.is_stateful && inputs.can_repeat.in_parts())
        else {
            return Err(error);
        };
        let Some(allowance) = self.allowance.as_ref().filter(|allowance| allowance.may_skip_outputs(blamed.ordinal))
        else {
            let blamed = Blamed { is_output: true, ..Blamed::clone(blamed) };
            return Err(JobError::Transform(cause.clone().blaming(Some(Arc::new(blamed)))));
        };
        allowance.skip_output(blamed.ordinal, blamed.letter.clone());
        Ok(())
    }

    /// The error that stops the job at this input. It carries the input, if that can be fetched again, for `skip`.
    async fn failed(&mut self, inputs: &mut Inputs, input: usize, cause: Cause) -> JobError {
        let cause = cause.attach(FailedAfter(inputs.ordinal(input)));
        if cause.position().is_some() && cause.is_temporary() && self.allowance.is_none() {
            return JobError::Transform(cause);
        }
        JobError::Transform(match inputs.rejection(input, RuntimeError::InvalidRecord(cause.clone())).await {
            Ok(Rejection { position, input, .. }) => {
                let placed = input.as_ref().filter(|input| input.identity != Identity::Ordinal);
                let position = placed.map_or_else(|| ending_at(&position), |input| input.letter.position.clone());
                cause.or_position(position).blaming(input)
            }
            Err(_) => cause.or_position(inputs.approximate_position(input).await),
        })
    }
}

/// The first record that `skip` lists or allows to fail: its index, its letter, and whether it is listed.
fn next_exception(
    allowance: &Allowance,
    records: &Batch,
    inputs: &Inputs,
    first: usize,
) -> Option<(usize, DeadLetter, bool)> {
    let has_listed = !allowance.permissions.inputs.is_empty();
    records.iter().enumerate().find_map(|(index, record)| {
        let ordinal = inputs.ordinal(first + index);
        let may_skip_failure = allowance.may_skip_failure(ordinal);
        let letter = if has_listed || may_skip_failure { inputs.letter(first + index, record) } else { return None };
        let listed = allowance.skip_if_listed(ordinal, &letter).map(|letter| (index, letter, true));
        listed.or(may_skip_failure.then_some((index, letter, false)))
    })
}

fn ending_at(position: &str) -> String {
    format!("the record that ends at {position}")
}

/// Supplies the inputs of the batch that starts at input `first`.
struct Refetcher<'a> {
    inputs: &'a mut Inputs,
    first: usize,
}

#[async_trait]
impl RefetchBatch for Refetcher<'_> {
    async fn fetch_range(&mut self, inputs: Range<usize>) -> Option<Batch> {
        match self.inputs.fetch(self.first + inputs.start..self.first + inputs.end).await {
            Ok((records, _)) => Some(records),
            Err(why) => {
                tracing::warn!(
                    why = %escaped(&why),
                    "cannot retry a failed call by itself, because the source cannot repeat its input"
                );
                None
            }
        }
    }
}
