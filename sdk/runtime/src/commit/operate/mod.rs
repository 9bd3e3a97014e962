//! The folder `operate`.

mod repair;
mod reposition;
mod switch;

pub(crate) use self::{
    repair::{Repair, Unchanged, open_from_destination},
    reposition::{Revision, reposition},
};
