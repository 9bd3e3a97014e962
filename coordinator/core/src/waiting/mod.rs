//! Queues of the requests that outlast one step of the state machine. They are kept in memory only.
//!
//! - `parked.rs`: long polls, which wait for an event or their deadline. `requests/long_polling.rs` wakes them.
//! - `paged.rs`: large requests, which do one page of work per step. `requests/paging.rs` runs them.

mod paged;
mod parked;

pub(crate) use self::{
    paged::{CollectedOutcomes, Cursor, InterruptedRequest, PagedQueue, PagedRequest},
    parked::{CheckPoll, ParkedRequests, WaitFor},
};
