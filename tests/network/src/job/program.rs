//! The user's program: a job that is built from a seed's choices, with public calls only.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use ratified_protocol::{ShortText, TimeoutMs};
use ratified_runtime::{
    ApiOptions, BoxError, Cause, CoordinatorApi, JobSinkBuilder, TwoPhaseSink,
    composite::Composite,
    job::{
        Command, CommandOptions, CommandReport, CustomSource, DeadLetter, DeadLetterBudget, Ended, Job, JobBuilder,
        JobError, JobSource, JobState, Pipeline, RunError, State, StopHandle, Summary, Tick,
    },
    spi::Point,
};
use serde::{Deserialize, Serialize};

use super::{
    choices::Choice,
    direct_sink::direct,
    input::{Defect, Origin, Record},
    link::{Link, Server},
    records::state_store,
    simulation::Sim,
    sources::{self, Log},
    staged_sink::{Staged, note_decision},
    table::Audit,
};

pub(super) const STANDBY_TIMEOUT: Duration = Duration::from_secs(6);
const SHORT_DEADLINE: Duration = Duration::from_secs(5);
const DEFAULT_OPEN_DEADLINE: Duration = Duration::from_secs(60);
const TIMER_PERIOD: Duration = Duration::from_secs(2);
const LARGE_STATE_BYTES: usize = 17_000;
const SMALL_BUDGET_RECORDS: u64 = 6;
pub(super) const STATE_VERSION: u32 = 1;

/// How a copy's program has returned.
pub(super) struct Exit {
    pub(super) result: Result<Ended, Option<JobError>>,
    /// The summary or the error, as the program would print it.
    pub(super) text: String,
}

/// What a process manager can do with a copy.
pub(super) struct Handles {
    pub(super) stop: StopHandle,
    pub(super) is_ready: Box<dyn Fn() -> bool + Send>,
    pub(super) state: Box<dyn Fn() -> JobState + Send>,
}

/// A `JobBuilder` without its types.
pub(super) trait Program {
    fn start(self: Box<Self>) -> (Handles, BoxFuture<'static, Exit>);
    fn execute(
        self: Box<Self>,
        command: Command,
        options: CommandOptions,
    ) -> BoxFuture<'static, Result<CommandReport, RunError>>;
}

impl<J: JobSource, S: TwoPhaseSink> Program for JobBuilder<J, S> {
    fn start(self: Box<Self>) -> (Handles, BoxFuture<'static, Exit>) {
        let readiness = self.readiness();
        let health = self.health();
        let handles = Handles {
            stop: self.stop_handle(),
            is_ready: Box::new(move || readiness.is_ready()),
            state: Box::new(move || health.state()),
        };
        let exit = |result: Result<Summary, RunError>| match result {
            Ok(summary) => Exit { result: Ok(summary.ended), text: summary.to_string() },
            Err(error) => Exit { result: Err(error.job_error().cloned()), text: error.to_string() },
        };
        (handles, Box::pin(JobBuilder::run(*self).map(exit)))
    }

    fn execute(
        self: Box<Self>,
        command: Command,
        options: CommandOptions,
    ) -> BoxFuture<'static, Result<CommandReport, RunError>> {
        Box::pin(JobBuilder::execute(*self, command, options))
    }
}

pub(super) fn open_deadline(sim: &Sim) -> Duration {
    if sim.has(Choice::ShortDeadlines) { SHORT_DEADLINE } else { DEFAULT_OPEN_DEADLINE }
}

pub(super) fn coordinator_api(link: &Link) -> CoordinatorApi {
    let mut options = ApiOptions::default();
    if link.sim.has(Choice::ShortDeadlines) {
        options = options.request_timeout(SHORT_DEADLINE / 2).call_deadline(SHORT_DEADLINE);
    }
    CoordinatorApi::with_transport("http://coordinator", options, Arc::new(link.clone())).expect("a URL")
}

pub(super) fn sink_options(link: &Link) -> impl Fn(JobSinkBuilder<()>) -> JobSinkBuilder<()> + Send + Sync + use<> {
    let link = link.clone();
    move |options| {
        let Link { sim, name, .. } = &link;
        let observer = link.clone();
        let options = options.on_point(move |point| {
            observer.note_point(point);
            if point == Point::Decided {
                note_decision(&observer);
            }
        });
        let owner = ShortText::try_from(name.clone()).expect("a short name");
        let options = options.owner(owner).direct_commit(!sim.has(Choice::WriteAhead));
        if !sim.has(Choice::ShortDeadlines) {
            return options;
        }
        let timeout = TimeoutMs::try_from(SHORT_DEADLINE.as_millis() as u64).expect("a timeout");
        options.open_deadline(SHORT_DEADLINE).close_deadline(SHORT_DEADLINE).transaction_timeout(timeout)
    }
}

pub(super) fn build(link: &Link, state_version: u32) -> Box<dyn Program> {
    let state = State::version(state_version);
    if link.sim.is_stream() {
        add_steps(link, sources::stream(link), state)
    } else if link.sim.has(Choice::Paged) {
        add_steps(link, sources::paged(link), state)
    } else if link.sim.has(Choice::Channel) {
        add_steps(link, sources::channel(link), state)
    } else {
        add_steps(link, CustomSource::new(Log::new(link)), state)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Totals {
    sum: u64,
    last_id: u64,
    since_tick: u64,
    padding: String,
}

fn add_steps<J: JobSource<Value = Record>>(link: &Link, source: J, state: State<Totals>) -> Box<dyn Program> {
    let sim = &link.sim;
    let job = Job::named(if link.life().is_renamed { "renamed" } else { "job" }).source(source);
    if sim.has(Choice::NoSteps) {
        return add_sinks(link, job);
    }
    let parser = link.clone();
    let mut job = job.parse(move |record| validate(&parser, *record, Defect::Parse));
    let padding = if sim.has(Choice::LargeState) { LARGE_STATE_BYTES } else { 0 };
    let add = move |totals: &mut Totals, record: Record, emit: &mut Vec<Record>| {
        totals.sum += record.id + 1;
        totals.last_id = record.id;
        totals.since_tick += 1;
        totals.padding = "x".repeat(padding);
        emit.push(Record { value: totals.sum, ..record });
        Ok(())
    };
    if sim.has(Choice::FlatMap) {
        job = job.flat_map(|record| (0..(record.id + 1) % 4).map(move |value| Record { value, ..record }));
    } else if sim.has(Choice::Timer) {
        job = job.stateful_with_timer(state, add, TIMER_PERIOD, on_timer);
    } else if !sim.has(Choice::Flaky) {
        job = job.stateful(state, add);
    }
    if sim.has(Choice::Flaky) || sim.has(Choice::StatefulThenFlaky) {
        let caller = link.clone();
        job = job.map_async(2, move |record| look_up(caller.clone(), record));
    }
    add_sinks(link, job)
}

fn validate(link: &Link, record: Record, defect: Defect) -> Result<Record, BoxError> {
    if link.sim.defect(record) == Some(defect) {
        link.note_bad_record(record);
        return Err(Cause::invalid_record("bad record in a step").into());
    }
    Ok(record)
}

async fn look_up(link: Link, record: Record) -> Result<Record, BoxError> {
    let sim = &link.sim;
    // `skip` passes an input that keeps failing, so the runbook rules it out during an outage.
    if !link.life().is_skipping {
        link.request(Server::Lookup, async {}).await?;
        if !sim.state().is_calm && sim.one_in(25) {
            return Err(link.fault("the lookup has failed").into());
        }
    }
    validate(&link, record, Defect::Step)
}

fn on_timer(totals: &mut Totals, _: Tick, emit: &mut Vec<Record>) -> Result<(), BoxError> {
    if totals.since_tick > 0 {
        emit.push(Record { id: totals.last_id, origin: Origin::Timer, value: totals.since_tick });
        totals.since_tick = 0;
    }
    Ok(())
}

fn add_sinks<J: JobSource, const IS_SOURCE: bool>(
    link: &Link,
    job: Pipeline<J, Record, IS_SOURCE>,
) -> Box<dyn Program> {
    let sim = &link.sim;
    let direct_output = || direct(link).trial(sim.has(Choice::WriteAhead));
    match (sim.is_staged(), sim.has(Choice::TwoTables)) {
        (true, false) => configure(link, job.sink(Staged::new(link)), Staged::new(link)),
        (true, true) => configure(link, job.sink(with_audit(link, Staged::new(link))), Staged::new(link)),
        (false, false) => configure(link, job.sink(direct_output()), direct(link)),
        (false, true) => configure(link, job.sink(with_audit(link, direct_output())), direct(link)),
    }
}

pub(super) fn with_audit(link: &Link, output: impl TwoPhaseSink<Record = Record>) -> Composite<Record> {
    Composite::builder()
        .member("output", output, |record: &Record, rows| rows.push(*record))
        .member("audit", Staged::new(link), |record: &Record, rows| rows.push(Audit(*record)))
        .build()
        .expect("distinct members")
}

fn configure<J: JobSource, S: TwoPhaseSink>(
    link: &Link,
    mut job: JobBuilder<J, S>,
    letters: impl TwoPhaseSink<Record = DeadLetter>,
) -> Box<dyn Program> {
    let sim = &link.sim;
    if sim.has(Choice::DeadLetters) {
        job = job.dead_letters(letters);
    }
    if sim.has(Choice::Coordinator) {
        job = job.coordinator_api(coordinator_api(link)).state_store(state_store(link));
    } else {
        job = job.state_in_destination();
    }
    if sim.has(Choice::TinySizes) {
        job = job.checkpoint_records(5).batch_records(2).replay_buffer_bytes(600);
    }
    if sim.has(Choice::ExceededBudget) {
        job = job.dead_letter_budget(DeadLetterBudget::default().max_percent(25).min_records(SMALL_BUDGET_RECORDS));
    }
    job = job.sink_options(sink_options(link));
    if link.life().is_renamed {
        return Box::new(job.stop_on_signals(false).with_commands());
    }
    job = job.standby(sim.has(Choice::Standbys)).standby_timeout(STANDBY_TIMEOUT);
    if sim.has(Choice::HandsOver) {
        job = job.hand_over_after(STANDBY_TIMEOUT / 2);
    }
    Box::new(job.park_on_error(sim.has(Choice::Parks)).stop_on_signals(false).with_commands())
}
