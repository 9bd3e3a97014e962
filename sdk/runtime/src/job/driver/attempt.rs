//! One run of a job, from the last commit until the input ends, the job is stopped or something fails.

use std::{sync::Arc, time::Duration};

use ratified_protocol::ClientName;
use tokio::{sync::watch, time::Instant};

use super::{
    Driver,
    checkpointer::Checkpointer,
    config::JobConfig,
    feed::Feed,
    history::History,
    outage::Reopener,
    pace::ReadSize,
    policy::{cadence::Cadence, write_limit::WriteLimit},
    witness::Witness,
};
use crate::{
    boxed::boxed,
    commit::DynJobSink,
    connector::{
        erased::{Batch, DynSource, Position},
        position::{Checkpoint, RecentRejections},
    },
    error::Cause,
    job::{
        Ended, JobError, JobReport, SourceCapabilities, StopHandle,
        batch::Mark,
        progress::Totals,
        rejects::{Checkpoints, Inputs, Rejects, Transformation},
        stall::SinkWork,
        state::{Clock, CommittedState},
        step::Period,
    },
};

pub(in crate::job) struct Attempt<'d> {
    pub(super) config: &'d JobConfig,
    pub(super) checkpoints: Checkpointer<'d>,
    pub(super) rejects: Rejects<'d>,
    pub(super) feed: Option<Feed>,
    /// The end of the last batch received.
    pub(super) mark: Mark,
    /// The outputs that the sink has not seen yet.
    pub(super) unsent: Batch,
    pub(super) cadence: Cadence,
    /// The sink holds a transaction once it has records, so they are collected first.
    pub(super) collects: bool,
    /// Limits the inputs of the open checkpoint after a slow start.
    pub(super) max_inputs: u64,
    /// Set if the sink has a write time. Each checkpoint is then collected whole.
    pub(super) write_limit: Option<WriteLimit>,
    pub(super) timers: Vec<Period>,
    read_size: ReadSize,
    published: &'d watch::Sender<Option<Position>>,
    witness: Option<&'d Witness>,
    sink_work: Arc<SinkWork>,
    is_supervised: bool,
    has_input_ended: bool,
    stop: StopHandle,
    close_deadline: Duration,
    resumed_from: Option<Position>,
}

impl<'d> Attempt<'d> {
    pub(super) async fn resume(driver: &'d mut Driver, mut runtime: DynJobSink) -> Result<Self, JobError> {
        let Driver { client, sink, reporter, stop, starts_slowly, config, retry, .. } = driver;
        let Driver { source: shared, transformation, history, published, witness, read_size, .. } = driver;
        let start = config.rehearsal().and_then(|rehearsal| rehearsal.start.as_deref());
        let stored = Checkpoint::of_commit(start.or(runtime.position()))?;
        let decode_position = shared.lock().await.position_decoder();
        let resumed_from = stored.as_ref().map(|stored| decode_position(stored.position)).transpose()?;
        published.send_replace(resumed_from.clone());
        let recent = stored.as_ref().map_or_else(RecentRejections::default, |stored| stored.recent);
        let mut transform = transformation.lock().await;
        let (mut state, timers) = restore(client, config, &mut transform, stored.map(|stored| stored.state)).await?;
        let traits = transform.traits();
        if traits.step.is_stateful {
            remove_old_snapshots(&mut state, &mut runtime).await?;
        }
        let is_first_load = !runtime.has_written();
        if driver.is_whole_job && resumed_from.is_none() && is_first_load {
            runtime.note_other_rows().await;
        }
        let mut source = shared.lock().await;
        source.split_records(config.allowance.is_some());
        resume_source(&mut **source, &mut runtime, resumed_from.as_ref()).await.map_err(JobError::Source)?;
        let (capabilities, mut known) = (capabilities_of(&**source, config), history.lock().await);
        if (resumed_from.is_none() || capabilities.commits_start) && !capabilities.can_rewind {
            // The source may have started from a newer snapshot.
            *known = History::default();
        }
        known.resume(runtime.next_sequence().1);
        let inputs = Inputs::new(shared.clone(), source.position(), resumed_from.is_none(), transform.letter_of);
        let rejects = Rejects::new(config, inputs, capabilities, transformation.clone(), traits, recent, is_first_load);
        let of_sink = runtime.sink().capabilities();
        witness.iter().for_each(|witness| witness.identify(runtime.notes()));
        let stateful = traits.step.is_stateful.then(|| transformation.clone());
        let max_inputs = if *starts_slowly || rejects.skips_without_replay() { 1 } else { u64::MAX };
        let sink_work = reporter.sink_work.clone();
        let mut checkpoints = Checkpointer::new(runtime, state, stateful, history.clone(), reporter, config);
        let policy = retry.filter(|_| capabilities.is_read_once);
        checkpoints.reopener = policy.map(|policy| Reopener::new(client.clone(), sink.clone(), policy, stop.clone()));
        Ok(Self {
            rejects,
            checkpoints,
            sink_work,
            is_supervised: retry.is_some(),
            has_input_ended: false,
            feed: None,
            mark: Mark::of(&mut **source, config.describes_positions),
            unsent: Batch::default(),
            cadence: Cadence::new(config, capabilities.is_bounded, Instant::now())
                .at_most(of_sink.checkpoint_hint.max_interval),
            collects: of_sink.holds_transaction,
            max_inputs,
            write_limit: config.write_time().map(WriteLimit::new),
            timers,
            read_size: read_size.clone(),
            published,
            witness: witness.as_deref(),
            stop: stop.clone(),
            close_deadline: sink.settings.close_deadline,
            resumed_from,
            config,
        })
    }

    /// Runs until the input ends or the job is stopped. On success, everything committed is visible.
    pub(in crate::job) async fn run(mut self) -> Result<JobReport<Position>, JobError> {
        let (stop, close_deadline) = (self.stop.clone(), self.close_deadline);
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
        if let Err(JobError::Transform(cause)) = &result
            && cause.is_temporary()
            && self.is_supervised
        {
            if self.rejects.source.is_read_once && boxed(self.checkpoints.sink().flush_commits()).await.is_ok() {
                // Only this attempt can tell a channel's senders what has become of its commits.
                boxed(self.acknowledge()).await?;
            }
            boxed(self.checkpoints.note_failing_input(cause)).await;
        }
        let ended = result?;
        self.sink_work.begin();
        self.checkpoints.sink().flush_commits().await?;
        self.sink_work.finish(&self.config.client);
        self.acknowledge().await?;
        Ok(ended)
    }

    /// See [`super::outage`].
    async fn write_through_outages(&mut self) -> Result<Ended, JobError> {
        loop {
            let mut error = match self.write_all().await {
                Err(error) if self.checkpoints.reopener.is_some() && self.rejects.has_all_outputs() => error,
                result => return result,
            };
            loop {
                self.checkpoints.wait_out(error).await?;
                if self.checkpoints.open.records_in > 0 {
                    self.rejects.restage();
                    break;
                }
                // A timer may have changed the state.
                let Err(failure) = self.checkpoints.restore_state().await else { break };
                error = failure;
            }
        }
    }

    async fn write_all(&mut self) -> Result<Ended, JobError> {
        if self.rejects.source.commits_start {
            self.commit(Totals::default(), self.rejects.recent(), None).await?;
            self.rejects.restart(self.mark.position.clone(), 0).await?;
        }
        // A checkpoint that was postponed waits for another batch.
        let mut has_new_batch = false;
        loop {
            has_new_batch = match self.deadline(has_new_batch) {
                Some(deadline) => self.wait_for_batch(deadline).await?,
                None => true,
            };
            let (ended, failure) = if has_new_batch { self.receive().await? } else { (None, None) };
            self.sink_work.begin();
            self.checkpoints.sink().check()?;
            match (self.mark.is_boundary, ended) {
                (true, _) if ended.is_some() || self.is_checkpoint_due() => self.checkpoint(ended).await?,
                (false, Some(Ended::EndOfInput)) => {
                    let why =
                        "the input ended between two boundaries; records after the last checkpoint were not committed";
                    return Err(JobError::Source(Cause::new(why)));
                }
                _ => {}
            }
            self.sink_work.finish(&self.config.client);
            if self.rejects.must_rewind() {
                self.rewind().await?;
            } else {
                boxed(self.tick(ended)).await?;
                if let Some(ended) = ended {
                    // A stop may leave records that cannot be committed yet. The next run reads them again.
                    self.checkpoints.sink().discard().await?;
                    return failure.map_or(Ok(ended), |cause| Err(JobError::Source(cause)));
                }
            }
            self.acknowledge().await?;
            self.checkpoints.report(&self.mark);
        }
    }

    /// When a checkpoint or a timer is due even without another batch.
    fn deadline(&mut self, has_new_batch: bool) -> Option<Instant> {
        let may_commit = has_new_batch && self.mark.is_boundary && self.checkpoints.open.records_in > 0;
        let tick_at = self.tick_at().filter(|_| may_commit || self.is_committed());
        may_commit.then(|| self.due_at()).into_iter().chain(tick_at).min()
    }

    /// Returns `false` if no batch has arrived when the checkpoint is due.
    async fn wait_for_batch(&mut self, due_at: Instant) -> Result<bool, JobError> {
        if self.collects && !self.unsent.is_empty() && Cadence::is_imminent(Instant::now(), due_at) {
            self.checkpoints.sink().reserve().await?;
        }
        let began = Instant::now();
        let has_batch = self.feed()?.wait_until(due_at).await;
        self.cadence.waited(began.elapsed());
        Ok(has_batch)
    }

    /// Writes the next batch. Returns how the attempt ends, if it does, and the source's error that ends it.
    async fn receive(&mut self) -> Result<(Option<Ended>, Option<Cause>), JobError> {
        if self.has_input_ended {
            return Ok((Some(Ended::EndOfInput), None));
        }
        if let Some(allowance) = self.config.allowance.as_ref().filter(|_| self.mark.is_boundary) {
            let inputs = self.rejects.inputs.ordinal(0) + self.checkpoints.open.records_in;
            if allowance.is_used_up(
                &self.mark,
                inputs,
                self.rejects.source.has_boundaries || allowance.ignores_boundaries(),
            ) {
                return Ok((Some(Ended::Stopped), None));
            }
        }
        match self.feed()?.next().await {
            Ok(Some((read, emitted))) => {
                let ended = read.is_last.then_some(Ended::EndOfInput);
                self.has_input_ended = read.is_last;
                self.sink_work.begin();
                self.write(read, emitted).await?;
                Ok((ended, None))
            }
            Ok(None) => Ok((Some(Ended::Stopped), None)),
            Err(JobError::Source(cause)) if cause.commits_first() => Ok((Some(Ended::Stopped), Some(cause))),
            Err(error) => Err(error),
        }
    }

    pub(super) fn feed(&mut self) -> Result<&mut Feed, JobError> {
        match &mut self.feed {
            Some(feed) => Ok(feed),
            closed => {
                let history = self.checkpoints.history.clone();
                // Encoded blocks can be neither collected nor cut to another size.
                let format =
                    self.checkpoints.sink().sink().block_format().filter(|_| self.config.reads_ahead && !self.collects);
                let feed =
                    Feed::start(&self.rejects, history, self.config, format, self.read_size.clone(), self.stop.clone());
                Ok(closed.insert(feed?))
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

    /// Returns to the last commit, to read a rejected checkpoint whose outputs were not kept or to change the size of records.
    async fn rewind(&mut self) -> Result<(), JobError> {
        self.close_feed().await;
        self.read_size.reset();
        self.checkpoints.sink().discard().await?;
        self.rejects.rewind(self.checkpoints.open).await?;
        self.checkpoints.rewind().await?;
        self.mark = Mark::of(&mut **self.rejects.inputs.source.lock().await, self.config.describes_positions);
        (self.unsent, self.has_input_ended) = Default::default();
        self.cadence.restart(Instant::now());
        Ok(())
    }

    /// Reports to the source what is visible in the sink, never earlier.
    async fn acknowledge(&mut self) -> Result<(), JobError> {
        let Some((txn, position)) = self.checkpoints.take_visible() else { return Ok(()) };
        // A file that only grows keeps all its input.
        let may_forget = self.mark.sample.as_ref().is_none_or(|sample| sample.has_earlier_files);
        if let Some((witness, txn)) = self.witness.filter(|_| may_forget).zip(txn) {
            witness.record(txn, &position).await;
        }
        self.published.send_replace(Some(position.clone()));
        let mut source = self.rejects.inputs.source.lock().await;
        self.rejects.unreported.drain(..).for_each(|(index, reason)| source.note_dead_letter(index, reason));
        source.acknowledge(&position).await.map_err(JobError::Source)
    }
}

fn capabilities_of(source: &dyn DynSource, config: &JobConfig) -> SourceCapabilities {
    let mut capabilities = source.capabilities();
    capabilities.has_boundaries &= !config.allowance.as_ref().is_some_and(|allowance| allowance.ignores_boundaries());
    capabilities
}

async fn resume_source(
    source: &mut dyn DynSource,
    runtime: &mut DynJobSink,
    from: Option<&Position>,
) -> Result<(), Cause> {
    source.restore_sample(runtime.notes().sample.as_ref());
    source.seek(from).await?;
    if source.line_sample().is_some_and(|sample| sample.repeats_letter) {
        runtime.replay_last_write();
    }
    // Opening has applied every commit, and the previous run may have ended before it acknowledged the last.
    let Some(position) = from else { return Ok(()) };
    source.acknowledge(position).await
}

/// Restores the transform's state, and returns it with the timers that this attempt fires.
async fn restore(
    client: &ClientName,
    config: &JobConfig,
    transform: &mut Transformation,
    stored: Option<&[u8]>,
) -> Result<(CommittedState, Vec<Period>), JobError> {
    let loaded = CommittedState::load(client.to_string(), config.state_store.clone(), stored).await;
    let mut state = loaded.map_err(JobError::State)?;
    state.keeps_spares = config.keeps_spare_snapshots;
    state.restore(transform.step.states()).await.map_err(JobError::State)?;
    let has_timers = config.allowance.as_ref().is_none_or(|allowance| allowance.fires_timers());
    let timers = if has_timers { transform.step.timers() } else { Vec::new() };
    state.clock = (!timers.is_empty()).then(|| state.clock.unwrap_or_else(Clock::starting_now));
    Ok((state, timers))
}

/// Keeps the snapshots of the last commit, and of the last one that the destination has.
async fn remove_old_snapshots(state: &mut CommittedState, runtime: &mut DynJobSink) -> Result<(), JobError> {
    let in_destination = runtime.published_position().await?;
    if let Ok(Some(checkpoint)) = Checkpoint::of_commit(in_destination.as_deref()) {
        state.keep_published(checkpoint.state);
    }
    state.clean_up(runtime.next_sequence()).await;
    Ok(())
}
