//! One run of a job, from the last commit until the input ends, the job is stopped or something fails.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

use super::{
    acknowledge::Acknowledgements,
    checkpointer::Checkpointer,
    feed::{Feed, Plan},
    policy::CheckpointPolicy,
    witness::Witness,
};
use crate::{
    boxed::boxed,
    connector::erased::{Batch, Position},
    error::Cause,
    job::{
        Ended, JobError, JobReport,
        batch::Mark,
        progress::Totals,
        rejection::blocked_at,
        rejects::{Checkpoints as _, Rejects},
        stall::SinkWork,
        step::Period,
    },
};

pub(in crate::job) struct Attempt<'d> {
    pub(super) plan: Plan<'d>,
    /// Started by the first read, and again after a rewind.
    pub(super) feed: Option<Feed>,
    /// The end of the last batch received.
    pub(super) mark: Mark,
    pub(super) has_input_ended: bool,
    /// The outputs that the sink has not seen yet.
    pub(super) unsent: Batch,
    pub(super) rejects: Rejects, // `rejects.inputs.ordinal(0)` is the number of inputs this attempt has committed.
    pub(super) policy: CheckpointPolicy<'d>,
    pub(super) checkpoints: Checkpointer<'d>,
    pub(super) timers: Vec<Period>,
    pub(super) acknowledgements: Acknowledgements<Position>,
    pub(super) published: &'d watch::Sender<Option<Position>>,
    pub(super) witness: Option<&'d Witness>, // Notes commits outside the destination, to reveal its restore.
    pub(super) sink_work: Arc<SinkWork>,     // Times the present work in the sink, for warnings and to date an outage.
    pub(super) is_supervised: bool,          // Another attempt follows a temporary error.
    pub(super) close_deadline: Duration,
    pub(super) resumed_from: Option<Position>,
}

enum Flow {
    Continue,
    End(Ended),
    /// The source has failed. The attempt commits what it has read, and then returns this error.
    Fail(Cause),
}

impl Flow {
    const fn ended(&self) -> Option<Ended> {
        match self {
            Self::Continue => None,
            Self::End(ended) => Some(*ended),
            Self::Fail(_) => Some(Ended::Stopped),
        }
    }
}

impl Attempt<'_> {
    /// Runs until the input ends or the job is stopped. On success, everything committed is visible.
    pub(in crate::job) async fn run(mut self) -> Result<JobReport<Position>, JobError> {
        let stop = self.plan.stop.clone();
        let close_deadline = self.close_deadline;
        let ended = tokio::select! {
            biased;
            ended = boxed(self.run_to_end()) => Some(ended),
            () = stop.overdue(close_deadline) => None,
        };
        match ended {
            Some(Ok(ended)) => {
                let position = self.rejects.inputs.start().clone();
                self.checkpoints.finish(self.resumed_from, position, self.mark.progress, ended).await
            }
            Some(Err(error)) => Err(self.checkpoints.abandon(error).await),
            None => Err(self.checkpoints.break_off().await),
        }
    }

    /// Closes the sink without running.
    pub(in crate::job) async fn abandon(self, error: JobError) -> JobError {
        self.checkpoints.abandon(error).await
    }

    async fn run_to_end(&mut self) -> Result<Ended, JobError> {
        let result = self.write_through_outages().await;
        self.close_feed().await;
        if let Err(error) = &result {
            boxed(self.acknowledge_after(error)).await;
        }
        if let Err(JobError::Transform(cause)) = &result
            && cause.is_temporary()
            && self.is_supervised
        {
            boxed(self.prepare_retry_of_step(cause)).await?;
        }
        let ended = match result {
            Err(error) if self.is_supervised => return Err(self.report_blockage(error).await),
            result => result?,
        };
        self.sink_work.begin();
        self.checkpoints.sink().flush_commits().await?;
        self.sink_work.finish(&self.plan.config.client);
        self.acknowledge_last().await?;
        Ok(ended)
    }

    async fn prepare_retry_of_step(&mut self, cause: &Cause) -> Result<(), JobError> {
        // Only this attempt can tell a channel's senders what has become of its commits.
        if !self.rejects.inputs.can_repeat.after_restart() && self.checkpoints.sink().flush_commits().await.is_ok() {
            self.acknowledge_last().await?;
        }
        // A failed timer has no input to name.
        if let Some(position) = cause.position() {
            let note = format!("a step keeps failing temporarily at {position}: {cause}");
            self.checkpoints.note_failing_input(&note).await;
        }
        Ok(())
    }

    /// Records for `status` that one input keeps the sink failing temporarily. Any other error is returned unchanged.
    async fn report_blockage(&mut self, mut error: JobError) -> JobError {
        // Retries have not helped, and this attempt has committed no input.
        let is_stuck = self.rejects.locates_blockage && self.rejects.inputs.ordinal(0) == 0;
        // No search can name an input inside a transaction of the source, so the end of the batch stands for it.
        if let Some(cause) = error.blockage().filter(|cause| cause.position().is_none())
            && is_stuck
            && !self.mark.description.is_empty()
        {
            error = blocked_at(format!("an input up to {}", self.mark.description), None, cause);
        }
        self.checkpoints.note_blockage(&error).await;
        error
    }

    /// Only a source that cannot repeat its input has a `reopener`. Its attempt must survive an outage (`outage.rs`).
    async fn write_through_outages(&mut self) -> Result<Ended, JobError> {
        loop {
            match self.write_all().await {
                Err(error) if self.checkpoints.reopener.is_some() && self.rejects.status().has_all_outputs => {
                    self.wait_out(error).await?;
                }
                result => return result,
            }
        }
    }

    async fn wait_out(&mut self, error: JobError) -> Result<(), JobError> {
        self.checkpoints.wait_out(error).await?;
        if self.checkpoints.open.records_in > 0 {
            // The state belongs to the kept outputs, so it stays as it is.
            self.rejects.restage();
            return Ok(());
        }
        // A timer may have changed the state.
        while let Err(error) = self.checkpoints.restore_state().await {
            self.checkpoints.wait_out(error).await?;
        }
        Ok(())
    }

    /// The main loop: write a batch, commit if that is due, fire the timers and acknowledge.
    async fn write_all(&mut self) -> Result<Ended, JobError> {
        // The source has chosen its start, such as the end of a topic. A restart must not choose a later one.
        if self.plan.source.commits_start {
            self.commit(Totals::default(), self.rejects.status().recent, None).await?;
            self.rejects.restart(self.mark.position.clone(), 0).await?;
        }
        // The job fires an overdue timer while it waits for its first batch. `skip` does not wait, but must see the
        // same call.
        if self.plan.config.allowance.is_some() {
            boxed(self.tick(None)).await?;
        }
        let mut has_new_batch = false;
        loop {
            has_new_batch = match self.deadline(has_new_batch) {
                Some(deadline) => self.wait_for_batch(deadline).await?,
                None => true,
            };
            let flow = if has_new_batch { self.receive().await? } else { Flow::Continue };
            self.sink_work.begin();
            self.checkpoints.sink().check()?;
            self.checkpoint_if_due(flow.ended()).await?;
            self.sink_work.finish(&self.plan.config.client);
            if self.rejects.status().must_rewind {
                self.rewind().await?;
            } else {
                boxed(self.tick(flow.ended())).await?;
                if let Some(ended) = flow.ended() {
                    // A stop may leave records that cannot be committed yet. The next run reads them again.
                    self.checkpoints.sink().discard().await?;
                    return if let Flow::Fail(cause) = flow { Err(JobError::Source(cause)) } else { Ok(ended) };
                }
            }
            self.acknowledge().await?;
            self.checkpoints.report(&self.mark);
        }
    }

    /// When a checkpoint or a timer is due even without another batch.
    fn deadline(&mut self, has_new_batch: bool) -> Option<Instant> {
        // A checkpoint that was postponed waits for another batch.
        if has_new_batch && self.mark.is_boundary && self.checkpoints.open.records_in > 0 {
            let open = self.open_checkpoint();
            let due_at = self.policy.due_at(Instant::now(), &open);
            Some(self.tick_at().map_or(due_at, |tick_at| tick_at.min(due_at)))
        } else if self.is_committed() {
            self.tick_at()
        } else {
            None
        }
    }

    /// Returns `false` if no batch has arrived when the checkpoint is due.
    async fn wait_for_batch(&mut self, due_at: Instant) -> Result<bool, JobError> {
        if !self.unsent.is_empty() && self.policy.should_reserve(Instant::now(), due_at) {
            self.checkpoints.sink().reserve().await?;
        }
        let began = Instant::now();
        let has_batch = self.feed()?.wait_until(due_at).await;
        self.policy.waited_for_source(began.elapsed());
        Ok(has_batch)
    }

    async fn receive(&mut self) -> Result<Flow, JobError> {
        // An outage has interrupted the last checkpoint, and the feed reports its end only once.
        if self.has_input_ended {
            return Ok(Flow::End(Ended::EndOfInput));
        }
        // `skip` has skipped its input, and leaves the rest to the job's next run.
        if self.has_skip_finished() {
            return Ok(Flow::End(Ended::Stopped));
        }
        match self.feed()?.next().await {
            Ok(Some((read, emitted))) => {
                self.has_input_ended = read.is_last;
                self.sink_work.begin();
                self.write(read, emitted).await?;
                Ok(if self.has_input_ended { Flow::End(Ended::EndOfInput) } else { Flow::Continue })
            }
            Ok(None) => Ok(Flow::End(Ended::Stopped)),
            Err(JobError::Source(cause)) if cause.commits_first() => Ok(Flow::Fail(cause)),
            Err(error) => Err(error),
        }
    }

    /// Whether a run under `skip` has passed its input or seen enough. `in_parts` is false for a source
    /// with transactions.
    fn has_skip_finished(&self) -> bool {
        self.plan.config.allowance.as_ref().is_some_and(|allowance| {
            let inputs = self.rejects.inputs.ordinal(0) + self.checkpoints.open.records_in;
            let has_boundaries = !self.rejects.inputs.can_repeat.in_parts() || allowance.ignores_boundaries();
            self.mark.is_source_boundary && allowance.should_end(&self.mark, inputs, has_boundaries)
        })
    }

    pub(super) fn feed(&mut self) -> Result<&mut Feed, JobError> {
        match &mut self.feed {
            Some(feed) => Ok(feed),
            closed => {
                // Encoded blocks can be neither collected nor cut to another size.
                let sends_whole_batches = self.plan.config.reads_ahead && !self.policy.collects;
                let format = if sends_whole_batches { self.checkpoints.sink().sink().block_format() } else { None };
                Ok(closed.insert(Feed::start(&self.plan, self.rejects.inputs.fork(), &self.rejects.status(), format)?))
            }
        }
    }

    async fn close_feed(&mut self) {
        // A failed search leaves the source at the wrong position, so the reader must not see it again.
        if self.rejects.inputs.is_paused() {
            self.feed = None;
        }
        if let Some(mut feed) = self.feed.take() {
            feed.close().await;
        }
    }

    /// Returns to the last commit, to read a rejected checkpoint whose outputs were not kept or to change the size of
    /// records.
    async fn rewind(&mut self) -> Result<(), JobError> {
        self.close_feed().await;
        self.plan.read_size.reset();
        self.checkpoints.sink().discard().await?;
        self.rejects.rewind(self.checkpoints.open).await?;
        self.checkpoints.rewind().await?;
        self.mark = Mark::of(&mut **self.rejects.inputs.source.lock().await);
        self.unsent = Batch::default();
        self.has_input_ended = false;
        self.policy.restart(Instant::now());
        Ok(())
    }
}
