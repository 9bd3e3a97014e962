//! A program that reads the input itself and writes it to a `JobSink`, as `docs/guides/own-loop.md` describes.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::future::BoxFuture;
use ratified_runtime::{
    JobSink, RuntimeError, TwoPhaseSink,
    job::{Ended, JobError, JobState, StopHandle},
};
use tokio::time::sleep;

use super::{
    choices::Choice,
    direct_sink::direct,
    input::Record,
    link::Link,
    program::{Exit, Handles, STANDBY_TIMEOUT, coordinator_api, sink_options, with_audit},
    simulation::Sim,
    sources::{POLL_INTERVAL, fetch},
    staged_sink::Staged,
};

struct Loop {
    link: Link,
    stop: StopHandle,
    has_opened: AtomicBool,
    is_copying: AtomicBool,
    /// The program only opens the sink with `open_from_destination`, and closes it.
    repairs: bool,
}

/// Runs the program once with `open_from_destination`, and again while a fault interrupts it.
pub(super) async fn open_from_destination(sim: &Sim) -> Result<(), String> {
    let attempt = || async {
        let link = Link::new(sim, "repair");
        let program = Loop::new(&link, true);
        let result = tokio::select! {
            biased;
            () = link.crashed() => Err("it has crashed".to_owned()),
            result = link.clone().run(Box::pin(async move { program.run_with_sink().await })) => {
                result.map(drop).map_err(|error| error.to_string())
            }
        };
        sim.log(format!("{} opens from the destination: {result:?}", link.name));
        result
    };
    if attempt().await.is_ok() {
        return Ok(());
    }
    let was_calm = sim.calm_down().await;
    let result = attempt().await;
    sim.state().is_calm = was_calm;
    result
}

pub(super) fn start(link: &Link) -> (Handles, BoxFuture<'static, Exit>) {
    let program = Arc::new(Loop::new(link, false));
    let probed = program.clone();
    let observed = program.clone();
    let handles = Handles {
        stop: program.stop.clone(),
        is_ready: Box::new(move || probed.has_opened.load(Relaxed)),
        state: Box::new(move || observed.state()),
    };
    let main = async move {
        let result = program.run_with_sink().await;
        let text = result.as_ref().map_or_else(ToString::to_string, |ended| format!("{ended:?}"));
        Exit { result: result.map_err(|error| Some(JobError::Runtime(error))), text }
    };
    (handles, Box::pin(main))
}

impl Loop {
    fn new(link: &Link, repairs: bool) -> Self {
        Self {
            link: link.clone(),
            stop: StopHandle::new(),
            has_opened: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            repairs,
        }
    }

    async fn run_with_sink(&self) -> Result<Ended, RuntimeError> {
        let link = &self.link;
        match (link.sim.is_staged(), link.sim.has(Choice::TwoTables)) {
            (true, false) => self.run(Staged::new(link)).await,
            (true, true) => self.run(with_audit(link, Staged::new(link))).await,
            (false, false) => self.run(direct(link)).await,
            (false, true) => self.run(with_audit(link, direct(link))).await,
        }
    }

    fn state(&self) -> JobState {
        if self.link.life().is_dead {
            JobState::Ended
        } else if self.is_copying.load(Relaxed) {
            JobState::Active
        } else {
            JobState::Waiting
        }
    }

    /// Calls that can wait without a limit end with the process.
    async fn unless_stopped<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.stopped() => None,
            result = call => Some(result),
        }
    }

    async fn run<S: TwoPhaseSink<Record = Record>>(&self, sink: S) -> Result<Ended, RuntimeError> {
        let Self { link, .. } = self;
        let is_standby = link.sim.has(Choice::Standbys);
        let name = match link.sim.state().reloads {
            0 => "job".to_owned(),
            reloads => format!("job-{reloads}"),
        };
        let mut named = JobSink::named(&name, sink).standby(is_standby).standby_timeout(STANDBY_TIMEOUT);
        named = named.sink_options(sink_options(link));
        named = if link.sim.has(Choice::Coordinator) {
            named.coordinator_api(coordinator_api(link))
        } else {
            named.state_in_destination()
        };
        if self.repairs {
            return named.open_from_destination().await?.close().await.map(|()| Ended::Stopped);
        }
        let Some(mut sink) = self.unless_stopped(named.open()).await.transpose()? else { return Ok(Ended::Stopped) };
        self.has_opened.store(true, Relaxed);
        loop {
            self.is_copying.store(true, Relaxed);
            let copied = self.copy(&mut sink).await;
            self.is_copying.store(false, Relaxed);
            let error = match copied {
                Ok(ended) => return sink.close().await.map(|()| ended),
                Err(error) => error,
            };
            if !(error.is_temporary() || is_standby && matches!(error, RuntimeError::Fenced { .. })) {
                return Err(error);
            }
            link.sim.log(format!("{} reopens after: {error}", link.name));
            if self.unless_stopped(sink.reopen()).await.transpose()?.is_none() {
                return Ok(Ended::Stopped);
            }
        }
    }

    async fn copy<S: TwoPhaseSink<Record = Record>>(&self, sink: &mut JobSink<S>) -> Result<Ended, RuntimeError> {
        let Self { link, .. } = self;
        let max_records = if link.sim.has(Choice::TinySizes) { 5 } else { 100 };
        let mut position = sink.committed_position()?.unwrap_or(0);
        while !self.stop.is_stopped() {
            let input = fetch(link).await.unwrap_or_default();
            let inputs = position..input.count.min(position + max_records);
            if inputs.is_empty() {
                sink.flush_commits().await?;
                link.sim.acknowledge(position, link);
                if input.has_ended {
                    return Ok(Ended::EndOfInput);
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
            for id in inputs.clone() {
                sink.write(Record::input(id)).await?;
            }
            position = inputs.end;
            sink.commit_position(&position).await?;
            self.note_decision(inputs);
        }
        Ok(Ended::Stopped)
    }

    /// "When `commit_position` returns, the decision is final", so no other commit may have these inputs.
    fn note_decision(&self, inputs: Range<u64>) {
        let sim = &self.link.sim;
        let mut state = sim.state();
        // A failover can undo a decision.
        if state.lost_writes_at >= Some(self.link.started_ms) {
            return;
        }
        let decided = &mut state.decided;
        if let Some(other) = decided.iter().find(|other| other.start < inputs.end && inputs.start < other.end) {
            sim.world.record_violation(format!("the inputs {inputs:?} are committed, and so are {other:?}"));
        }
        decided.push(inputs);
    }
}
