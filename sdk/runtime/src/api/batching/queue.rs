//! What is in flight to one coordinator for callers that say the same, and what waits. When something leaves is decided here.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use ratified_protocol::ClientName;
use tokio::time::Instant;

use super::{Waiting, batch::Load};

/// How long a call waits for a request that does not come back before it leaves beside it.
pub(super) const HELD_UP: Duration = Duration::from_millis(250);
/// Most requests at once. A call beyond waits for one of them, no longer than its own timeout.
const MAX_IN_FLIGHT: usize = 4;
/// Most requests that are expected back at once: the coordinator works on the one while the callers work on the other.
const MOST_EXPECTED: usize = 2;
/// So many calls leave beside a request that is expected back. For fewer a request of their own costs more than it brings.
const ENOUGH_BESIDE: usize = 16;

/// Whose a call is, as far as the order of calls goes. Two clients of one mark only wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(u64);

impl Mark {
    pub(super) fn of(client: &ClientName) -> Self {
        let mut hasher = DefaultHasher::new();
        client.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Where a request is while it is in flight.
#[derive(Default)]
enum Place {
    #[default]
    Free,
    /// It left then, and is expected back. These clients have calls in it, in the order of their marks.
    Taken(Instant, Vec<Mark>),
    /// Nobody waits for it any longer.
    Late,
}

impl Place {
    fn has(&self, client: Mark) -> bool {
        matches!(self, Self::Taken(_, clients) if clients.binary_search(&client).is_ok())
    }
}

#[derive(Default)]
pub(super) struct Lane {
    places: [Place; MAX_IN_FLIGHT],
    waiting: VecDeque<Waiting>,
}

impl Lane {
    /// A place for a call that comes, if nothing is in flight that it could wait for.
    pub(super) fn enter(&mut self, client: Mark) -> Option<usize> {
        if self.expected() > 0 {
            return None;
        }
        self.take_place(vec![client])
    }

    /// Takes a call that has to wait. Whether it is to be looked whether something leaves now.
    pub(super) fn wait(&mut self, call: Waiting) -> bool {
        self.waiting.push_back(call);
        // Not at each call: all of them may be of clients whose calls are in flight.
        self.waiting.len().is_power_of_two() && self.may_leave()
    }

    /// What leaves now, and its place. A call does not leave while another one of its client is in flight: they would overtake
    /// each other.
    pub(super) fn next(&mut self) -> Option<(usize, Load)> {
        if !self.may_leave() {
            return None;
        }
        let most = self.share();
        let Self { places, waiting } = self;
        let load = Load::of(waiting, most, |client| places.iter().any(|place| place.has(client)))?;
        let place = self.take_place(load.clients())?;
        Some((place, load))
    }

    /// The request in this place is answered: its callers may ask again, though the place is not free yet.
    pub(super) fn answered(&mut self, place: usize) {
        if let Some(Place::Taken(_, clients)) = self.places.get_mut(place) {
            clients.clear();
        }
    }

    /// The request in this place has ended, however it ended.
    pub(super) fn leave(&mut self, place: usize) {
        if let Some(place) = self.places.get_mut(place) {
            *place = Place::Free;
        }
    }

    /// Gives up to wait for what should have come back by now.
    pub(super) fn give_up(&mut self) {
        for place in &mut self.places {
            if matches!(place, Place::Taken(since, _) if since.elapsed() >= HELD_UP) {
                *place = Place::Late;
            }
        }
    }

    /// Whether nothing is in flight, and nothing waits.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.places.iter().all(|place| matches!(place, Place::Free))
    }

    fn may_leave(&self) -> bool {
        self.places.iter().any(|place| matches!(place, Place::Free))
            && match self.expected() {
                0 => true,
                expected => expected < MOST_EXPECTED && self.waiting.len() >= ENOUGH_BESIDE,
            }
    }

    /// How many calls leave together. Requests of one size take turns; beside one that has nearly all calls, another brings nothing.
    fn share(&self) -> usize {
        let in_flight = |place: &Place| if let Place::Taken(_, clients) = place { clients.len() } else { 0 };
        let all = self.waiting.len() + self.places.iter().map(in_flight).sum::<usize>();
        let share = all.div_ceil(MOST_EXPECTED);
        // What is left would have to wait for others.
        if self.waiting.len() < share + ENOUGH_BESIDE { self.waiting.len() } else { share }
    }

    fn expected(&self) -> usize {
        self.places.iter().filter(|place| matches!(place, Place::Taken(..))).count()
    }

    fn take_place(&mut self, clients: Vec<Mark>) -> Option<usize> {
        let (at, place) = self.places.iter_mut().enumerate().find(|(_, place)| matches!(place, Place::Free))?;
        *place = Place::Taken(Instant::now(), clients);
        Some(at)
    }
}
