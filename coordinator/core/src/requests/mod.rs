//! The request handlers: one file for each call of the protocol.
//!
//! Every handler is a method of [`Step`], the context of one step of the state machine. A request takes this path:
//!
//! 1. `dispatch.rs` selects the handler.
//! 2. The handler validates the request against the state (`context/preconditions.rs`).
//! 3. It applies its change through `Step::update`, which also wakes the requests that wait for that change.
//! 4. It responds (`context/response.rs`). The coordinator holds the response until the changes that it reports are
//!    durable.
//!
//! A request may instead be *parked* until an event or its deadline (`long_polling.rs`), or continue in later steps
//! (`paging.rs`). Its *ticket* is the id by which its response is routed. A *revision* is the sequence number of a
//! change to stored data. Each response names the revision that must be durable before it is sent.

//   open.rs         Give a client a new epoch, like Kafka's InitProducerId
//   txn/            Calls about one transaction: begin, prepare, commit, abort and others
//   batch.rs        Several of those calls in one step
//   get_outcome.rs  Read the outcome of one decided transaction
//   poll_*.rs       Long polls: participants fetch decisions, and producers fetch check-backs
//   list/           Listings of clients, transactions, outcomes, participants and the audit log
//   operator/       Operator actions, such as forcing the outcome of a stuck transaction
//   sweep.rs        Periodic cleanup: timeouts, expiry and compaction
//   context/        `Step` and the helpers that the handlers share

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
pub use self::operator::describe_retirement;
