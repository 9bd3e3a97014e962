//! The network between the actors and the coordinator. It loses, duplicates and delays messages, which reorders them.
//!
//! `self.mix` holds the run's fault rates. `draw_fault(n)` is true with a probability of n in 1,000, until the faults
//! stop. From then on (`is_healed`), every message arrives once, after 1 ms.

use ratified_core::Request;

use crate::model::{
    scheduler::{CallId, Envelope, Event, Reply},
    world::World,
};

impl World {
    /// Sends a request to the coordinator. It arrives once, twice or never.
    pub fn send_request(&self, call_id: CallId, request: &Request) {
        for delay in self.draw_delivery_delays() {
            let envelope = Envelope { call_id, request: request.clone() };
            self.scheduler.borrow_mut().schedule_after(delay, Event::RequestArrives(envelope));
        }
    }

    /// Sends a reply to a caller. It arrives once, twice or never.
    pub fn send_reply(&self, call_id: CallId, reply: &Reply) {
        for delay in self.draw_delivery_delays() {
            self.scheduler.borrow_mut().schedule_after(delay, Event::ReplyArrives(call_id, reply.clone()));
        }
    }

    /// Returns one delay for each copy of a message: none if it is lost, and two if it is duplicated.
    fn draw_delivery_delays(&self) -> impl Iterator<Item = u64> {
        let mut original = None;
        let mut duplicate = None;
        if self.is_healed.get() {
            original = Some(1);
        } else if !self.draw_fault(self.mix.loss) {
            original = Some(self.draw_delay());
            if self.draw_fault(self.mix.duplication) {
                duplicate = Some(self.draw_delay());
            }
        }
        original.into_iter().chain(duplicate)
    }

    fn draw_delay(&self) -> u64 {
        if self.draw_fault(self.mix.long_delay) {
            // This exceeds the timeout of every attempt, so the message arrives after the caller has moved on.
            return self.draw(|rng| rng.between(300, 2000));
        }
        self.draw(|rng| rng.between(0, self.mix.delay_ms))
    }
}
