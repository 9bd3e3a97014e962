//! The PostgreSQL store: an owner row, and a log with one row per batch.
//!
//! A start claims the owner row. A write is one statement that inserts its batch only if the row still holds that claim and
//! the log ends at the previous batch. The first condition fences older processes, and the second reveals lost writes.
//!
//! Every statement is its own transaction and leaves no session state, so a transaction pooler works. Every statement is
//! also safe to repeat, even if an abandoned attempt arrives much later.

mod connection;
mod encoding;
mod extent;
mod fault;
mod frozen;
mod options;
mod owner;
mod retry;
mod statements;
mod store;
mod tables;

pub use options::PostgresOptions;
pub(crate) use owner::{Owner, State};
pub use store::PostgresStore;
