//! An exactly-once append sink for Apache Iceberg tables in a REST catalog, on S3 or in a local directory.
//!
//! ```no_run
//! # use ratified_iceberg::{IcebergSink, IcebergTable};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Order {
//!     id: i64,
//!     customer: String,
//! }
//!
//! let table = IcebergTable::rest("http://localhost:8181", "shop.orders");
//! let sink = IcebergSink::<Order>::records(table).create_table().partition_by(["bucket(16, customer)"]);
//! ```
//!
//! Each commit adds a snapshot and stores its transaction id in a table property, the *head*, in one conditional
//! request. The head survives compaction and snapshot expiry, so a commit with an unknown outcome is never applied
//! twice. `ratified-lake` runs the commit protocol, and lists the files of a pending transaction in a *note*.

mod add_columns;
mod avro;
mod catalog;
mod config;
mod create;
mod errors;
mod evolution;
mod history;
mod layout;
mod manifest;
mod merge;
mod metadata;
mod metrics;
mod pins;
mod properties;
mod schema;
mod snapshot;
mod storage;
mod table;
mod transform;
mod value;

use ratified_lake::LakeSink;
pub use ratified_lake::arrow;

pub use crate::config::IcebergTable;

/// Appends serde records or Arrow batches to an [`IcebergTable`]. See [`LakeSink`] for the constructors and options.
pub type IcebergSink<R> = LakeSink<IcebergTable, R>;
