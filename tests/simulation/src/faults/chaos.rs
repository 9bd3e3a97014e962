//! What befalls processes and clocks, and the day it stops.

use std::{cell::RefCell, rc::Rc};

use crate::{
    actors::{operator, participant},
    model::{
        scheduler::{Event, ProcId},
        world::World,
    },
};

impl World {
    /// Chaos strikes once.
    pub fn chaos(self: &Rc<Self>) {
        if self.healed.get() {
            return;
        }
        let processes = self.mix.process_faults;
        match self.draw(|rng| rng.below(10)) {
            0 if self.mix.crash > 0 => self.end_node(false),
            1 => self.end_node(true),
            2 | 3 if self.mix.clock_jumps => self.jump_clock(),
            4 | 5 if processes => self.mortal().into_iter().for_each(|proc| self.kill(proc)),
            6 | 7 if processes => {
                let millis = self.draw(|rng| rng.between(20, 900));
                self.mortal().into_iter().for_each(|proc| self.kernel.borrow_mut().freeze(proc, millis));
            }
            8 if processes => {
                let cast = self.cast.borrow();
                self.lively(&cast.resources).for_each(|resource| participant::start(self, resource));
            }
            _ => {}
        }
        let pause = self.draw(|rng| rng.between(1, 2 * self.mix.chaos_every_ms));
        self.kernel.borrow_mut().after(pause, Event::Chaos);
    }

    fn mortal(&self) -> Option<ProcId> {
        let mut mortals = self.mortals.borrow_mut();
        mortals.retain(|proc, ()| self.kernel.borrow().is_alive(*proc));
        let index = self.draw(|rng| rng.below(mortals.len() as u64)) as usize;
        mortals.keys().nth(index).copied()
    }

    /// Faults stop: from here everything must converge.
    pub fn heal(self: &Rc<Self>) {
        self.note(|| "faults stop".to_owned());
        self.healed.set(true);
        {
            let mut platter = self.disk.platter();
            platter.failing = 0;
            platter.cut = None;
        }
        let cast = self.cast.borrow();
        for job in &cast.jobs {
            let zombies = std::mem::take(&mut job.state.borrow_mut().zombies);
            zombies.into_iter().for_each(|proc| self.kill(proc));
        }
        for job in &cast.self_jobs {
            job.zombies().into_iter().for_each(|proc| self.kill(proc));
        }
        self.lively(&cast.resources).for_each(|resource| participant::start(self, resource));
        self.kernel.borrow_mut().after(1, Event::Start);
        let gone: RefCell<Vec<String>> = RefCell::new(vec!["r0".to_owned(), "r1".to_owned()]);
        if !self.mix.stuck_participant {
            gone.borrow_mut().extend(["p1".to_owned(), "p2".to_owned(), "p3".to_owned()]);
        }
        if self.mix.participants == 0 {
            gone.borrow_mut().push("p0".to_owned());
        }
        operator::start_healer(self, gone.take());
    }
}
