//! The inputs of a request: its parsed parameters, and the limit on memory for bodies that are being received.

mod body_budget;
mod params;

pub(super) use body_budget::{BodyBudget, Reservation, UNCOUNTED_BODY_BYTES, overloaded};
pub(super) use params::RequestParams;
