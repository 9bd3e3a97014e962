//! Injects process and clock faults at random times, and stops all faults at the time `Mix::heal_at`.
//!
//! `Mix` is the run's random configuration. After the faults stop, the run is *healed*.

use std::rc::Rc;

use crate::{
    actors::{operator, participant},
    model::{
        scheduler::{Event, ProcessId},
        world::World,
    },
};

impl World {
    /// Picks one random fault, injects it if this run enables it, and schedules the next pick.
    pub fn inject_fault(self: &Rc<Self>) {
        if self.is_healed.get() {
            return;
        }
        match self.draw(|rng| rng.below(10)) {
            0 if self.mix.crash > 0 => self.crash_coordinator(),
            1 => self.shut_down_coordinator(),
            2 | 3 if self.mix.clock_jumps => self.jump_clock(),
            4 | 5 if self.mix.process_faults => {
                if let Some(process) = self.pick_killable() {
                    self.kill(process);
                }
            }
            6 | 7 if self.mix.process_faults => {
                // Freeze a process, as a long garbage collection pause would.
                let millis = self.draw(|rng| rng.between(20, 900));
                if let Some(process) = self.pick_killable() {
                    self.scheduler.borrow_mut().freeze(process, millis);
                }
            }
            8 if self.mix.process_faults => self.restart_participants(),
            _ => {}
        }
        let pause = self.draw(|rng| rng.between(1, 2 * self.mix.chaos_every_ms));
        self.scheduler.borrow_mut().schedule_after(pause, Event::InjectFault);
    }

    /// Picks a random running process that may be killed or frozen.
    fn pick_killable(&self) -> Option<ProcessId> {
        let mut killable = self.killable.borrow_mut();
        killable.retain(|process| self.scheduler.borrow().is_alive(*process));
        let index = self.draw(|rng| rng.below(killable.len() as u64)) as usize;
        killable.iter().nth(index).copied()
    }

    /// Restarts the participants: the external systems that poll the coordinator for decisions and acknowledge them.
    fn restart_participants(self: &Rc<Self>) {
        let actors = self.actors.borrow();
        for participant in self.responsive_participants(&actors.participants) {
            participant::start(self, participant);
        }
    }

    /// Stops all faults and repairs the environment. From here on, every job and transaction must be able to finish.
    pub fn heal(self: &Rc<Self>) {
        self.trace(|| "faults stop".to_owned());
        self.is_healed.set(true);
        {
            // Cancel the planned I/O errors, and any crash that is planned for the coordinator's next start.
            let mut disk = self.disk.state();
            disk.failures_left = 0;
            disk.load_crash_point = None;
        }
        self.kill_zombies();
        self.restart_participants();
        // Start the coordinator in case it is down. Then let the simulated operator end the transactions that no job
        // will finish.
        self.scheduler.borrow_mut().schedule_after(1, Event::StartCoordinator);
        operator::start_cleanup(self, self.participants_to_retire());
    }

    /// Kills the job processes that were replaced but kept running.
    fn kill_zombies(&self) {
        let actors = self.actors.borrow();
        for job in &actors.engine_jobs {
            let zombies = std::mem::take(&mut job.state.borrow_mut().zombies);
            for process in zombies {
                self.kill(process);
            }
        }
        for job in &actors.self_checkpointing_jobs {
            for process in job.zombies() {
                self.kill(process);
            }
        }
    }

    /// Returns the participants that no job needs. The simulated operator *retires* these, so that no transaction waits
    /// for their acknowledgements.
    fn participants_to_retire(&self) -> Vec<String> {
        // `r0` and `r1` are the clients that send random requests. They name themselves as participants, but stop when
        // the faults stop.
        let mut names = vec!["r0".to_owned(), "r1".to_owned()];
        // `p0` to `p3` are external participants. In some runs, `p1` is stuck and never acknowledges. It is then not
        // retired, so that the run can check that it delays only its own transactions.
        if !self.mix.stuck_participant {
            names.extend(["p1".to_owned(), "p2".to_owned(), "p3".to_owned()]);
        }
        // Retire `p0` only in a run without external participants. In other runs, a job names `p0` in its transactions,
        // and the coordinator rejects a `begin` that names a retired participant.
        if self.mix.participants == 0 {
            names.push("p0".to_owned());
        }
        names
    }
}
