//! Decides when the calls that wait for one coordinator are sent, and how many go into a batch.
//!
//! Each request in flight occupies one of four slots. It is *active* until it exceeds [`STALL_TIMEOUT`], and *stalled*
//! after that. The rules are:
//!
//! * If no request is active, a new one may start in a free slot.
//! * If one request is active, a second one may start once 16 calls are waiting.
//! * A call stays queued while an active request awaits a response for the same client name, because the two calls
//!   could otherwise be reordered.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use ratified_protocol::ClientName;
use tokio::time::Instant;

use super::{QueuedCall, batch::Batch};

pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of requests in flight, including stalled ones. Further calls wait, up to their own timeouts.
const MAX_IN_FLIGHT: usize = 4;
/// The maximum number of active requests. With two, the coordinator processes one while the callers of the other
/// prepare their next calls.
const MAX_ACTIVE: usize = 2;
/// The number of waiting calls that justifies a second active request. For fewer, it costs more than it saves.
const MIN_CALLS_FOR_SECOND_REQUEST: usize = 16;

/// The hash of a client name, used to keep each client's calls in order. A collision only makes two clients wait for
/// each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientHash(u64);

impl ClientHash {
    pub(super) fn of(client: &ClientName) -> Self {
        let mut hasher = DefaultHasher::new();
        client.hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[derive(Default)]
enum Slot {
    #[default]
    Free,
    Active {
        sent_at: Instant,
        /// The client of each call in the request, sorted. Emptied when a batch's response arrives.
        clients: Vec<ClientHash>,
    },
    /// The request is still in flight, but queued calls no longer wait for it.
    Stalled,
}

impl Slot {
    fn is_free(&self) -> bool {
        matches!(self, Self::Free)
    }

    fn active_clients(&self) -> &[ClientHash] {
        match self {
            Self::Active { clients, .. } => clients,
            Self::Free | Self::Stalled => &[],
        }
    }
}

/// The requests in flight and the waiting calls, for one coordinator URL and one set of request headers.
#[derive(Default)]
pub(super) struct CallQueue {
    slots: [Slot; MAX_IN_FLIGHT],
    waiting: VecDeque<QueuedCall>,
}

impl CallQueue {
    /// Takes a slot for a call that is sent alone, and returns its index. Returns `None` if the call must be queued.
    pub(super) fn try_acquire_slot(&mut self, client: ClientHash) -> Option<usize> {
        if self.active_requests() > 0 {
            return None;
        }
        self.take_free_slot(vec![client])
    }

    /// Queues a call, and returns whether the caller should try to dispatch a batch now.
    pub(super) fn enqueue(&mut self, call: QueuedCall) -> bool {
        self.waiting.push_back(call);
        // A dispatch scans the queue, in vain if every client in it has a call in flight. Trying only when the length
        // has doubled keeps that cost linear.
        self.waiting.len().is_power_of_two() && self.may_start_request()
    }

    pub(super) fn next_batch(&mut self) -> Option<(usize, Batch)> {
        if !self.may_start_request() {
            return None;
        }
        let max_calls = self.next_batch_size();
        let Self { slots, waiting } = self;
        let has_call_in_flight =
            |client: ClientHash| slots.iter().any(|slot| slot.active_clients().binary_search(&client).is_ok());
        let batch = Batch::take_from(waiting, max_calls, has_call_in_flight)?;
        let index = self.take_free_slot(batch.clients())?;
        Some((index, batch))
    }

    /// Unblocks the clients of a request whose response has arrived. The slot stays occupied until it is released.
    pub(super) fn record_response(&mut self, index: usize) {
        if let Some(Slot::Active { clients, .. }) = self.slots.get_mut(index) {
            clients.clear();
        }
    }

    pub(super) fn release_slot(&mut self, index: usize) {
        if let Some(slot) = self.slots.get_mut(index) {
            *slot = Slot::Free;
        }
    }

    pub(super) fn mark_stalled(&mut self) {
        for slot in &mut self.slots {
            if matches!(slot, Slot::Active { sent_at, .. } if sent_at.elapsed() >= STALL_TIMEOUT) {
                *slot = Slot::Stalled;
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.slots.iter().all(Slot::is_free)
    }

    fn may_start_request(&self) -> bool {
        if !self.slots.iter().any(Slot::is_free) {
            return false;
        }
        match self.active_requests() {
            0 => true,
            active => active < MAX_ACTIVE && self.waiting.len() >= MIN_CALLS_FOR_SECOND_REQUEST,
        }
    }

    /// Returns how many calls the next batch may take: an even share of all outstanding calls. Two requests of similar
    /// size overlap well, whereas a second request gains nothing if the first has nearly all calls.
    fn next_batch_size(&self) -> usize {
        let calls_in_flight: usize = self.slots.iter().map(|slot| slot.active_clients().len()).sum();
        let even_share = (self.waiting.len() + calls_in_flight).div_ceil(MAX_ACTIVE);
        // A remainder that is too small for a request of its own would have to wait, so the batch takes it along.
        if self.waiting.len() < even_share + MIN_CALLS_FOR_SECOND_REQUEST { self.waiting.len() } else { even_share }
    }

    fn active_requests(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot, Slot::Active { .. })).count()
    }

    fn take_free_slot(&mut self, clients: Vec<ClientHash>) -> Option<usize> {
        let (index, slot) = self.slots.iter_mut().enumerate().find(|(_, slot)| slot.is_free())?;
        *slot = Slot::Active { sent_at: Instant::now(), clients };
        Some(index)
    }
}
