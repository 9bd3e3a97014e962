//! Commits the output, the position and the state together, or returns all three to the last commit.

use std::mem;

use tokio::time::Instant;

use super::{Retention, Running};
use crate::{
    connector::TwoPhaseSink,
    error::ErrorScope,
    job::{JobError, Source, encode_position, feed::Mark, position::Checkpoint, progress::Totals, recovery::Recovery},
    runtime::{RuntimeError, metrics},
};

impl<Src: Source, S: TwoPhaseSink> Running<'_, Src, S> {
    pub(super) fn is_checkpoint_due(&self) -> bool {
        let recovery_bytes = if self.handler.is_some() { self.recovery_bytes() } else { 0 };
        // A checkpoint that keeps its outputs would need more memory to grow.
        let clean = if self.retention == Retention::Rewind { self.clean_checkpoints } else { 0 };
        self.limits.is_reached(self.interval.rows_in, recovery_bytes, clean)
            || self.checkpoint_bytes() >= self.limits.checkpoint_bytes
            || self.committed_at.elapsed() >= self.limits.checkpoint_interval
            || self.runtime.is_full()
            || self.is_rejection_urgent()
            || (self.is_buffer_exceeded() && self.needs_outputs())
    }

    /// The staged bytes, or an estimate if the sink reports none.
    fn checkpoint_bytes(&self) -> u64 {
        Some(self.runtime.staged_bytes()).filter(|bytes| *bytes > 0).unwrap_or(self.output_bytes as u64)
    }

    fn is_rejection_urgent(&self) -> bool {
        self.rejection.as_ref().is_some_and(|error| {
            self.handler.is_none() || matches!(error.staging_scope(), Some(ErrorScope::Sink | ErrorScope::Capacity))
        })
    }

    pub(super) async fn commit_start(&mut self) -> Result<(), JobError> {
        if self.inputs.source.lock().await.capabilities().commits_start {
            self.commit(self.mark.position.clone(), Totals::default()).await?;
            self.inputs.restart(self.mark.position.clone()).await.map_err(JobError::Source)?;
        }
        Ok(())
    }

    /// Commits everything up to the mark, unless the job [must rewind](Self::must_rewind).
    pub(super) async fn checkpoint(&mut self) -> Result<(), JobError> {
        let (started, position, inputs) = (Instant::now(), self.mark.position.clone(), self.interval.records_in);
        self.committed_at = started;
        if inputs == 0 && position == *self.inputs.start() {
            return Ok(());
        }
        let Totals { rejected, rows_in: records, .. } = self.interval;
        if self.limits.budget.is_some_and(|budget| budget.is_exceeded(rejected, records)) {
            return Err(JobError::TooManyRejected { rejected, records, cause: self.diverted.causes.most_common() });
        }
        self.write_batch().await?;
        if self.rejection.is_none() {
            let sealed = self.runtime.seal().await;
            self.note_rejection(sealed).await?;
        }
        if self.must_rewind() {
            return Ok(());
        }
        let (outputs, rejection) = (mem::take(&mut self.outputs), self.rejection.take().filter(|_| inputs > 0));
        self.clean_checkpoints = if rejection.is_some() { 0 } else { self.clean_checkpoints.saturating_add(1) };
        self.retention = self.retention.after(inputs, rejection.is_some());
        if self.retention == Retention::Rewind && !self.properties.is_repeatable {
            self.retention = Retention::Keep;
        } else if self.retention == Retention::Rewind {
            self.feed()?.pace.set_needs_copies(false);
        }
        if let Some(error) = rejection {
            self.retired.clear();
            let recovery = Recovery::new(self, outputs.into_groups(), position.clone(), error);
            self.rejection = Box::pin(recovery.run()).await?;
            self.committed_at = Instant::now();
        } else {
            self.commit(position.clone(), self.interval).await?;
            self.dead_letters.committed(rejected, &self.diverted.causes);
            if self.limits.is_pipelined {
                self.retired = outputs.into_batches().into();
            }
        }
        metrics::checkpoint(started.elapsed());
        self.clear_interval();
        self.inputs.restart(position).await.map_err(JobError::Source)
    }

    fn clear_interval(&mut self) {
        (self.interval, self.outputs, self.output_bytes, self.diverted) = Default::default();
    }

    /// Commits what is staged, which covers `totals`. The transform's state must be that at `position`.
    pub(in crate::job) async fn commit(&mut self, position: Src::Position, mut totals: Totals) -> Result<(), JobError> {
        let encoded = encode_position(&position)?;
        let description = if self.limits.is_named && position != self.mark.position {
            self.inputs.describe(&position).await
        } else {
            self.mark.description.clone()
        };
        let mut saved = None;
        if self.properties.is_stateful {
            let (next, mut step) = (self.runtime.next_sequence(), self.step.lock().await);
            saved = Some(self.state.save(step.states(), next).await.map_err(JobError::State)?);
        }
        let state = saved.as_ref().map(|saved| saved.encode()).unwrap_or_default();
        totals.commits = u64::from(self.runtime.has_staged());
        self.history.lock().await.committing(self.runtime.next_sequence().1, totals.records_in as usize);
        let committed =
            self.runtime.commit(&Checkpoint { position: &encoded, state: &state }.encode(&description)).await?;
        self.history.lock().await.committed();
        self.unacknowledged.extend(committed.map(|txn_id| (txn_id, position)));
        self.interval.records_in -= totals.records_in;
        self.interval.rows_in = self.interval.rows_in.saturating_sub(totals.rows_in);
        self.total = self.total + totals;
        self.reporter.commit(totals);
        if let Some(saved) = saved {
            self.state.committed(saved, self.runtime.next_sequence()).await;
        }
        Ok(())
    }

    pub(in crate::job) async fn restore_state(&mut self) -> Result<(), JobError> {
        self.state.restore(self.step.lock().await.states()).map_err(JobError::State)
    }

    pub(in crate::job) fn warn_of_replay(&mut self, error: &RuntimeError) {
        if !self.properties.is_repeatable && !mem::replace(&mut self.has_replayed, true) {
            tracing::warn!(
                %error,
                "running the transform again on uncommitted records; its output must not depend on earlier calls"
            );
        }
    }

    /// Whether the sink has rejected a checkpoint whose outputs were not kept.
    pub(super) fn must_rewind(&self) -> bool {
        self.retention == Retention::Rewind && self.rejection.is_some()
    }

    pub(super) async fn rewind(&mut self) -> Result<(), JobError> {
        self.close_feed().await;
        if let Some(error) = self.rejection.clone() {
            self.warn_of_replay(&error);
        }
        self.history.lock().await.resume(self.runtime.next_sequence().1);
        self.restore_state().await?;
        self.inputs.rewind().await.map_err(JobError::Source)?;
        self.mark = Mark::of(&*self.inputs.source.lock().await, &self.limits);
        self.retention = Retention::KeepFor(0).after(self.interval.records_in, true);
        if self.is_rejection_urgent() {
            // It would end the checkpoint at the first batch. The sink reports it again at the right one.
            self.rejection = None;
        }
        self.clear_interval();
        self.committed_at = Instant::now();
        Ok(())
    }
}

impl Retention {
    /// The retention after a checkpoint. Keeping outputs for twice as many inputs as were rejected with it limits the
    /// work that rewinds waste.
    fn after(self, inputs: u64, was_rejected: bool) -> Self {
        match self {
            Self::KeepFor(left) if was_rejected => Self::KeepFor(left.max(inputs.saturating_mul(2))),
            Self::KeepFor(left) => left.checked_sub(inputs).map_or(Self::Rewind, Self::KeepFor),
            other => other,
        }
    }
}
