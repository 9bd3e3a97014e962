//! Creates a supervised driver for each split of a job, and sums their results.
//!
//! A job without partitions has no `Split`, and runs as the *whole job* under its own name.

use std::sync::{Arc, Mutex, PoisonError, atomic::AtomicBool};

use tokio::{sync::OnceCell, time::Instant};

use super::{
    control::Control,
    outcome::{RunError, Summary},
    prepare::prepare,
    progress_line::ProgressLine,
    standby::take_turns,
    supervisor::Supervisor,
    turn::run_supervisor,
};
use crate::{
    boxed::boxed,
    commit::Loss,
    connector::{
        Notices, Rows, SourceCapabilities,
        erased::{DynSink, DynSource},
    },
    job::{
        Ended, Health, JobError, Readiness, StopHandle,
        advice::{Advisor, diagnosis::loss_of, message::Line},
        checks::redriven::check_redriven,
        definition::{Definition, clients::redrive_client, split::Split},
        driver::{Driver, config::JobConfig},
        progress::{Reporter, active_gauge, client_gauge},
        rejects::Siblings,
        repeat::Repeatability,
    },
};

pub(in crate::job) struct Splits {
    pub(in crate::job) job: Arc<Definition>,
    pub(in crate::job) advisor: Arc<Advisor>,
    pub(in crate::job) stop: StopHandle,
    pub(in crate::job) readiness: Readiness,
    pub(in crate::job) notices: Notices,
    /// Until a split has opened, an unreachable server is more likely a wrong address than an outage.
    pub(in crate::job) has_opened: Arc<AtomicBool>,
    pub(super) control: Control,
    summary: Mutex<Summary>,
    siblings: Siblings,                // Counts the inputs of all splits together.
    redriven_check: Arc<OnceCell<()>>, // The destination has not lost the rows that `redrive` wrote.
    progress_line: Option<Arc<ProgressLine>>,
}

impl Splits {
    pub(in crate::job) fn new(job: Definition, stop: StopHandle, readiness: Readiness, health: Health) -> Self {
        let job = Arc::new(job);
        let shows_progress = job.settings.shows_progress && job.settings.on_progress.is_none();
        Self {
            advisor: Arc::new(Advisor::new(job.clone())),
            control: Control::new(job.clone(), health),
            summary: Mutex::new(Summary::new(job.name.clone())),
            job,
            stop,
            readiness,
            notices: Notices::default(),
            has_opened: Arc::default(),
            siblings: Siblings::default(),
            redriven_check: Arc::default(),
            progress_line: shows_progress.then(ProgressLine::on_terminal).flatten().map(Arc::new),
        }
    }

    /// `run_source` calls [`run_split`](Self::run_split) once, or once per partition.
    pub(in crate::job) async fn run(
        &self,
        run_source: impl Future<Output = Result<(), JobError>>,
    ) -> Result<Summary, RunError> {
        let started = Instant::now();
        let fenced =
            client_gauge(self.job.name.as_str(), "ratified_job_fenced", "1 if another instance took the job over.");
        fenced.set(0);
        active_gauge(self.job.name.as_str()).set(1);
        let check_and_run = async {
            tokio::select! {
                biased;
                checked = boxed(self.start()) => checked?,
                () = self.stop.stopped() => {
                    // The source may be bounded, and a script must not take this for a finished load.
                    self.update_summary(|summary| summary.has_unread_input = true);
                    return Ok(());
                }
            }
            run_source.await
        };
        let run_and_explain = async {
            let Err(error) = check_and_run.await else { return Ok(()) };
            active_gauge(self.job.name.as_str()).set(0);
            let error = self.explain(error).await;
            fenced.set(u8::from(error.is_fenced()));
            boxed(self.end_with(error)).await
        };
        let result = tokio::select! {
            biased;
            result = run_and_explain => result,
            never = boxed(self.control.watch()) => match never {},
        };
        if result.is_ok() && !self.stop.is_stopped() {
            // The end of the input resolves an earlier stop, even if nothing was left to commit.
            self.control.activity.committed();
        }
        self.save_stop().await;
        result?;
        Ok(self.final_summary(started))
    }

    fn final_summary(&self, started: Instant) -> Summary {
        let summary = self.update_summary(|summary| summary.clone());
        let ended = match summary.report {
            Some((ended, _)) => ended,
            None if self.stop.is_stopped() => Ended::Stopped,
            None => Ended::EndOfInput,
        };
        let of_sinks = self.job.sinks.capabilities().services.notices;
        let notices = of_sinks.iter().chain([&self.notices]).flat_map(Notices::take).collect();
        let summary = Summary { ended, notices, elapsed: started.elapsed(), ..summary };
        tracing::info!("{summary}");
        summary
    }

    pub(in crate::job) async fn explain(&self, error: JobError) -> RunError {
        let facts = self.advisor.facts_of(&error).await;
        RunError::of(error, &facts).with_usage(&self.job.settings.usage)
    }

    fn update_summary<T>(&self, change: impl FnOnce(&mut Summary) -> T) -> T {
        change(&mut self.summary.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A partition has no standby, because its source moves it between the copies.
    pub(in crate::job) async fn run_split(
        &self,
        mut source: Box<dyn DynSource>,
        split: Option<Split>,
    ) -> Result<(), JobError> {
        source.exclude(&self.job.own_files());
        let capabilities = source.capabilities();
        let is_whole_job = split.is_none();
        let has_resumed = split.as_ref().and_then(|split| split.has_resumed);
        let takes_turns = is_whole_job && self.job.settings.can_wait(); // It has a standby, or parks.
        if !takes_turns {
            self.prepare_split(&mut *source, split.as_ref()).await?;
        }
        let mut counted = CountedSupervisor { supervisor: self.supervisor(source, split), splits: self, has_resumed };
        let found_nothing = counted.supervisor.driver.reporter.found_nothing.clone();
        let warn_if_empty = async {
            found_nothing.notified().await;
            if is_whole_job && let Some(hint) = self.reload_hint(capabilities).await {
                tracing::warn!(job = %self.job.name, "there is no new input, and {hint}");
            }
            std::future::pending().await
        };
        let supervisor = &mut counted.supervisor;
        let run = if takes_turns {
            boxed(take_turns(self, supervisor))
        } else {
            boxed(run_supervisor(supervisor, self.job.settings.parks))
        };
        let result = tokio::select! {
            biased;
            result = run => result,
            never = boxed(warn_if_empty) => never,
        };
        let report = match result {
            Ok(report) => report,
            Err(error) => return Err(self.examine(error, &mut counted.supervisor).await),
        };
        let ended = report.as_ref().map(|report| report.ended);
        if is_whole_job && ended == Some(Ended::EndOfInput) && counted.supervisor.driver.reporter.has_nothing_new() {
            let hint = boxed(self.reload_hint(capabilities)).await;
            self.update_summary(|summary| summary.reload_hint = hint);
        }
        self.update_summary(|summary| {
            summary.has_unread_input |= capabilities.is_bounded && ended.is_none_or(|ended| ended == Ended::Stopped);
            let Some(report) = report else { return };
            summary.waiting_files += report.waiting_files;
            if is_whole_job {
                summary.report = Some((report.ended, (self.job.source_type.typed_report)(report)));
            }
        });
        Ok(())
    }

    /// Runs the start checks, unless a stop interrupts them.
    async fn prepare_split(&self, source: &mut dyn DynSource, split: Option<&Split>) -> Result<(), JobError> {
        let (client, stop) = split.map_or((&self.job.name, &self.stop), |split| (&split.client, &split.stop));
        let prepared = tokio::select! {
            biased;
            () = stop.stopped() => Ok(()),
            prepared = boxed(prepare(&self.job, &mut *source, client, self.job.sink_builder(split))) => prepared,
        };
        let Err(error) = prepared else { return Ok(()) };
        Err(self.advisor.examine(error, client, (*client == self.job.name).then_some(&mut *source as _)).await)
    }

    /// Collects the facts about an error while the source is at hand.
    pub(super) async fn examine(&self, error: JobError, supervisor: &mut Supervisor) -> JobError {
        // A copy that has failed its start checks may have the wrong destination.
        if !self.job.settings.can_wait() || self.control.has_turn() {
            self.note_restore(&error).await;
        }
        let client = supervisor.driver.client.clone();
        let mut source = supervisor.driver.source().lock_owned().await;
        self.advisor.examine(error, &client, (client == self.job.name).then_some(&mut **source as _)).await
    }

    /// A job without a disk goes back with its destination, so its *witness* stores how far it had come.
    pub(super) async fn note_restore(&self, error: &JobError) {
        let is_restore = loss_of(error) == Some(Loss::DestinationBehind);
        if let Some(witness) = self.job.witness.get().filter(|_| is_restore) {
            witness.record_restore().await;
        }
    }

    /// For a job that has nothing to do: how to load its input again, if the destination is empty.
    async fn reload_hint(&self, source: SourceCapabilities) -> Option<String> {
        let can_repeat = Repeatability::of(source);
        if !can_repeat.after_restart() || source.states_its_start() || self.job.rows().await != Rows::None {
            return None;
        }
        // `in_parts` is false for a source with transactions of its own, which cannot seek to its start.
        let command = if can_repeat.in_parts() { "seek --to start" } else { "reset" };
        let remedies = [Line::command("To load the input again", command), Line::DeleteAll];
        let remedy = remedies.iter().find_map(|line| line.text(&self.job.settings.usage));
        let remedy = remedy.unwrap_or_else(|| "Loading the input again needs the commands of run_cli()".to_owned());
        Some(format!("the destination is empty. {remedy}"))
    }

    fn supervisor(&self, source: Box<dyn DynSource>, split: Option<Split>) -> Supervisor {
        let mut sink = self.job.sink_builder(split.as_ref());
        sink.settings.has_stated_start =
            source.capabilities().states_its_start() || self.job.settings.requires_position == Some(false);
        let is_whole_job = split.is_none();
        let split = split.unwrap_or_else(|| Split::new(self.job.name.clone(), self.stop.clone()));
        let mut reporter = Reporter::default();
        reporter.activity = self.control.activity.clone();
        if let Some(observer) = self.job.settings.on_progress.clone() {
            reporter.hook =
                Some(Box::new(move |progress| observer.lock().unwrap_or_else(PoisonError::into_inner)(progress)));
        } else if let Some(line) = self.progress_line.clone() {
            let mut earlier = None;
            reporter.hook =
                Some(Box::new(move |progress| line.update(earlier.replace(progress.clone()).as_ref(), progress)));
        }
        let config = JobConfig { siblings: self.siblings.member(), ..self.job.settings.config.clone() };
        let mut driver =
            Driver::new(split.client, source, self.job.transformation(), sink, config, reporter, split.stop);
        driver.is_whole_job = is_whole_job;
        driver.witness = self.job.witness.get().cloned();
        let mut supervisor = Supervisor::new(driver, self.job.settings.retry, self.has_opened.clone(), split.epoch);
        supervisor.readiness = self.readiness.clone();
        if let Some(client) = redrive_client(&self.job.name) {
            let builder = self.job.sink_builder(None);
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
}

/// Adds a split's totals to the summary, also when its future is dropped.
struct CountedSupervisor<'a> {
    supervisor: Supervisor,
    splits: &'a Splits,
    /// Known in advance for a split whose position this process has written.
    has_resumed: Option<bool>,
}

impl Drop for CountedSupervisor<'_> {
    fn drop(&mut self) {
        let Driver { reporter, earlier_destination, .. } = &self.supervisor.driver;
        let totals = reporter.committed;
        self.splits.update_summary(|summary| {
            summary.records_in += totals.rows_in;
            summary.records_out += totals.rows_out;
            summary.dead_letters += totals.rejected;
            summary.commits += totals.commits;
            summary.restarts += reporter.restarts;
            summary.earlier_destination = summary.earlier_destination.take().or(earlier_destination.clone());
            summary.resumed |= self.has_resumed.unwrap_or(reporter.has_resumed);
        });
    }
}
