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

#[cfg(feature = "cdc")]
pub use self::sink::{Comparison, Cutover, MirrorSink, Verification};
pub use self::{
    database::{DEFAULT_TIMEOUT, Database, MAX_IDENTIFIER_BYTES, MAX_TIMEOUT, PostgresError},
    decision_row::{DEFAULT_LOCK_TIMEOUT, DecisionRow},
    sink::{
        CopyRow, DEFAULT_KEEP_MARKERS, DEFAULT_KEEP_MARKERS_FOR, DEFAULT_MAX_ROW_BYTES, DEFAULT_SCHEMA, MAX_COLUMNS,
        MAX_ROW_BYTES, MAX_SINK_NAME_CHARS, MAX_TABLES, PgRecord, PostgresSink, PostgresSinkBuilder,
        PostgresStateStore, Staging, Table, control_tables,
    },
    source::PostgresSource,
};
/// The versions of these crates that the connector's API uses.
#[doc(no_inline)]
pub use {rustls, tokio_postgres};

/// What other crates of this project and its tests need. Nothing here is promised.
pub mod spi {
    #[cfg(feature = "cdc")]
    pub use crate::{
        cdc::position::CdcPosition,
        sink::{Definition, MirrorWriter},
    };
    pub use crate::{
        decision_row::Tended,
        sink::{PostgresCommitter, PostgresHandle, PostgresStep, PostgresTuning, PostgresWriter},
        source::PostgresPosition,
    };
}
