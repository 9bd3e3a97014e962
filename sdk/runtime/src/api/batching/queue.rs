//! What is in flight to one coordinator for callers that say the same, and what waits. When something leaves is decided here.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use ratified_protocol::ClientName;
use tokio::time::Instant;

use super::{QueuedCall, batch::Batch};

/// How long a call waits for a request that does not come back before it leaves beside it.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Most requests at once. A call beyond waits for one of them, no longer than its own timeout.
const MAX_IN_FLIGHT: usize = 4;
/// Most requests that are expected back at once: the coordinator works on the one while the callers work on the other.
const MOST_EXPECTED: usize = 2;
/// So many calls leave beside a request that is expected back. For fewer a request of their own costs more than it brings.
const ENOUGH_BESIDE: usize = 16;

/// Whose a call is, as far as the order of calls goes. Two clients of one mark only wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientHash(u64);

impl ClientHash {
    pub(super) fn of(client: &ClientName) -> Self {
        let mut hasher = DefaultHasher::new();
        client.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Where a request is while it is in flight.
#[derive(Default)]
enum Slot {
    #[default]
    Free,
    /// It left then, and is expected back. These clients have calls in it, in the order of their marks.
    InFlight(Instant, Vec<ClientHash>),
    /// Nobody waits for it any longer.
    Stalled,
}

impl Slot {
    fn has(&self, client: ClientHash) -> bool {
        matches!(self, Self::InFlight(_, clients) if clients.binary_search(&client).is_ok())
    }
}

#[derive(Default)]
pub(super) struct CallQueue {
    slots: [Slot; MAX_IN_FLIGHT],
    waiting: VecDeque<QueuedCall>,
}

impl CallQueue {
    /// A place for a call that comes, if nothing is in flight that it could wait for.
    pub(super) fn try_acquire_slot(&mut self, client: ClientHash) -> Option<usize> {
        if self.expected() > 0 {
            return None;
        }
        self.take_free_slot(vec![client])
    }

    /// Takes a call that has to wait. Whether it is to be looked whether something leaves now.
    pub(super) fn enqueue(&mut self, call: QueuedCall) -> bool {
        self.waiting.push_back(call);
        // Not at each call: all of them may be of clients whose calls are in flight.
        self.waiting.len().is_power_of_two() && self.may_leave()
    }

    /// What leaves now, and its place. A call does not leave while another one of its client is in flight: they would overtake
    /// each other.
    pub(super) fn next_batch(&mut self) -> Option<(usize, Batch)> {
        if !self.may_leave() {
            return None;
        }
        let most = self.share();
        let Self { slots: places, waiting } = self;
        let load = Batch::take_from(waiting, most, |client| places.iter().any(|place| place.has(client)))?;
        let place = self.take_free_slot(load.clients())?;
        Some((place, load))
    }

    /// The request in this place is answered: its callers may ask again, though the place is not free yet.
    pub(super) fn record_response(&mut self, place: usize) {
        if let Some(Slot::InFlight(_, clients)) = self.slots.get_mut(place) {
            clients.clear();
        }
    }

    /// The request in this place has ended, however it ended.
    pub(super) fn release_slot(&mut self, place: usize) {
        if let Some(place) = self.slots.get_mut(place) {
            *place = Slot::Free;
        }
    }

    /// Gives up to wait for what should have come back by now.
    pub(super) fn mark_stalled(&mut self) {
        for place in &mut self.slots {
            if matches!(place, Slot::InFlight(since, _) if since.elapsed() >= STALL_TIMEOUT) {
                *place = Slot::Stalled;
            }
        }
    }

    /// Whether nothing is in flight, and nothing waits.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.slots.iter().all(|place| matches!(place, Slot::Free))
    }

    fn may_leave(&self) -> bool {
        self.slots.iter().any(|place| matches!(place, Slot::Free))
            && match self.expected() {
                0 => true,
                expected => expected < MOST_EXPECTED && self.waiting.len() >= ENOUGH_BESIDE,
            }
    }

    /// How many calls leave together. Requests of one size take turns; beside one that has nearly all calls, another brings nothing.
    fn share(&self) -> usize {
        let in_flight = |place: &Slot| if let Slot::InFlight(_, clients) = place { clients.len() } else { 0 };
        let all = self.waiting.len() + self.slots.iter().map(in_flight).sum::<usize>();
        let share = all.div_ceil(MOST_EXPECTED);
        // What is left would have to wait for others.
        if self.waiting.len() < share + ENOUGH_BESIDE { self.waiting.len() } else { share }
    }

    fn expected(&self) -> usize {
        self.slots.iter().filter(|place| matches!(place, Slot::InFlight(..))).count()
    }

    fn take_free_slot(&mut self, clients: Vec<ClientHash>) -> Option<usize> {
        let (at, place) = self.slots.iter_mut().enumerate().find(|(_, place)| matches!(place, Slot::Free))?;
        *place = Slot::InFlight(Instant::now(), clients);
        Some(at)
    }
}
