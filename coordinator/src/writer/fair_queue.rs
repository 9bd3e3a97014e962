//! The order of what waits: a queue for each client, each getting on as fast as the others, whatever one of them sends.

use std::collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry};

use ratified_core::{Now, Request};
use ratified_protocol::{ClientName, ParticipantName};

use super::inbox::QueuedRequest;

/// Bytes of a body that count as much as a request.
const BYTES_AS_ONE: usize = 16 * 1024;

/// Whose queue it is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Lane {
    Client(ClientName),
    Participant(ParticipantName),
    /// Lists and what operators do with participants, which are about no client.
    Rest,
}

impl Lane {
    fn of(request: &Request) -> Self {
        if let Some(client) = request.client() {
            return Self::Client(client.clone());
        }
        match request {
            // The calls of one process come together: the first stands for all.
            Request::Many { items } => {
                let first = items.iter().find_map(|item| item.as_ref().ok());
                first.map_or(Self::Rest, |item| Self::Client(item.client_name.clone()))
            }
            Request::Decisions { participant, .. } | Request::Checks { group: participant, .. } => {
                Self::Participant(participant.clone())
            }
            _ => Self::Rest,
        }
    }
}

/// Where a request stands: first what its client has had by then, in requests, then the order of arrival.
type Place = (u64, u64);

/// Requests that wait. The next one is that of the client that has had least; one that comes anew is not given what it has
/// not asked for before.
#[derive(Debug, Default)]
pub(super) struct FairQueue {
    waiting: BTreeMap<Place, (Lane, QueuedRequest)>,
    /// How many wait of each client, and what it will have had after them.
    lanes: HashMap<Lane, (usize, u64)>,
    /// By the order of arrival.
    ages: BTreeMap<u64, Now>,
    /// What was taken and given back.
    returned: VecDeque<QueuedRequest>,
    /// What whoever is served now has had.
    had: u64,
    arrived: u64,
}

impl FairQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.returned.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// When the oldest came.
    pub(super) fn oldest_arrival(&self) -> Option<Now> {
        let waiting = self.ages.first_key_value().map(|(_, now)| *now);
        self.returned.iter().map(|arrival| arrival.now).chain(waiting).min_by_key(|now| now.uptime)
    }

    pub(super) fn push(&mut self, arrival: QueuedRequest) {
        let lane = Lane::of(&arrival.request);
        let cost = 1 + (arrival.bytes / BYTES_AS_ONE) as u64;
        let (count, had) = self.lanes.entry(lane.clone()).or_insert((0, self.had));
        let place = (self.had.max(*had), self.arrived);
        *count += 1;
        *had = place.0.saturating_add(cost);
        self.arrived += 1;
        self.ages.insert(place.1, arrival.now);
        self.waiting.insert(place, (lane, arrival));
    }

    pub(super) fn pop(&mut self) -> Option<QueuedRequest> {
        if let Some(returned) = self.returned.pop_front() {
            return Some(returned);
        }
        let ((had, arrived), (lane, arrival)) = self.waiting.pop_first()?;
        self.ages.remove(&arrived);
        self.had = had;
        if let Entry::Occupied(mut lane) = self.lanes.entry(lane) {
            lane.get_mut().0 -= 1;
            // Kept until it has nothing more: it would else begin again where the others are.
            if lane.get().0 == 0 {
                lane.remove();
            }
        }
        Some(arrival)
    }

    /// Gives back what was popped last: it is popped first again.
    pub(super) fn requeue(&mut self, arrival: QueuedRequest) {
        self.returned.push_front(arrival);
    }

    /// Everything, in no order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = QueuedRequest> + use<> {
        let Self { waiting, returned, .. } = std::mem::take(self);
        returned.into_iter().chain(waiting.into_values().map(|(_, arrival)| arrival))
    }
}
