//! TODO

mod batch;
mod context;
mod dispatch;
mod get_outcome;
mod list;
mod long_polling;
mod open;
mod operator;
mod paging;
mod poll_checks;
mod poll_decisions;
mod sweep;
mod txn;

pub(crate) use self::context::Step;
pub use self::operator::means_of_retiring;
