//! Limits the memory used by request bodies that are still being read.

use std::sync::Arc;

use ratified_protocol::{Code, Problem};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::http::connection::{AddressLimit, AddressPermit, RemoteAddress};

/// What the budget is counted in, in bytes.
const UNIT: usize = 1024;
/// The beginning of each body is not counted, in bytes: connections are bounded, and so a keep-alive, an acknowledgement or
/// a decision finds its place however many large bodies are under way.
pub(crate) const UNCOUNTED_BODY_BYTES: usize = 1024;

/// The memory that bodies may take while they are read: what has arrived counts, not what was announced.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    whole: Arc<Semaphore>,
    by_peer: Arc<AddressLimit>,
}

impl BodyBudget {
    /// This many bytes, and of one peer at most this many.
    pub(crate) fn new(max_bytes: usize, max_bytes_per_peer: usize) -> Self {
        Self {
            whole: Arc::new(Semaphore::new(max_bytes / UNIT)),
            by_peer: AddressLimit::new(max_bytes_per_peer / UNIT),
        }
    }

    pub(crate) fn reserve(&self, peer: Option<RemoteAddress>) -> Reservation {
        Reservation {
            whole: self.whole.clone(),
            share: peer.map(|peer| self.by_peer.permit_for(peer)),
            units: 0,
            permit: None,
        }
    }
}

/// What one body has of the budget; given back when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    whole: Arc<Semaphore>,
    share: Option<AddressPermit>,
    units: usize,
    permit: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        let units = bytes.saturating_sub(UNCOUNTED_BODY_BYTES).div_ceil(UNIT);
        let more = units.saturating_sub(self.units);
        if more == 0 {
            return Ok(());
        }
        if self.share.as_mut().is_some_and(|share| !share.try_grow(more)) {
            return Err(overloaded("too many concurrent uploads from one address (max_reading_bytes_per_address)"));
        }
        let full = |_| overloaded("too many concurrent uploads (max_reading_bytes)");
        let permit =
            self.whole.clone().try_acquire_many_owned(u32::try_from(more).unwrap_or(u32::MAX)).map_err(full)?;
        self.units = units;
        match &mut self.permit {
            Some(held) => held.merge(permit),
            none => *none = Some(permit),
        }
        Ok(())
    }
}

pub(crate) fn overloaded(why: &str) -> Problem {
    Problem::new(Code::Overloaded, format!("{why}; nothing was changed, retry the request"))
}
