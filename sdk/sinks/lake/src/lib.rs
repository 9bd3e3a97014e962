//! The commit protocol and Parquet staging shared by `ratified-delta` and `ratified-iceberg`.
//!
//! A [`LakeSink`] stages Parquet files and a *note* that lists them. A commit adds the files to the table together with
//! the *head*, the id of the client's latest transaction. Before the head is replaced, a *receipt* records that it was
//! committed. This proof survives compaction, snapshot expiry and vacuum.

mod claims;
mod columns;
mod committer;
mod convert;
mod encoder;
pub mod format;
#[cfg(feature = "drill")]
pub mod hooks;
#[cfg(not(feature = "drill"))]
#[allow(unreachable_pub, reason = "public only under the `drill` feature")]
mod hooks;
mod open;
mod partitions;
mod settings;
mod sink;
mod spill;
mod staging;
mod state;
mod statistics;
mod storage;
mod stored;
mod unknown;
mod view;
mod worker;
mod writer;

#[doc(hidden)]
pub use ratified_object_store::{arrow::COLUMN_DEFAULT, store_error};

pub use self::{committer::LakeCommitter, sink::LakeSink, storage::Storage, stored::LakeHandle, writer::LakeWriter};

/// The versions of the Arrow and Parquet crates that the sinks use.
pub mod arrow {
    pub use ::parquet;
    pub use arrow_array as array;
    pub use arrow_schema as schema;
}
