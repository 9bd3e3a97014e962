//! Limits the memory used by request bodies that are still being read, in total and per remote address.
//!
//! A body's [`Reservation`] grows as its bytes arrive. It is released when the request enters the state machine's
//! queue, which has its own limit.

use std::sync::Arc;

use ratified_protocol::{Code, Problem};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::http::connection::{AddressLimit, AddressPermit, RemoteAddress};

/// The budget is counted in units of this size.
const UNIT_BYTES: usize = 1024;
/// The first bytes of each body are free, so that large uploads cannot block a keep-alive, an acknowledgement or a
/// decision. The connection limit bounds this memory.
pub(crate) const UNCOUNTED_BODY_BYTES: usize = 1024;

/// The memory limit for bodies. Only bytes that have arrived count, not the announced `Content-Length`.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    total: Arc<Semaphore>,
    per_address: Arc<AddressLimit>,
}

impl BodyBudget {
    pub(crate) fn new(max_bytes: usize, max_bytes_per_address: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(max_bytes / UNIT_BYTES)),
            per_address: AddressLimit::new(max_bytes_per_address / UNIT_BYTES),
        }
    }

    /// Returns an empty reservation. Without `remote`, only the total limit applies.
    pub(crate) fn reserve(&self, remote: Option<RemoteAddress>) -> Reservation {
        Reservation {
            total: self.total.clone(),
            address_permit: remote.map(|remote| self.per_address.permit_for(remote)),
            units: 0,
            total_permit: None,
        }
    }
}

/// One body's part of the budget. Dropping the reservation releases it.
#[derive(Debug)]
pub(crate) struct Reservation {
    total: Arc<Semaphore>,
    address_permit: Option<AddressPermit>,
    units: usize,
    total_permit: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Enlarges the reservation to cover a body of `bytes`. Fails with `OVERLOADED` if either limit would be exceeded.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        let units = bytes.saturating_sub(UNCOUNTED_BODY_BYTES).div_ceil(UNIT_BYTES);
        let extra_units = units.saturating_sub(self.units);
        if extra_units == 0 {
            return Ok(());
        }
        if let Some(address_permit) = &mut self.address_permit
            && !address_permit.try_grow(extra_units)
        {
            return Err(overloaded("too many concurrent uploads from one address (max_reading_bytes_per_address)"));
        }
        let exhausted = |_| overloaded("too many concurrent uploads (max_reading_bytes)");
        let permit = self
            .total
            .clone()
            .try_acquire_many_owned(u32::try_from(extra_units).unwrap_or(u32::MAX))
            .map_err(exhausted)?;
        self.units = units;
        match &mut self.total_permit {
            Some(held) => held.merge(permit),
            None => self.total_permit = Some(permit),
        }
        Ok(())
    }
}

/// Returns an `OVERLOADED` error for a request that had no effect.
pub(crate) fn overloaded(reason: &str) -> Problem {
    Problem::new(Code::Overloaded, format!("{reason}; nothing was changed, retry the request"))
}
