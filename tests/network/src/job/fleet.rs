//! The running copies of the job, and the process manager that restarts them.

use ratified_runtime::{
    job::{Ended, JobState, StopHandle},
    spi::Interruption,
};
use tokio::task::JoinHandle;

use super::{
    choices::Choice,
    link::Link,
    own_loop,
    program::{self, Exit, Handles, STATE_VERSION},
    race,
    simulation::{Checked, Sim, sleep_ms},
    stops::{Advice, Remedy, is_fenced, is_loss, predict, predict_parking},
};
use crate::model::clock::START_UNIX_MS;

/// The job's `close_deadline`, and the time to release a heartbeat.
const STOP_LIMIT_MS: u64 = 50_000;
pub(super) const POLL_MS: u64 = 50;

/// A copy of the job. Dropping it kills it.
pub(super) struct Process {
    pub(super) link: Link,
    handles: Handles,
    was_ready: bool,
    /// The last parking that the operator has seen.
    parking: Option<Interruption>,
    /// The operator has stopped it in order to start it again.
    is_restarting: bool,
    pub(super) task: JoinHandle<Exit>,
}

impl Process {
    pub(super) fn start(sim: &Sim, state_version: u32) -> Self {
        let link = Link::new(sim, "copy");
        sim.log(format!("{} starts", link.name));
        let (handles, main) = if sim.has(Choice::OwnLoop) {
            own_loop::start(&link)
        } else {
            program::build(&link, state_version).start()
        };
        let task = tokio::spawn(link.clone().run(main));
        Self { link, handles, was_ready: false, parking: None, is_restarting: false, task }
    }

    pub(super) const fn stop(&self) -> &StopHandle {
        &self.handles.stop
    }

    pub(super) fn is_ready(&self) -> bool {
        (self.handles.is_ready)()
    }

    pub(super) fn state(&self) -> JobState {
        (self.handles.state)()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.task.is_finished() {
            self.link.sim.disturb(0);
        }
        self.link.life().is_dead = true;
        self.task.abort();
    }
}

pub(super) struct Fleet {
    pub(super) sim: Sim,
    /// The oldest first.
    pub(super) copies: Vec<Process>,
    /// A copy has exited at the end of the input.
    pub(super) has_finished: bool,
    /// A copy has exited for a restart, which takes place even if another has finished meanwhile.
    is_restart_due: bool,
}

impl Fleet {
    pub(super) fn new(sim: &Sim) -> Self {
        Self { sim: sim.clone(), copies: Vec::new(), has_finished: false, is_restart_due: false }
    }

    pub(super) fn start_copy(&mut self) {
        self.copies.push(Process::start(&self.sim, STATE_VERSION));
    }

    pub(super) fn start_missing_copies(&mut self) {
        let wanted = if self.sim.has(Choice::Standbys) { 3 } else { 1 };
        if std::mem::take(&mut self.is_restart_due) && self.has_finished {
            self.start_copy();
        }
        while self.copies.len() < wanted && !self.has_finished {
            self.start_copy();
        }
    }

    /// The index of a random copy, which is most often the one that wrote last.
    pub(super) fn victim(&self) -> usize {
        match self.copies.iter().position(|copy| copy.link.name == self.sim.state().writer) {
            Some(writer) if self.sim.one_in(2) => writer,
            _ => self.sim.world.random_below(self.copies.len() as u64) as usize,
        }
    }

    /// Removes the copies that have exited. Returns the command that one of their errors advises.
    pub(super) async fn reap(&mut self) -> Checked<Option<Advice>> {
        self.copies.retain(|copy| !copy.link.life().has_crashed);
        let mut advised = self.read_parkings()?;
        while let Some(index) = self.copies.iter().position(|copy| copy.task.is_finished()) {
            let mut copy = self.copies.remove(index);
            self.is_restart_due |= copy.is_restarting;
            let name = &copy.link.name;
            let Exit { result, text } = (&mut copy.task).await.map_err(|panic| format!("{name}: {panic}"))?;
            let was_asked_to_stop = copy.stop().is_stopped();
            self.sim.log(format!("{name} {}: {text}", if result.is_ok() { "exits" } else { "fails" }));
            if copy.state() != JobState::Ended {
                return Err(format!("{name} has exited, but reports that it is {}", copy.state()));
            }
            match result {
                Ok(Ended::EndOfInput) if self.sim.input.borrow().has_ended => self.has_finished = true,
                Ok(_) if was_asked_to_stop => {}
                Ok(_) => return Err(format!("{name} has exited before the end of its input")),
                Err(None) => return Err(format!("{name} cannot start: {text}")),
                Err(Some(error)) => {
                    if self.sim.has(Choice::Parks) && copy.was_ready && !was_asked_to_stop && !is_fenced(&error) {
                        return Err(format!("{name} has exited instead of parking"));
                    }
                    match predict(&copy, &error, &text)? {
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
            copy.was_ready |= copy.is_ready();
            let JobState::Parked(error) = copy.state() else { continue };
            if error.owner != copy.link.name || copy.parking.replace(error.clone()).as_ref() == Some(&error) {
                continue;
            }
            self.sim.log(format!("{} parks: {}", error.owner, error.cause));
            // A copy that parks during a pause shows that only after the repair and `resume`.
            let is_repaired = Some(error.time.as_unix_millis() - START_UNIX_MS) <= self.sim.state().repaired_at;
            if is_repaired && is_loss(&error.cause) {
                continue;
            }
            match predict_parking(&copy.link, &error.cause)? {
                None => {}
                Some(Remedy::Restart) => {
                    copy.is_restarting = true;
                    copy.stop().stop();
                }
                // Only the slow retry, or another copy, continues the job.
                Some(Remedy::RepairSink) => self.sim.state().is_sink_broken = false,
                Some(Remedy::Follow(advice)) => advised = Some(advice),
            }
        }
        Ok(advised)
    }

    /// Whether every copy is ready, and is working or waiting.
    pub(super) fn is_steady(&self) -> bool {
        self.copies.iter().all(|copy| {
            matches!(copy.state(), JobState::Active | JobState::Waiting) && copy.is_ready() && !copy.stop().is_stopped()
        })
    }

    /// Stops all copies gracefully. An error that needs a command recurs at the next start.
    pub(super) async fn stop_all(&mut self) -> Checked {
        race::end(&self.sim);
        for copy in &self.copies {
            copy.stop().stop();
        }
        let frozen_for = self.copies.iter().map(|copy| copy.link.frozen_for_ms()).max().unwrap_or(0);
        let deadline = self.sim.world.now_ms() + frozen_for + STOP_LIMIT_MS;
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
