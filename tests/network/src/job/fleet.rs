//! The running copies of the job, and the process manager that restarts them.

use std::{future::poll_fn, task::Poll};

use futures_util::future::BoxFuture;
use ratified_runtime::job::{Ended, Health, Interruption, JobState, Readiness, RunError, StopHandle, Summary};
use tokio::task::JoinHandle;

use super::{
    choices::Choice,
    link::Link,
    program::{self, STATE_VERSION},
    simulation::{Checked, Sim, sleep_ms},
    stops::{Advice, Remedy, is_fenced, predict, predict_parking},
};

/// The job's `close_deadline`, the longest freeze, and the time to release a heartbeat.
const STOP_LIMIT_MS: u64 = 60_000;
pub(super) const POLL_MS: u64 = 50;

/// A copy of the job. Dropping it kills it.
pub(super) struct Process {
    pub(super) link: Link,
    pub(super) stop: StopHandle,
    pub(super) readiness: Readiness,
    pub(super) health: Health,
    was_ready: bool,
    /// The last parking that the operator has seen.
    parking: Option<Interruption>,
    pub(super) task: JoinHandle<Result<Summary, RunError>>,
}

impl Process {
    pub(super) fn start(sim: &Sim, state_version: u32) -> Self {
        let link = Link::new(sim, "copy");
        sim.log(format!("{} starts", link.name));
        let program = program::build(&link, state_version);
        let (stop, readiness, health) = program.handles();
        let task = tokio::spawn(run_as(link.clone(), program.run()));
        Self { link, stop, readiness, health, was_ready: false, parking: None, task }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.link.life().is_dead = true;
        self.task.abort();
    }
}

/// Polls the main task only while its process is not frozen. Background tasks stop at their next I/O.
async fn run_as<T>(link: Link, mut main: BoxFuture<'static, T>) -> T {
    loop {
        link.until_running().await;
        let until_frozen =
            poll_fn(
                |context| {
                    if link.frozen_for_ms() > 0 { Poll::Ready(None) } else { main.as_mut().poll(context).map(Some) }
                },
            );
        if let Some(result) = until_frozen.await {
            link.life().is_dead = true;
            return result;
        }
    }
}

pub(super) struct Fleet {
    pub(super) sim: Sim,
    /// The oldest first.
    pub(super) copies: Vec<Process>,
    /// A copy has exited at the end of the input.
    pub(super) has_finished: bool,
}

impl Fleet {
    pub(super) fn new(sim: &Sim) -> Self {
        Self { sim: sim.clone(), copies: Vec::new(), has_finished: false }
    }

    pub(super) fn start_copy(&mut self) {
        self.copies.push(Process::start(&self.sim, STATE_VERSION));
    }

    pub(super) fn start_missing_copies(&mut self) {
        let wanted = if self.sim.has(Choice::Standbys) { 3 } else { 1 };
        while self.copies.len() < wanted && !self.has_finished {
            self.start_copy();
        }
    }

    /// The index of a random copy, which is most often the one that wrote last.
    pub(super) fn victim(&self) -> usize {
        match self.copies.iter().position(|copy| copy.link.name == self.sim.state().writer) {
            Some(writer) if self.sim.one_in(2) => writer,
            _ => self.sim.world.roll(self.copies.len() as u64) as usize,
        }
    }

    /// Removes the copies that have exited. Returns the command that one of their errors advises.
    pub(super) async fn reap(&mut self) -> Checked<Option<Advice>> {
        let mut advised = self.read_parkings()?;
        while let Some(index) = self.copies.iter().position(|copy| copy.task.is_finished()) {
            let mut copy = self.copies.remove(index);
            let name = &copy.link.name;
            match (&mut copy.task).await.map_err(|panic| format!("{name}: {panic}"))? {
                Ok(summary) => {
                    self.sim.log(format!("{name} exits: {summary}"));
                    if summary.ended == Ended::EndOfInput && self.sim.input.borrow().has_ended {
                        self.has_finished = true;
                    } else if !copy.stop.is_stopped() {
                        return Err(format!("{name} has exited before the end of its input"));
                    }
                }
                Err(error) => {
                    self.sim.log(format!("{name} fails: {error}"));
                    let must_stay = self.sim.has(Choice::Parks) && copy.was_ready && !copy.stop.is_stopped();
                    if must_stay && !is_fenced(&error) {
                        return Err(format!("{name} has exited instead of parking"));
                    }
                    match predict(&copy.link, &error, copy.stop.is_stopped())? {
                        Remedy::Restart => {}
                        Remedy::RepairSink => self.sim.state().is_sink_broken = false,
                        Remedy::Follow(advice) => advised = Some(advice),
                    }
                }
            }
        }
        self.sim.world.violation().map_or(Ok(advised), Err)
    }

    /// A copy may park only for a reason with which it could otherwise exit.
    fn read_parkings(&mut self) -> Checked<Option<Advice>> {
        let mut advised = None;
        for copy in &mut self.copies {
            copy.was_ready |= copy.readiness.is_ready();
            let JobState::Parked(error) = copy.health.state() else { continue };
            if error.owner != copy.link.name || copy.parking.replace(error.clone()).as_ref() == Some(&error) {
                continue;
            }
            self.sim.log(format!("{} parks: {}", error.owner, error.cause));
            match predict_parking(&copy.link, &error.cause)? {
                None => {}
                Some(Remedy::Restart) => copy.stop.stop(),
                // Only the slow retry, or another copy, continues the job.
                Some(Remedy::RepairSink) => self.sim.state().is_sink_broken = false,
                Some(Remedy::Follow(advice)) => advised = Some(advice),
            }
        }
        Ok(advised)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.copies
            .iter()
            .any(|copy| matches!(copy.health.state(), JobState::Paused(_)) && copy.link.frozen_for_ms() == 0)
    }

    /// Stops all copies gracefully. An error that needs a command recurs at the next start.
    pub(super) async fn stop_all(&mut self) -> Checked {
        for copy in &self.copies {
            copy.stop.stop();
        }
        let deadline = self.sim.world.now_ms() + STOP_LIMIT_MS;
        while let Some(copy) = self.copies.first() {
            if self.sim.world.now_ms() > deadline {
                return Err(format!("{} ignores its stop request", copy.link.name));
            }
            sleep_ms(POLL_MS).await;
            self.reap().await?;
        }
        Ok(())
    }
}
