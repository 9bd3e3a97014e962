//! A job without its types: what [`JobBuilder`](super::JobBuilder) configures and runs.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use futures_util::future::BoxFuture;
use ratified_protocol::ClientName;

use super::{
    connectors::{JobSource, SinkContext},
    input::JobInput,
    runner::{DynRunner, Runner},
};
use crate::{
    commit::Timing,
    connector::{
        Source,
        composite::{Composite, CompositeBuilder},
        erased::{DynSink, Position, typed},
    },
    error::Cause,
    job::{
        DeadLetter, JobError, RetryPolicy, StateDirectory, StateStore,
        checks::diskless::{check_directories, check_standby, check_state},
        commands::{Command, CommandOptions, CommandReport, Request},
        definition::{
            Definition, DynSteps, SourceType,
            settings::{Settings, Usage},
        },
        driver::config::JobConfig,
        rejects::{JobSinks, SourceLetters},
        run::{
            launch::{Context, Process},
            outcome::{RunError, Summary},
            splits::Splits,
            switch::postpone_switch,
        },
    },
    span::in_job_span,
    warnings::reported,
};

pub(super) struct DynJobSource {
    source_type: SourceType,
    /// Runs the job, or its command.
    start: Box<dyn FnOnce(DynRunner) -> BoxFuture<'static, Result<(), JobError>> + Send>,
}

impl DynJobSource {
    pub(super) fn new<J: JobSource>(input: JobInput<J::Source>) -> Self {
        let source_type = SourceType {
            letters: SourceLetters {
                of_record: |record| J::dead_letter(typed(record), String::new()),
                maker: |records| J::letter_maker(records.as_slice()),
            },
            decode_position: Position::decoder::<J::Source>(),
            typed_report: |report| Arc::new(report.typed::<<J::Source as Source>::Position>()),
        };
        Self { source_type, start: Box::new(|job| (input.start)(Runner::new(job))) }
    }

    async fn run(self, runner: DynRunner, splits: &Splits) -> Result<Summary, RunError> {
        splits.run(async { (self.start)(runner).await }).await
    }

    /// A command leaves its result in its request.
    async fn run_command(self, runner: DynRunner, splits: &Splits) -> Result<Summary, RunError> {
        match (self.start)(runner).await {
            Ok(()) => Ok(Summary::new(splits.job.name.clone())),
            Err(error) => Err(splits.explain(error).await),
        }
    }
}

pub(super) struct DynJob {
    source: DynJobSource,
    steps: DynSteps,
    /// The name and the sinks, or the first configuration error.
    configured: Result<(ClientName, JobSinks), RunError>,
    previous_sink: Option<JobSinks>,
    pub(super) settings: Settings,
    pub(super) process: Process,
}

type CreateSink<'a, T> = Box<dyn FnOnce(&SinkContext) -> Result<T, Cause> + 'a>;

impl DynJob {
    pub(super) fn new(name: &str, source: DynJobSource, steps: DynSteps, sink: CreateSink<'_, JobSinks>) -> Self {
        let parsed = name.parse().map_err(|error| RunError::setup(format!("invalid job name {name:?}: {error}")));
        let configured = parsed.and_then(|name| {
            let context = SinkContext::new(name, false);
            let sinks = sink(&context).map_err(|cause| RunError::setup(format!("invalid sink: {cause}")))?;
            Ok((context.job, sinks))
        });
        let hint = configured.as_ref().map(|(_, sinks)| sinks.capabilities().checkpoint_hint).unwrap_or_default();
        let config = JobConfig::for_sink(hint);
        let settings = Settings {
            config,
            retry: RetryPolicy::default(),
            on_progress: None,
            shows_progress: false,
            earlier_store: None,
            usage: Usage::default(),
            requires_position: None,
            is_standby: false,
            standby_timing: Timing::DEFAULT,
            parks: false,
            hand_over_after: None,
        };
        Self { source, steps, configured, previous_sink: None, settings, process: Process::default() }
    }

    /// `sink` creates a composite whose only member is the dead-letter sink.
    pub(super) fn with_dead_letters(mut self, sink: CreateSink<'_, CompositeBuilder<DeadLetter>>) -> Self {
        let invalid = |cause: Cause| RunError::setup(format!("invalid dead-letter sink: {cause}"));
        self.configured = self.configured.and_then(|(name, sinks)| {
            let context = SinkContext::new(name, true);
            let letters: Composite<_> =
                sink(&context).and_then(|sink| sink.build().map_err(Cause::new)).map_err(invalid)?;
            let sinks = sinks.with_letters(letters, &context.job).map_err(invalid)?;
            Ok((context.job, sinks))
        });
        self
    }

    pub(super) fn with_previous_sink(mut self, sink: CreateSink<'_, JobSinks>) -> Self {
        if let Ok((name, _)) = &self.configured {
            match sink(&SinkContext::new(name.clone(), false)) {
                Ok(sink) => self.previous_sink = Some(sink),
                Err(cause) => self.configured = Err(RunError::setup(format!("invalid previous sink: {cause}"))),
            }
        }
        self
    }

    #[cfg(feature = "cli")]
    pub(super) fn name(&self) -> Option<ClientName> {
        self.configured.as_ref().ok().map(|(name, _)| name.clone())
    }

    pub(super) fn with_name(self) -> Result<(ClientName, Self), RunError> {
        let (name, sinks) = self.configured?;
        Ok((name.clone(), Self { configured: Ok((name, sinks)), ..self }))
    }

    pub(super) fn run(self) -> BoxFuture<'static, Result<Summary, RunError>> {
        Box::pin(self.launch(None))
    }

    pub(super) fn execute(
        mut self,
        command: Command,
        options: CommandOptions,
    ) -> BoxFuture<'static, Result<CommandReport, RunError>> {
        // A running job has the metrics port, and Ctrl-C must end a prompt.
        self.process.service = None;
        self.process.ignores_signals = true;
        self.process.idles_when_fenced = false;
        // A parked copy keeps its embedded coordinator running.
        let may_attach = command == Command::Status || self.settings.parks;
        // `attach` uses the embedded coordinator of a job that is running in the state directory.
        let is_attached = may_attach && self.process.attach();
        let request =
            Arc::new(Request { command, options, is_attached, is_at_prompt: Arc::default(), report: Mutex::default() });
        // Any other job may be restarting in a loop because of the error that this command resolves.
        if self.settings.parks {
            self.process.is_at_prompt = Some(request.is_at_prompt.clone());
        }
        Box::pin(async move {
            self.launch(Some(request.clone())).await?;
            Ok(std::mem::take(&mut *request.report.lock().unwrap_or_else(PoisonError::into_inner)))
        })
    }

    /// Completes the settings, and starts the process. That calls `start_job` once it has chosen what decides commits.
    async fn launch(self, request: Option<Arc<Request>>) -> Result<Summary, RunError> {
        let Self { source, steps, configured, previous_sink, mut settings, mut process } = self;
        let health = process.health.clone();
        let _running = health.end_on_drop();
        let (name, sinks) = configured?;
        let of_sinks = sinks.capabilities();
        of_sinks.services.join_job(&name); // Calls the sinks' `on_job` hooks.
        process.choose_default_place(&of_sinks);
        if let Some(previous) = &previous_sink {
            previous.capabilities().services.join_job(&name);
        }
        if of_sinks.checkpoint_hint.is_per_input {
            settings.config.commit_each_input();
        }
        if let Some(hint) = sinks.letter_hint() {
            settings.config.set_letter_hint(hint);
        }
        // Any other job also writes to its disk or its coordinator for each commit.
        settings.config.has_cheap_commits &= process.is_in_destination;
        let has_embedded_coordinator = process.coordinator.is_none() && !process.is_in_destination;
        let usage = Usage {
            has_commands: process.has_commands || request.is_some(),
            job: settings.usage.job.take(),
            state_dir: process.state_dir.clone().filter(|_| has_embedded_coordinator),
        };
        settings.usage = usage.clone();
        settings.config.letter_destination = sinks.letter_destination();
        let has_own_store = settings.config.state_store.is_some();
        choose_state_store(&mut settings, &process, &sinks, &steps).map_err(RunError::setup)?;
        let job_name = name.clone();
        let start_job = move |context: Context| -> BoxFuture<'static, _> {
            let Context { options, is_embedded, state_dir, durable_dirs, stop, readiness } = context;
            let mut job = Definition {
                name,
                source_type: source.source_type,
                steps,
                sinks: Arc::new(sinks),
                settings,
                options,
                state_dir,
                durable_dirs,
                witness: OnceLock::new(),
            };
            // With a coordinator, the position does not depend on the sink. `earlier_authority` is a coordinator from
            // which the job is moving its state into the destination.
            let has_coordinator = job.has_coordinator() || job.options.settings.earlier_authority.is_some();
            if let Some(previous) = previous_sink.filter(|_| !has_coordinator && request.is_none()) {
                let store = if has_own_store { None } else { previous.capabilities().services.state_store };
                job.settings.earlier_store = store.map(|create| create());
                job.options.settings.earlier_sink = Some(Arc::new(previous.with_letters_of(&job.sinks)));
            }
            Box::pin(async move {
                let is_command = request.is_some();
                if is_command {
                    postpone_switch(&mut job).await?; // Acts on the earlier coordinator while that has the state.
                }
                let splits = Arc::new(Splits::new(job, stop, readiness, health));
                let runner = DynRunner::new(splits.clone(), request, is_embedded);
                if is_command { source.run_command(runner, &splits).await } else { source.run(runner, &splits).await }
            })
        };
        let result = reported(in_job_span(job_name, process.run(Box::new(start_job)))).await;
        result.map_err(|error| error.with_usage(&usage))
    }
}

/// Fails if another host could not continue a job that has a standby, or its state in the destination.
fn choose_state_store(
    settings: &mut Settings,
    process: &Process,
    sinks: &JobSinks,
    steps: &DynSteps,
) -> Result<(), Cause> {
    let in_state_dir = |dir: &PathBuf| -> Arc<dyn StateStore> { Arc::new(StateDirectory::new(dir.join("state"))) };
    let configured = settings.config.state_store.clone();
    settings.config.state_store = configured.clone().or(process.state_dir.as_ref().map(in_state_dir));
    settings.config.keeps_spare_snapshots = true; // A restored destination may need a superseded snapshot.
    let capabilities = sinks.capabilities();
    if !process.is_in_destination {
        if settings.is_standby {
            check_standby(process.state_dir.as_deref(), &process.durable_dirs, &capabilities, configured.as_ref())?;
        }
        return Ok(());
    }
    check_directories(&capabilities, configured.as_ref(), &process.durable_dirs)?;
    if configured.is_none() {
        let beside_output = capabilities.services.state_store.map(|create| create());
        settings.config.keeps_spare_snapshots = beside_output.as_ref().is_some_and(|store| store.outlives_restores());
        settings.earlier_store = std::mem::replace(&mut settings.config.state_store, beside_output);
    }
    let limit = steps().chain.states().iter().map(|state| state.max_bytes()).sum();
    check_state(limit, settings.config.state_store.is_some())?;
    Ok(())
}
