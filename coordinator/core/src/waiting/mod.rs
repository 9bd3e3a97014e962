//! TODO

mod paged;
mod parked;

pub(crate) use self::{
    paged::{CollectedOutcomes, Cursor, InterruptedRequest, PagedQueue, PagedRequest},
    parked::{CheckPoll, ParkedRequests, WaitFor},
};
