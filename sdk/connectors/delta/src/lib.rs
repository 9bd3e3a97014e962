//! An exactly-once append sink for Delta Lake tables in a local directory or in S3.
//!
//! ```
//! # use ratified_delta::DeltaSink;
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Order {
//!     id: i64,
//!     country: String,
//! }
//!
//! let sink = DeltaSink::<Order>::records("lake/orders").create_table().partition_by(["country"]);
//! ```
//!
//! [`LakeSink`] documents the options. [`DeltaTable`] documents partitions, constraints and table features.

mod actions;
mod alter;
mod create;
mod engine;
mod evolution;
mod layout;
mod paths;
mod protocol;
mod recent;
mod snapshot;
mod sql;
mod statistics;
mod table;

pub use ratified_lake::{LakeSink, arrow, format::TableFormat};

pub use crate::table::DeltaTable;

/// Appends serde records or Arrow batches to a [`DeltaTable`].
pub type DeltaSink<R> = LakeSink<DeltaTable, R>;
