//! Produces outputs that are not in memory: dead letters, and outputs that the sink has consumed. A *group* describes
//! the outputs of one input, and `slots` holds their records. The transform's state is that before the input
//! `transformed_end`. `firing` is set if the search is for a call of the timers, which then counts as the only input.

use std::{ops::Range, sync::Arc};

use super::Search;
use crate::{
    commit::{RuntimeError, WriterCall},
    connector::erased::Portion,
    error::{Cause, SinkError},
    job::{
        Blamed, DeadLetter, JobError, Rejection,
        rejection::{mark_skippable, reason},
        rejects::{Checkpoints, Firing, outputs::Group},
        step::EmittedBatch,
    },
    redact::{MAX_STORED_BYTES, redacted},
};

impl<C: Checkpoints> Search<'_, C> {
    pub(super) async fn produce_outputs(&mut self, chunk: &[usize]) -> Result<(), JobError> {
        let end = chunk.iter().max().map_or(0, |last| last + 1);
        for &input in chunk {
            while self.transformed_end <= input {
                self.transformed_end += self.replay(self.transformed_end..self.piece.inputs.end).await?;
            }
            if self.group(input).is_some_and(|group| group.is_present) {
                continue;
            }
            match self.rejected.get(&input).cloned() {
                Some(error) => self.make_letter(input, error).await?,
                None if self.rejects.traits.step.is_stateful => {
                    let why = "try_write consumed a batch that it rejected; it must leave the records unchanged";
                    return Err(WriterCall::Write.error(SinkError::unusable(why)).into());
                }
                None => _ = self.replay(input..end).await?,
            }
        }
        Ok(())
    }

    async fn make_letter(&mut self, input: usize, error: RuntimeError) -> Result<(), JobError> {
        self.last_error = error.clone();
        let mut rejection = match self.rejects.inputs.kept_rejection(input, &error) {
            Some(rejection) if self.firing.is_none() => rejection,
            _ => self.rejection(input, error).await?,
        };
        self.show_only_output(input, &mut rejection);
        let emitted = self.rejects.traits.letter_for(&rejection)?;
        let count = emitted.len();
        let slot = self.letters.get(&input).map_or(self.groups.len() + self.letters.len(), |group| group.slot);
        let group = Group::new(slot, count);
        self.slots.put([group.portion()], vec![emitted]);
        match self.letters.insert(input, group) {
            Some(first) => self.check_repeated(first.count, count),
            None => Ok(()),
        }
    }

    /// Restores the last commit's state if the piece ends before the current state, or has lost outputs. The pass then
    /// transforms the whole piece again, so that the committed outputs and state come from the same calls.
    pub(super) async fn rewind_state(&mut self) -> Result<(), JobError> {
        let Range { start, end } = self.piece.inputs;
        let is_stale = self.rejects.traits.step.is_stateful
            && (self.transformed_end > end
                || self.groups.iter().take(self.transformed_end).skip(start).any(|group| !group.is_present));
        if is_stale {
            self.checkpoints.restore_state().await?;
            self.transformed_end = start;
        }
        Ok(())
    }

    /// Runs the transform again, up to the end of one source batch. Returns the number of inputs.
    async fn replay(&mut self, inputs: Range<usize>) -> Result<usize, JobError> {
        self.rejects.warn_of_replay(&self.last_error);
        let emitted = self.transform(inputs.clone()).await?;
        let mut portions = Vec::new();
        for (input, count) in inputs.zip(emitted.counts.iter()) {
            let Some(group) = self.groups.get_mut(input) else { break };
            let first = group.count;
            let is_replaced = !group.is_present || self.rejects.traits.step.is_stateful;
            if is_replaced {
                *group = Group::new(input, count);
            }
            portions.push(Portion { slot: is_replaced.then_some(input), count });
            self.check_repeated(first, count)?;
        }
        self.slots.put(portions, vec![emitted.records]);
        Ok(emitted.counts.inputs())
    }

    async fn transform(&mut self, inputs: Range<usize>) -> Result<EmittedBatch, JobError> {
        if let Some(firing) = self.firing.clone() {
            self.forget_outputs(inputs);
            let mut emitted = EmittedBatch::default();
            emitted.push(self.rejects.transformation.lock().await.fire(&firing).await?);
            return Ok(emitted);
        }
        let fetched = self.rejects.inputs.fetch(inputs.clone()).await;
        let (records, _) = fetched.map_err(|cause| self.cannot_reread(&cause))?;
        self.forget_outputs(inputs.start..inputs.start + records.len());
        self.rejects.transformation.lock().await.apply(records, &mut self.rejects.inputs, inputs.start).await
    }

    fn check_repeated(&self, first: usize, second: usize) -> Result<(), JobError> {
        if first == second {
            return Ok(());
        }
        Err(JobError::ReplayDiverged { first, second, cause: self.last_error.to_string() })
    }

    pub(super) async fn rejection(&mut self, input: usize, error: RuntimeError) -> Result<Rejection, JobError> {
        self.last_error = error.clone();
        if let Some(Firing { position, .. }) = &self.firing {
            let letter = DeadLetter::new(position, "", redacted(reason(&error), MAX_STORED_BYTES));
            let input = Some(Arc::new(Blamed::timer(letter)));
            return Ok(Rejection { position: position.clone(), error, input });
        }
        let fetched = self.rejects.inputs.rejection(input, error).await;
        let mut rejection = fetched.map_err(|cause| self.cannot_reread(&cause))?;
        if let Some(blamed) = rejection.input.as_mut().map(Arc::make_mut) {
            blamed.is_output = self.has_own_outputs(input); // `skip` can then drop single outputs of the input.
            blamed.is_consumed_output = self.skips_outputs() && !blamed.is_output && !self.is_letter(input);
        }
        Ok(rejection)
    }

    /// The sink's error, extended by why the job cannot recover from it.
    pub(super) fn cannot_reread(&self, why: &Cause) -> JobError {
        if why.is_temporary() {
            return JobError::Source(why.clone());
        }
        let RuntimeError::Sink { call, error: error @ SinkError::Rejected(cause) } = &self.last_error else {
            return JobError::Source(why.clone());
        };
        let text = format!(
            "{cause}; the job cannot recover because the source cannot repeat the checkpoint's records ({why}). Fix \
             the cause, or filter such records in the transform, and restart the job"
        );
        let reworded = SinkError::rejected(text).with_scope(error.scope());
        let error = match error.attached::<WriterCall>() {
            Some(call) => call.error(reworded),
            None => RuntimeError::Sink { call, error: reworded },
        };
        let skip_needs_no_reread = self.rejects.inputs.can_repeat.in_skip_without_reading();
        if skip_needs_no_reread { mark_skippable(error).into() } else { error.into() }
    }
}
