//! Names the input at which a search must stop the job. Under the command `skip`, the *allowance* says which inputs may
//! be skipped. A *group* is the outputs of one input, and `is_present` while the job still has them.

use std::{ops::Range, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{Interrupt, Search};
use crate::{
    commit::RuntimeError,
    error::{ErrorScope, SinkError},
    job::{
        Blamed, JobError,
        rejection::blocked_at,
        rejects::{Checkpoints, outputs::Group},
    },
};

/// The command `skip` gives up on a blocked record only after it has failed for this long.
const BLOCKED_FOR: Duration = Duration::from_secs(2);
const BLOCKED_RETRY: Duration = Duration::from_millis(400);

/// What a pass shows about the sink's own errors.
enum Trial {
    Failed(JobError),
    /// No such error has occurred, although the sink may have rejected a record.
    Passed,
    /// An unrelated fatal error has ended the pass.
    Inconclusive,
}

impl<C: Checkpoints> Search<'_, C> {
    /// Without a dead-letter sink, ends the piece before a rejected input. Under `skip`, it may end after that input.
    pub(super) async fn stop_at(&mut self, input: usize, error: RuntimeError) -> Result<(), JobError> {
        let rejection = self.rejection(input, error).await?;
        let replacement = self.rejects.transformation.lock().await.skip_rejected(&rejection);
        let end = input + usize::from(replacement.is_some());
        if let Some((outputs, group)) = replacement.zip(self.groups.get_mut(input)) {
            *group = Group::new(input, outputs.len());
            self.slots.put([group.portion()], vec![outputs]);
        }
        let stop = JobError::Rejected(rejection);
        // If the piece cannot end there, it is not committed, so `skip` has skipped none of this checkpoint.
        if self.shorten(end).await.is_err() {
            self.rejects.rewind_allowance();
            return Err(stop);
        }
        self.piece.error_after_commit = Some(stop);
        Ok(())
    }

    /// Names an input at once if the error is fatal, or if `skip` has a single input whose output is gone for good.
    pub(super) async fn name_input_without_retry(&mut self) -> Result<(), JobError> {
        let error = self.last_error.clone();
        if self.rejects.is_error_fatal {
            self.sent_end = self.groups.len();
            return self.name_failing_input(error.into()).await;
        }
        let is_only_suspect =
            self.rejects.skips_without_replay() && matches!(&self.groups[..], [only] if !only.is_present);
        let rejected = if is_only_suspect { self.reject_bisected(0, error).await } else { Ok(()) };
        self.stop_if_interrupted(rejected).await
    }

    /// Adds the input to an error that the sink reports as its own, if other inputs do not cause it. A row without a
    /// partition and a blocked record are examples. Succeeds if `skip` may skip that input.
    pub(super) async fn name_failing_input(&mut self, error: JobError) -> Result<(), JobError> {
        let needs_only_retry = error.blockage().is_some() && !self.rejects.locates_blockage;
        if !is_of_sink(&error) || needs_only_retry {
            return Err(error);
        }
        let (input, found) = match self.first_failing().await {
            // The job meets the error again once it has separated the inputs.
            Some((_, shared)) if shared.is_shared_transaction() => return Err(shared),
            Some((input, JobError::Runtime(found))) => (input, found),
            _ => return Err(error),
        };
        if found.blockage().is_some() && self.rejects.config.allowance.is_some() && !self.stays_blocked(input).await {
            return Err(error);
        }
        if self.is_skipped_by_output(input) {
            let replaced = self.bisect_outputs(input, found).await; // `skip` drops only the rejected outputs.
            return self.stop_if_interrupted(replaced).await;
        }
        let ordinal = self.ordinal(input);
        if self.rejects.config.allowance.as_ref().is_some_and(|allowance| allowance.may_skip_rejected(ordinal)) {
            return self.stop_at(input, found).await;
        }
        let is_letter_rejected = self.is_letter(input);
        let Ok(rejection) = self.rejection(input, found).await else { return Err(error) };
        if let Some((cause, blamed)) = rejection.error.blockage().zip(rejection.input.clone()) {
            return Err(blocked_at(blamed.letter.position.clone(), Some(blamed), cause));
        }
        let (RuntimeError::Sink { call, error: SinkError::Rejected(cause) }, Some(blamed)) =
            (rejection.error, rejection.input)
        else {
            return Err(error);
        };
        let cause = cause.or_position(blamed.letter.position.clone());
        let blamed = Blamed {
            is_letter_rejected,
            is_output: blamed.is_output && !is_letter_rejected,
            ..Arc::unwrap_or_clone(blamed)
        };
        Err(RuntimeError::Sink { call, error: SinkError::Rejected(cause.blaming(Some(Arc::new(blamed)))) }.into())
    }

    async fn stays_blocked(&mut self, input: usize) -> bool {
        let began = Instant::now();
        while began.elapsed() < BLOCKED_FOR {
            sleep(BLOCKED_RETRY).await;
            if !matches!(self.trial(self.piece.inputs.start..input + 1).await, Trial::Failed(_)) {
                return false;
            }
        }
        true
    }

    pub(super) fn is_letter(&self, input: usize) -> bool {
        self.rejected.contains_key(&input) || self.rejects.current.diverted.contains(&input)
    }

    /// `None` if the failure does not recur, or the sink fails whatever it gets.
    async fn first_failing(&mut self) -> Option<(usize, JobError)> {
        let Range { start, end } = self.piece.inputs;
        let mut failing_end = self.sent_end.min(end);
        let mut with_outputs =
            self.groups.iter().enumerate().take(end).skip(start).filter(|(_, group)| group.count > 0);
        let (first, _) = with_outputs.next()?;
        let second = with_outputs.next().map(|(input, _)| input);
        match self.trial(start..first + 1).await {
            // The next record often waits for the same thing, so its failure would not show that the sink is broken.
            Trial::Failed(error) if error.blockage().is_some() => return Some((first, error)),
            Trial::Failed(error) => {
                let without_first = second.map_or(start..start, |second| second..second + 1);
                let Trial::Passed = self.trial(without_first).await else { return None };
                // The last pass shows whether the input or its letter has failed.
                return match self.trial(start..first + 1).await {
                    Trial::Failed(repeated) => Some((first, repeated)),
                    Trial::Passed => Some((first, error)),
                    Trial::Inconclusive => None,
                };
            }
            Trial::Passed => {}
            Trial::Inconclusive => return None,
        }
        let mut passing_end = first + 1;
        while passing_end + 1 < failing_end {
            let middle = passing_end.midpoint(failing_end);
            match self.trial(start..middle).await {
                Trial::Failed(_) => failing_end = middle,
                Trial::Passed => passing_end = middle,
                Trial::Inconclusive => return None,
            }
        }
        let Trial::Failed(error) = self.trial(start..(passing_end + 1).min(end)).await else { return None };
        Some((passing_end, error))
    }

    async fn trial(&mut self, inputs: Range<usize>) -> Trial {
        match self.pass(inputs).await {
            Err(Interrupt::Fatal(error)) if is_of_sink(&error) || error.is_shared_transaction() => Trial::Failed(error),
            Err(Interrupt::Fatal(_)) => Trial::Inconclusive,
            _ => Trial::Passed,
        }
    }
}

pub(super) fn is_of_sink(error: &JobError) -> bool {
    error.blockage().is_some()
        || matches!(error, JobError::Runtime(error) if error.staging_scope() == Some(ErrorScope::Sink))
}
