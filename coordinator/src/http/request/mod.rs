//! The inputs of a request.
//!
//! - `params.rs`: its parsed path and query parameters.
//! - `body_budget.rs`: the limit on memory for bodies that are being received.

mod body_budget;
mod params;

pub(super) use body_budget::{BodyBudget, Reservation, UNCOUNTED_BODY_BYTES, overloaded};
pub(super) use params::RequestParams;
