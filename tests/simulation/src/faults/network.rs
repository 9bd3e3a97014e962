//! The network between the actors and the coordinator. It loses, duplicates and delays messages, which reorders them.

use ratified_core::Request;

use crate::model::{
    scheduler::{Envelope, Event, Reply, Token},
    world::World,
};

impl World {
    /// Sends a request to the coordinator, as the network will have it.
    pub fn send(&self, token: Token, request: &Request) {
        for delay in self.deliveries() {
            let envelope = Envelope { token, request: request.clone() };
            self.kernel.borrow_mut().after(delay, Event::Arrive(envelope));
        }
    }

    /// Sends an answer to a caller, as the network will have it.
    pub fn send_back(&self, token: Token, reply: &Reply) {
        for delay in self.deliveries() {
            self.kernel.borrow_mut().after(delay, Event::Reply(token, reply.clone()));
        }
    }

    /// The delays after which copies of a message arrive.
    fn deliveries(&self) -> impl Iterator<Item = u64> {
        let mut delays = [None; 2];
        if self.healed.get() {
            delays[0] = Some(1);
        } else if !self.strikes(self.mix.loss) {
            delays[0] = Some(self.delay());
            if self.strikes(self.mix.duplication) {
                delays[1] = Some(self.delay());
            }
        }
        delays.into_iter().flatten()
    }

    fn delay(&self) -> u64 {
        if self.strikes(self.mix.long_delay) {
            return self.draw(|rng| rng.between(300, 2000));
        }
        self.draw(|rng| rng.between(0, self.mix.delay_ms))
    }
}
