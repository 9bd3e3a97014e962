//! TODO

mod paged;
mod parked;

pub(crate) use self::{
    paged::{Collected, From, HalfDone, Paged, Pages},
    parked::{Poll, WaitFor, Waiting},
};
