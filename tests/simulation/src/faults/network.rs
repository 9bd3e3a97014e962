//! The network between the actors and the coordinator. It loses, duplicates and delays messages, which reorders them.

use ratified_core::Request;

use crate::model::{
    scheduler::{CallId, Envelope, Event, Reply},
    world::World,
};

impl World {
    /// Sends a request to the coordinator, as the network will have it.
    pub fn send_request(&self, token: CallId, request: &Request) {
        for delay in self.draw_delivery_delays() {
            let envelope = Envelope { call_id: token, request: request.clone() };
            self.scheduler.borrow_mut().schedule_after(delay, Event::RequestArrives(envelope));
        }
    }

    /// Sends an answer to a caller, as the network will have it.
    pub fn send_reply(&self, token: CallId, reply: &Reply) {
        for delay in self.draw_delivery_delays() {
            self.scheduler.borrow_mut().schedule_after(delay, Event::ReplyArrives(token, reply.clone()));
        }
    }

    /// The delays after which copies of a message arrive.
    fn draw_delivery_delays(&self) -> impl Iterator<Item = u64> {
        let mut delays = [None; 2];
        if self.is_healed.get() {
            delays[0] = Some(1);
        } else if !self.draw_fault(self.mix.loss) {
            delays[0] = Some(self.draw_delay());
            if self.draw_fault(self.mix.duplication) {
                delays[1] = Some(self.draw_delay());
            }
        }
        delays.into_iter().flatten()
    }

    fn draw_delay(&self) -> u64 {
        if self.draw_fault(self.mix.long_delay) {
            return self.draw(|rng| rng.between(300, 2000));
        }
        self.draw(|rng| rng.between(0, self.mix.delay_ms))
    }
}
