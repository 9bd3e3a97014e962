//! The PostgreSQL store: an owner row, and a log with one row per batch.
//!
//! At startup, a coordinator *claims* the store by writing two values to the owner row: the next *load number*, which
//! is like a Raft term, and a random *nonce*, which distinguishes two starts with the same number.
//!
//! A write is a conditional append: one statement that inserts its batch only if the row still holds that claim and the
//! log ends at the previous batch. The first condition fences older processes. The second reveals *lost writes*:
//! acknowledged batches that PostgreSQL no longer has, after a restore or a failover to a lagging standby.
//!
//! Every statement is its own transaction and leaves no session state, so a transaction pooler works. Every statement
//! is also safe to repeat, even if an abandoned attempt arrives much later.
//!
//! # Tables
//!
//! `ratifyd_owner` has one row: the store's id, its state (`ready`, `importing`, `moved`, `halted` or `accepting`), and
//! the owner's load number and nonce. `ratifyd_log` has one row per batch: its number, the oldest batch still needed,
//! the writer's nonce, and the changes. A write inserts one row and updates none, so a long query elsewhere in the
//! database does not slow it.
//!
//! The first start creates both tables. It also creates the schema, if the role has that privilege.
//!
//! # Rules
//!
//! - **Claim, then read.** A start replaces the owner row by compare-and-swap, and then replays the log in pages.
//! - **Append** locks the owner row for share, so a new claim waits for a write in progress. A retry also accepts a log
//!   that ends at its own batch. Commits are synchronous even if the role has `synchronous_commit = off`.
//! - **Lost writes** show as an older claim, or as a last batch that is missing or has another nonce. The process then
//!   sets the state to `halted`, so that no coordinator serves the store until an operator accepts the loss.
//! - **Compaction** copies the live records into new batches. The store then deletes the older rows, except during a
//!   backup.
//! - **Reads** of mutable state wait until a later append, or a read of the owner row on a primary, proves ownership.
//!   An idle coordinator reads that row every second.
//!
//! # Connections
//!
//! The store uses one connection, and a second during a backup. A read-only standby counts as an outage. A running
//! coordinator waits for the database indefinitely. A start waits for `storage_timeout_ms`, then exits with code 3.

// A write passes through `store.rs`, `encoding.rs`, `tables.rs` (with `retry.rs` and `statements.rs`) and
// `connection.rs`. `owner.rs` decides whether a failed write means a takeover or lost writes.

mod attempt_error;
mod connection;
mod encoding;
mod log_size;
mod options;
mod owner;
mod retry;
mod snapshot;
mod statements;
mod store;
mod tables;

pub use options::PostgresOptions;
pub(crate) use owner::{Owner, StoreState};
pub use store::PostgresStore;
