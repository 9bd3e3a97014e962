//! Injects process and clock faults at random times, and stops all faults at `Mix::heal_at`.

use std::{cell::RefCell, rc::Rc};

use crate::{
    actors::{operator, participant},
    model::{
        scheduler::{Event, ProcessId},
        world::World,
    },
};

impl World {
    /// Chaos strikes once.
    pub fn inject_fault(self: &Rc<Self>) {
        if self.is_healed.get() {
            return;
        }
        let processes = self.mix.process_faults;
        match self.draw(|rng| rng.below(10)) {
            0 if self.mix.crash > 0 => self.stop_coordinator(false),
            1 => self.stop_coordinator(true),
            2 | 3 if self.mix.clock_jumps => self.jump_clock(),
            4 | 5 if processes => self.pick_killable().into_iter().for_each(|proc| self.kill(proc)),
            6 | 7 if processes => {
                let millis = self.draw(|rng| rng.between(20, 900));
                self.pick_killable().into_iter().for_each(|proc| self.scheduler.borrow_mut().freeze(proc, millis));
            }
            8 if processes => {
                let cast = self.actors.borrow();
                self.responsive_participants(&cast.participants)
                    .for_each(|resource| participant::start(self, resource));
            }
            _ => {}
        }
        let pause = self.draw(|rng| rng.between(1, 2 * self.mix.chaos_every_ms));
        self.scheduler.borrow_mut().schedule_after(pause, Event::InjectFault);
    }

    fn pick_killable(&self) -> Option<ProcessId> {
        let mut mortals = self.killable.borrow_mut();
        mortals.retain(|proc, ()| self.scheduler.borrow().is_alive(*proc));
        let index = self.draw(|rng| rng.below(mortals.len() as u64)) as usize;
        mortals.keys().nth(index).copied()
    }

    /// Faults stop: from here everything must converge.
    pub fn heal(self: &Rc<Self>) {
        self.trace(|| "faults stop".to_owned());
        self.is_healed.set(true);
        {
            let mut platter = self.disk.state();
            platter.failures_left = 0;
            platter.load_crash_point = None;
        }
        let cast = self.actors.borrow();
        for job in &cast.engine_jobs {
            let zombies = std::mem::take(&mut job.state.borrow_mut().zombies);
            zombies.into_iter().for_each(|proc| self.kill(proc));
        }
        for job in &cast.self_checkpointing_jobs {
            job.zombies().into_iter().for_each(|proc| self.kill(proc));
        }
        self.responsive_participants(&cast.participants).for_each(|resource| participant::start(self, resource));
        self.scheduler.borrow_mut().schedule_after(1, Event::StartCoordinator);
        let gone: RefCell<Vec<String>> = RefCell::new(vec!["r0".to_owned(), "r1".to_owned()]);
        if !self.mix.stuck_participant {
            gone.borrow_mut().extend(["p1".to_owned(), "p2".to_owned(), "p3".to_owned()]);
        }
        if self.mix.participants == 0 {
            gone.borrow_mut().push("p0".to_owned());
        }
        operator::start_cleanup(self, gone.take());
    }
}
