//! Orders the coordinator's queued requests by start-time fair queuing, so that a busy client cannot delay the others.
//!
//! Each client's requests form a *flow*, and keep their order. A request gets a virtual start time: the time at which
//! the flow's previous request finishes, or the current virtual time if that is later. It finishes at its start plus
//! its cost. The earliest start is served first. An idle flow earns no credit that it could spend on a burst later.
//!
//! For example, client A queues three requests of cost 1, which start at 0, 1 and 2. Client B then queues one, which
//! starts at 0. They are served in the order A, B, A, A.

use std::collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry};

use ratified_core::{Now, Request};
use ratified_protocol::{ClientName, ParticipantName};

use super::inbox::QueuedRequest;

/// The cost of a request is `1 + body size / BYTES_PER_COST`.
const BYTES_PER_COST: usize = 16 * 1024;

/// Identifies the requests that together get one fair share.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Flow {
    Client(ClientName),
    Participant(ParticipantName),
    /// Requests that name no client, such as listings and operator actions on participants.
    Other,
}

impl Flow {
    fn of(request: &Request) -> Self {
        if let Some(client) = request.client() {
            return Self::Client(client.clone());
        }
        match request {
            // One process has combined operations of several clients. The first valid one's client is charged for all.
            Request::Many { items } => {
                let first = items.iter().find_map(|item| item.as_ref().ok());
                first.map_or(Self::Other, |item| Self::Client(item.client_name.clone()))
            }
            // `Decisions` polls for the outcomes that a participant, such as a sink, must apply. `Checks` polls for the
            // transactions whose outcome a group of producers must report. Groups use participant names.
            Request::Decisions { participant, .. } | Request::Checks { group: participant, .. } => {
                Self::Participant(participant.clone())
            }
            _ => Self::Other,
        }
    }
}

#[derive(Debug)]
struct FlowState {
    /// The number of the flow's requests in the queue.
    queued: usize,
    /// The virtual time at which the flow's last queued request finishes.
    finish: u64,
}

/// A request's position in the queue. The order of the fields is the sort order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    start: u64,
    /// The order of arrival, which breaks ties.
    sequence: u64,
}

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    waiting: BTreeMap<Position, (Flow, QueuedRequest)>,
    /// The flows that have a request in `waiting`.
    flows: HashMap<Flow, FlowState>,
    /// The arrival time of each request in `waiting`, by its sequence number.
    arrival_times: BTreeMap<u64, Now>,
    /// Requests that were popped but did not fit in the current write batch. They come before all others.
    requeued: VecDeque<QueuedRequest>,
    /// The start time of the request that was last popped from `waiting`.
    virtual_time: u64,
    next_sequence: u64,
}

impl FairQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.requeued.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn oldest_arrival(&self) -> Option<Now> {
        let oldest_waiting = self.arrival_times.first_key_value().map(|(_, now)| *now);
        self.requeued.iter().map(|queued| queued.now).chain(oldest_waiting).min_by_key(|now| now.uptime)
    }

    pub(super) fn push(&mut self, queued: QueuedRequest) {
        let flow = Flow::of(&queued.request);
        let cost = 1 + (queued.bytes / BYTES_PER_COST) as u64;
        let state = self.flows.entry(flow.clone()).or_insert(FlowState { queued: 0, finish: self.virtual_time });
        let start = self.virtual_time.max(state.finish);
        state.queued += 1;
        state.finish = start.saturating_add(cost);
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.arrival_times.insert(sequence, queued.now);
        self.waiting.insert(Position { start, sequence }, (flow, queued));
    }

    pub(super) fn pop(&mut self) -> Option<QueuedRequest> {
        if let Some(requeued) = self.requeued.pop_front() {
            return Some(requeued);
        }
        let (position, (flow, queued)) = self.waiting.pop_first()?;
        self.arrival_times.remove(&position.sequence);
        self.virtual_time = position.start;
        if let Entry::Occupied(mut state) = self.flows.entry(flow) {
            state.get_mut().queued -= 1;
            // Keep a flow's state while it has queued requests. Without `finish`, its next request would start at the
            // current virtual time, and overtake them.
            if state.get().queued == 0 {
                state.remove();
            }
        }
        Some(queued)
    }

    /// Returns the request that was popped last to the front of the queue.
    pub(super) fn requeue(&mut self, queued: QueuedRequest) {
        self.requeued.push_front(queued);
    }

    /// Removes all requests, in no particular order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = QueuedRequest> + use<> {
        let Self { waiting, requeued, .. } = std::mem::take(self);
        requeued.into_iter().chain(waiting.into_values().map(|(_, queued)| queued))
    }
}
