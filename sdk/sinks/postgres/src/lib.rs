//! An exactly-once sink and a source for PostgreSQL tables.
//!
//! [`PostgresSink`] writes to several tables per transaction with COPY. A job commits that transaction directly, on a
//! server with default settings. Engines and half messages use one of two [`Staging`] methods. Readers see all rows of
//! a transaction at once. Transactions of different clients become visible in any order.
//!
//! Each transaction includes a marker row, which proves its commit after a crash. A new owner fences older ones by
//! raising the client's epoch in a control table and terminating their sessions.
//!
//! The feature `cdc` adds a logical replication source in the module `cdc`.
//!
//! `docs/connectors/postgresql.md` in the repository covers setup, guarantees and recovery.
//!
//! ```no_run
//! # use ratified::Cause;
//! # use ratified_postgres::{CopyRow, Database, PgRecord, PostgresError, PostgresSink, Table};
//! struct Order { id: u64, sum_cents: i64, note: Option<String> }
//!
//! impl PgRecord for Order {
//!     fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
//!         row.value(self.id).value(self.sum_cents).optional(self.note.as_deref());
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<(), PostgresError> {
//! let database = Database::new("postgresql://writer@db.example/shop?sslmode=require")?;
//! let orders = Table::new("orders", ["id", "sum_cents", "note"])?.in_schema("public")?;
//! let sink = PostgresSink::<Order>::builder(database, [orders]).build()?;
//! # let _ = sink; Ok(()) }
//! ```
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "cdc")]
pub mod cdc;
mod database;
mod decision_row;
mod hypertable;
mod sink;
mod source;

pub use self::{
    database::*,
    decision_row::{DEFAULT_LOCK_TIMEOUT, DecisionRow, Tended},
    sink::*,
    source::*,
};
