//! Changes a client that is not running, for an operator's command or a move of its state.

mod repair;
mod reposition;
mod switch;

pub(crate) use self::{
    repair::open_from_destination,
    reposition::{Revision, reposition},
};
