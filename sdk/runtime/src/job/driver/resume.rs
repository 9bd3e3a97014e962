//! Starts an attempt: returns the state and the source to the last commit.

use ratified_protocol::ClientName;
use tokio::time::Instant;

use super::{
    Driver, acknowledge::Acknowledgements, attempt::Attempt, checkpointer::Checkpointer, config::JobConfig, feed::Plan,
    history::History, outage::Reopener, policy::CheckpointPolicy,
};
use crate::{
    commit::DynJobSink,
    connector::{
        SourceCapabilities,
        erased::{Batch, DynSource, Position},
        position::{Checkpoint, RecentRejections},
    },
    error::Cause,
    job::{
        JobError,
        batch::Mark,
        rejects::{Inputs, Rejects, Traits, Transformation},
        repeat::Repeatability,
        state::{Clock, CommittedState},
        step::Period,
    },
};

struct Start {
    resumed_from: Option<Position>,
    mark: Mark,
    inputs: Inputs,
    capabilities: SourceCapabilities,
    traits: Traits,
    state: CommittedState,
    timers: Vec<Period>,
    recent: RecentRejections,
    is_first_load: bool,
}

impl Start {
    async fn restore(driver: &mut Driver, runtime: &mut DynJobSink) -> Result<Self, JobError> {
        let config = &driver.config;
        let start = config.rehearsal().and_then(|rehearsal| rehearsal.start.as_deref());
        let stored = Checkpoint::of_commit(start.or(runtime.position()))?;
        let decode_position = driver.source.lock().await.position_decoder();
        let resumed_from = stored.as_ref().map(|stored| decode_position(stored.position)).transpose()?;
        let recent = stored.as_ref().map_or_else(RecentRejections::default, |stored| stored.recent);
        driver.published.send_replace(resumed_from.clone());

        let mut transform = driver.transformation.lock().await;
        let (mut state, timers) =
            restore(&driver.client, config, &mut transform, stored.map(|stored| stored.state)).await?;
        let mut traits = transform.traits();
        if traits.step.is_stateful {
            remove_old_snapshots(&mut state, runtime).await?;
        }
        let is_first_load = !runtime.has_written();
        if driver.is_whole_job && resumed_from.is_none() && is_first_load {
            runtime.note_other_rows().await; // Notes rows from before the job, which no reload restores.
        }

        let mut source = driver.source.lock().await;
        source.split_records(config.allowance.is_some()); // `skip` needs one row per record.
        resume_source(&mut **source, runtime, resumed_from.as_ref()).await.map_err(JobError::Source)?;
        let mut capabilities = source.capabilities();
        if config.ignores_boundaries() {
            capabilities.has_boundaries = false;
            // The job itself cannot divert the record that this rehearsal looks for, so the search must stop at it.
            traits.has_letter_sink = false;
        }
        // `by_rewind` means that the source can reliably return to the last commit.
        let can_repeat = Repeatability::of(capabilities);
        let mut history = driver.history.lock().await;
        if (resumed_from.is_none() || capabilities.commits_start) && !can_repeat.by_rewind() {
            // The source may have started from a newer snapshot.
            *history = History::default();
        }
        history.resume(runtime.next_sequence().1);

        let is_at_beginning = resumed_from.is_none();
        let inputs = Inputs::new(
            driver.source.clone(),
            can_repeat,
            source.position(),
            is_at_beginning,
            transform.source_letters,
        );
        let mark = Mark::of(&mut **source);
        Ok(Self { resumed_from, mark, inputs, capabilities, traits, state, timers, recent, is_first_load })
    }
}

impl<'d> Attempt<'d> {
    pub(super) async fn resume(driver: &'d mut Driver, mut runtime: DynJobSink) -> Result<Self, JobError> {
        match Start::restore(driver, &mut runtime).await {
            Ok(start) => Ok(Self::new(driver, runtime, start)),
            // The claim in the destination marks the job as running. It stays, so a new copy runs its deploy checks.
            Err(error) if error.is_temporary() => Err(error),
            Err(error) => {
                // The process may stay up, and its claim would then look like a running job.
                let _ = runtime.close().await;
                Err(error)
            }
        }
    }

    fn new(driver: &'d mut Driver, mut runtime: DynJobSink, start: Start) -> Self {
        let Start { resumed_from, mark, inputs, capabilities, traits, state, timers, recent, is_first_load } = start;
        let config = &driver.config;
        let can_repeat = inputs.can_repeat;
        let transformation = driver.transformation.clone();
        let mut rejects = Rejects::new(
            config.for_rejects(capabilities),
            inputs,
            transformation.clone(),
            traits,
            recent,
            is_first_load,
        );
        // A slow start follows retries that have not helped, and `skip` must name the input that it skips.
        rejects.locates_blockage = driver.starts_slowly || config.allowance.is_some();
        let mut policy =
            CheckpointPolicy::new(config, &runtime.sink().capabilities(), capabilities.is_bounded, Instant::now());
        if driver.starts_slowly || rejects.status().skips_without_replay {
            policy.start_slowly();
        }
        // A job without a disk also notes its commits beside its input, to notice a restored destination.
        if let Some(witness) = &driver.witness {
            witness.identify(runtime.notes());
        }
        let stateful = traits.step.is_stateful.then(|| transformation.clone());
        let sink_work = driver.reporter.sink_work.clone();
        let mut checkpoints =
            Checkpointer::new(runtime, state, stateful, driver.history.clone(), &mut driver.reporter, config);
        // A new attempt could not read the input again, so this one reopens the sink itself.
        if let Some(retry) = driver.retry
            && !can_repeat.after_restart()
        {
            checkpoints.reopener =
                Some(Reopener::new(driver.client.clone(), driver.sink.clone(), retry, driver.stop.clone()));
        }
        Self {
            plan: Plan {
                config,
                source: capabilities,
                polling: driver.polling,
                wakeup: driver.wakeup.clone(),
                transformation,
                traits,
                history: driver.history.clone(),
                read_size: driver.read_size.clone(),
                stop: driver.stop.clone(),
            },
            feed: None,
            mark,
            has_input_ended: false,
            unsent: Batch::default(),
            rejects,
            policy,
            checkpoints,
            timers,
            acknowledgements: Acknowledgements::new(driver.acknowledgement_gap),
            published: &driver.published,
            witness: driver.witness.as_deref(),
            sink_work,
            is_supervised: driver.retry.is_some(),
            close_deadline: driver.sink.settings.close_deadline,
            resumed_from,
        }
    }
}

async fn resume_source(
    source: &mut dyn DynSource,
    runtime: &mut DynJobSink,
    from: Option<&Position>,
) -> Result<(), Cause> {
    source.restore_sample(runtime.notes().sample.as_ref());
    source.seek(from).await?;
    // A half-written line is read again, so `redrive` must treat its dead letter as outdated.
    if source.line_sample().is_some_and(|sample| sample.repeats_letter) {
        runtime.replay_last_write();
    }
    // Opening has applied every commit, and the previous run may have ended before it acknowledged the last.
    let Some(position) = from else { return Ok(()) };
    source.acknowledge(position).await
}

async fn restore(
    client: &ClientName,
    config: &JobConfig,
    transform: &mut Transformation,
    stored: Option<&[u8]>,
) -> Result<(CommittedState, Vec<Period>), JobError> {
    let loaded = CommittedState::load(client.to_string(), config.state_store.clone(), stored).await;
    let mut state = loaded.map_err(JobError::State)?;
    state.keeps_spares = config.keeps_spare_snapshots;
    state.restore(transform.step.chain.states()).await.map_err(JobError::State)?;
    let mut timers = transform.step.chain.timers();
    state.clock = (!timers.is_empty()).then(|| state.clock.unwrap_or_else(Clock::starting_now));
    // The clock stays, so that the job's next run fires the timers that `skip` has left.
    if config.allowance.as_ref().is_some_and(|allowance| !allowance.fires_timers()) {
        timers.clear();
    }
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
