//! Creates a supervised driver for each split of a named job, and sums their results.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, atomic::AtomicBool};

use ratified_protocol::ClientName;
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout},
};

use super::{
    launch::Context,
    outcome::{RunError, Summary},
    progress_line::ProgressLine,
    standby::Standby,
    supervisor::Supervisor,
};
use crate::{
    boxed::boxed,
    client::pending::MemoryStore,
    commit::DynSinkBuilder,
    connector::{
        IndexStorage, Notices, Rows, SourceCapabilities,
        erased::{DynSink, DynSource, Position},
    },
    job::{
        Ended, JobError, JobReport, OwnFiles,
        advice::{
            diagnosis::{REQUEST_TIMEOUT, stop_of},
            explain,
            message::Line,
            remedy::{Facts, Stop},
        },
        builder::{named::DynJobSource, runner::DynRunner},
        checks::redriven::check_redriven,
        commands::Request,
        definition::{DynSteps, SourceType, clients::redrive_client, settings::Settings, split::Split},
        driver::{Driver, config::JobConfig, witness::Witness},
        progress::{Reporter, active_gauge},
        rejects::{JobSinks, Siblings, Transformation},
        state,
    },
    sink::JobSinkBuilder,
};

pub(in crate::job) struct Splits {
    pub(in crate::job) name: ClientName,
    pub(in crate::job) source_type: SourceType,
    steps: DynSteps,
    pub(in crate::job) sinks: Arc<JobSinks>,
    pub(in crate::job) settings: Settings,
    pub(in crate::job) context: Context,
    summary: Mutex<Summary>,
    pub(in crate::job) notices: Notices,
    pub(in crate::job) has_opened: Arc<AtomicBool>,
    siblings: Siblings,
    pub(in crate::job) witness: OnceLock<Arc<Witness>>,
    /// The facts about the stop that was diagnosed last.
    facts: Mutex<Option<(Option<Stop>, Facts)>>,
    redriven_check: Arc<OnceCell<()>>,
    progress_line: Option<Arc<ProgressLine>>,
}

impl Splits {
    pub(in crate::job) fn new(
        name: ClientName,
        source_type: SourceType,
        steps: DynSteps,
        sinks: JobSinks,
        settings: Settings,
        context: Context,
    ) -> Self {
        let summary = Mutex::new(Summary::new(name.clone()));
        let shows_progress = settings.shows_progress && settings.on_progress.is_none();
        Self {
            progress_line: shows_progress.then(ProgressLine::on_terminal).flatten().map(Arc::new),
            name,
            source_type,
            steps,
            sinks: Arc::new(sinks),
            settings,
            context,
            summary,
            notices: Notices::default(),
            has_opened: Arc::default(),
            siblings: Siblings::default(),
            witness: OnceLock::new(),
            facts: Mutex::default(),
            redriven_check: Arc::default(),
        }
    }

    pub(in crate::job) async fn run(self, source: Box<dyn DynJobSource>) -> Result<Summary, RunError> {
        let (this, started) = (Arc::new(self), Instant::now());
        let fenced = metrics::gauge!(description: "1 if another instance took the job over.", "ratified_job_fenced", "client" => this.name.to_string());
        fenced.set(0);
        active_gauge(this.name.as_str()).set(1);
        let runner = DynRunner::new(this.clone(), None);
        let run = async {
            tokio::select! {
                biased;
                checked = boxed(this.check_required_position()) => checked?,
                () = this.context.stop.stopped() => {
                    // The source has not said whether it is bounded, and a script must not take this for a finished load.
                    this.update(|summary| summary.has_unread_input = true);
                    return Ok(());
                }
            }
            source.run(runner).await
        };
        if let Err(error) = run.await {
            active_gauge(this.name.as_str()).set(0);
            let error = this.explain(error).await;
            fenced.set(u8::from(error.is_fenced()));
            return Err(error);
        }
        let summary = this.update(|summary| summary.clone());
        let ended = match summary.report {
            Some((ended, _)) => ended,
            None if this.context.stop.is_stopped() => Ended::Stopped,
            None => Ended::EndOfInput,
        };
        let of_sinks = this.sinks.capabilities().services.notices;
        let notices = of_sinks.iter().chain([&this.notices]).flat_map(Notices::take).collect();
        let summary = Summary { ended, notices, elapsed: started.elapsed(), ..summary };
        tracing::info!("{summary}");
        Ok(summary)
    }

    /// Carries out a command. Its result is in the request.
    pub(in crate::job) async fn operate(
        mut self,
        source: Box<dyn DynJobSource>,
        request: Arc<Request>,
    ) -> Result<Summary, RunError> {
        let summary = Summary::new(self.name.clone());
        self.postpone_switch().await?;
        let this = Arc::new(self);
        match source.operate(DynRunner::new(this.clone(), Some(request))).await {
            Ok(()) => Ok(summary),
            Err(error) => Err(this.explain(error).await),
        }
    }

    /// Keeps the facts about an error for its message, while the source is at hand.
    pub(in crate::job) async fn examine(
        &self,
        error: JobError,
        client: &ClientName,
        mut source: Option<&mut dyn DynSource>,
    ) -> JobError {
        let mut facts = boxed(self.diagnose(&error, client, source.as_deref_mut().map(|source| source as _))).await;
        if let Some(source) = source.filter(|_| explain(&error, &facts).needs_relocate()) {
            facts.lacks_relocate = timeout(REQUEST_TIMEOUT, source.lacks_relocate()).await.unwrap_or(false);
        }
        if stop_of(&error).is_some() || facts.lacks_relocate {
            *self.facts.lock().unwrap_or_else(PoisonError::into_inner) = Some((stop_of(&error), facts));
        }
        error
    }

    async fn explain(&self, error: JobError) -> RunError {
        let known = self.facts.lock().unwrap_or_else(PoisonError::into_inner).take();
        let facts = match known.filter(|(stop, _)| *stop == stop_of(&error)) {
            Some((_, facts)) => facts,
            None => boxed(self.diagnose(&error, &self.name, None)).await,
        };
        RunError::of(error, &facts)
    }

    fn update<T>(&self, change: impl FnOnce(&mut Summary) -> T) -> T {
        change(&mut self.summary.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A partition has no standby, because its source moves it between the copies.
    pub(in crate::job) async fn run_split(
        &self,
        source: Box<dyn DynSource>,
        split: Option<Split>,
    ) -> Result<(), JobError> {
        let Some(timing) = self.settings.standby().filter(|_| split.is_none()) else {
            return self.supervise(source, split, None).await;
        };
        let mut standby = Standby::new(self, timing);
        let result = boxed(self.supervise(source, split, Some(&mut standby))).await;
        standby.release().await;
        result
    }

    async fn supervise(
        &self,
        mut source: Box<dyn DynSource>,
        split: Option<Split>,
        mut standby: Option<&mut Standby<'_>>,
    ) -> Result<(), JobError> {
        source.exclude(&self.own_files());
        let (capabilities, is_whole_job) = (source.capabilities(), split.is_none());
        let has_resumed = split.as_ref().and_then(|split| split.has_resumed);
        let (client, stop) =
            split.as_ref().map_or((&self.name, &self.context.stop), |split| (&split.client, &split.stop));
        let client = client.clone();
        let prepare = match &mut standby {
            Some(standby) => boxed(standby.take(&mut *source)),
            None => boxed(self.prepare(&mut *source, &client, self.sink_builder(split.as_ref()))),
        };
        let prepared = tokio::select! {
            biased;
            () = stop.stopped() => Ok(()),
            prepared = prepare => prepared,
        };
        let is_alone = client == self.name;
        if let Err(error) = prepared {
            return Err(self.examine(error, &client, is_alone.then_some(&mut *source as _)).await);
        }
        let mut counted = Counted { supervisor: self.supervisor(source, split), splits: self, has_resumed };
        let found_nothing = counted.supervisor.driver.reporter.found_nothing.clone();
        let warn_if_empty = async {
            found_nothing.notified().await;
            if is_whole_job && let Some(hint) = self.reload_hint(capabilities).await {
                tracing::warn!(job = %self.name, "there is no new input, and {hint}");
            }
            std::future::pending().await
        };
        let run = match standby {
            Some(standby) => boxed(standby.run(&mut counted.supervisor)),
            None => boxed(counted.supervisor.run()),
        };
        let result = tokio::select! {
            biased;
            result = run => result,
            never = boxed(warn_if_empty) => never,
        };
        let report = match result {
            Ok(report) => report,
            Err(error) => {
                self.note_restore(&error).await;
                let mut source = counted.supervisor.driver.source().lock_owned().await;
                return Err(self.examine(error, &client, is_alone.then_some(&mut **source as _)).await);
            }
        };
        let has_ended = report.as_ref().is_some_and(|report| report.ended == Ended::EndOfInput);
        if is_whole_job && has_ended && counted.supervisor.driver.reporter.has_nothing_new() {
            let hint = boxed(self.reload_hint(capabilities)).await;
            self.update(|summary| summary.reload_hint = hint);
        }
        self.add_report(report, capabilities.is_bounded, is_whole_job);
        Ok(())
    }

    fn add_report(&self, report: Option<JobReport<Position>>, is_bounded: bool, is_whole_job: bool) {
        self.update(|summary| {
            summary.has_unread_input |=
                is_bounded && report.as_ref().is_none_or(|report| report.ended == Ended::Stopped);
            summary.waiting_files += report.as_ref().map_or(0, |report| report.waiting_files);
            if let Some(report) = report.filter(|_| is_whole_job) {
                summary.report = Some((report.ended, (self.source_type.typed_report)(report)));
            }
        });
    }

    /// For a job that has nothing to do: how to load its input again, if the destination is empty.
    async fn reload_hint(&self, source: SourceCapabilities) -> Option<String> {
        if source.is_read_once || source.states_its_start() || self.rows().await != Rows::None {
            return None;
        }
        let command = if source.has_boundaries { "reset" } else { "seek --to start" };
        let remedies = [Line::command("To load the input again", command), Line::DeleteAll];
        let remedy = remedies.iter().find_map(|line| line.shown(&self.settings.usage));
        let remedy = remedy.unwrap_or_else(|| "Loading the input again needs the commands of run_cli()".to_owned());
        Some(format!("the destination is empty. {remedy}"))
    }

    /// `false` if the job keeps its state in the destination.
    pub(in crate::job) fn has_coordinator(&self) -> bool {
        self.context.options.authority.coordinator().is_some()
    }

    pub(in crate::job) fn own_files(&self) -> OwnFiles {
        let clients: Vec<_> = redrive_client(&self.name).into_iter().chain([self.name.clone()]).collect();
        let capabilities = self.sinks.capabilities();
        let mut own = OwnFiles::new(&clients, &capabilities, self.context.state_dir.as_deref());
        let storage = |store| IndexStorage {
            store,
            prefix: state::prefix(self.name.as_str()),
            durable_dirs: self.context.durable_dirs.clone(),
        };
        if !self.has_coordinator() {
            own.index = Some(storage(self.settings.config.state_store.clone()));
        } else {
            let configured = self.settings.config.state_store.clone().filter(|store| store.local_directory().is_none());
            own.earlier_index = Some(storage(configured.or(capabilities.services.state_store.map(|create| create()))));
        }
        own
    }

    pub(in crate::job) fn sink_builder(&self, split: Option<&Split>) -> DynSinkBuilder {
        let JobSinkBuilder { authority, mut pending, mut settings, .. } = self.context.options.clone();
        if let Some(split) = split {
            // A partition moves between processes, so it must hold no file lock.
            pending = Arc::new(MemoryStore::new());
            settings.first_start |= split.first_start;
            settings.generation = split.generation.or(settings.generation);
            settings.owner = split.owner.clone().unwrap_or(settings.owner);
        }
        DynSinkBuilder { sink: self.sinks.clone(), authority, pending, settings }
    }

    fn supervisor(&self, source: Box<dyn DynSource>, split: Option<Split>) -> Supervisor {
        let mut sink = self.sink_builder(split.as_ref());
        sink.settings.has_stated_start = source.capabilities().states_its_start();
        let is_whole_job = split.is_none();
        let split = split.unwrap_or_else(|| Split::new(self.name.clone(), self.context.stop.clone()));
        let mut reporter = Reporter::default();
        if let Some(observer) = self.settings.on_progress.clone() {
            reporter.hook =
                Some(Box::new(move |progress| observer.lock().unwrap_or_else(PoisonError::into_inner)(progress)));
        } else if let Some(line) = self.progress_line.clone() {
            let mut earlier = None;
            reporter.hook =
                Some(Box::new(move |progress| line.update(earlier.replace(progress.clone()).as_ref(), progress)));
        }
        let config = JobConfig { siblings: self.siblings.member(), ..self.settings.config.clone() };
        let mut driver = Driver::new(split.client, source, self.transformation(), sink, config, reporter, split.stop);
        driver.is_whole_job = is_whole_job;
        driver.witness = self.witness.get().cloned();
        let mut supervisor =
            Supervisor::new(driver, self.settings.retry, split.reclaim_after, self.has_opened.clone(), split.epoch);
        supervisor.readiness = self.context.readiness.clone();
        if let Some(client) = redrive_client(&self.name) {
            let builder = self.sink_builder(None);
            let once = self.redriven_check.clone();
            supervisor.start_check = Some(Box::new(move |follows_outage| {
                let check = check_redriven(builder.clone(), client.clone());
                let once = once.clone();
                // An outage may have been a failover. Otherwise one split checks for all.
                Box::pin(async move {
                    if follows_outage { check.await } else { once.get_or_try_init(|| check).await.map(drop) }
                })
            }));
        }
        supervisor
    }

    pub(in crate::job) fn transformation(&self) -> Transformation {
        Transformation::named((self.steps)(), self.source_type.dead_letter, self.sinks.items, self.sinks.has_letters())
    }
}

/// Adds a split's totals to the summary, also when its future is dropped.
struct Counted<'a> {
    supervisor: Supervisor,
    splits: &'a Splits,
    /// Known in advance for a split whose position this process has written.
    has_resumed: Option<bool>,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let totals = self.supervisor.totals();
        self.splits.update(|summary| {
            summary.records_in += totals.rows_in;
            summary.records_out += totals.rows_out;
            summary.dead_letters += totals.rejected;
            summary.commits += totals.commits;
            summary.restarts += self.supervisor.driver.reporter.restarts;
            summary.earlier_destination = summary.earlier_destination.take().or(self.supervisor.earlier_destination());
            summary.resumed |= self.has_resumed.unwrap_or_else(|| self.supervisor.driver.reporter.has_resumed());
        });
    }
}
