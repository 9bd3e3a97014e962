//! The commit protocol and Parquet staging shared by `ratified-delta` and `ratified-iceberg`.
//!
//! A [`LakeSink`] stages Parquet files and a *note* that lists them. A commit adds the files to the table together with
//! the *head*, the id of the client's latest transaction. Before the head is replaced, a *receipt* records that it was
//! committed. This proof survives compaction, snapshot expiry and vacuum.
//!
//! The sink needs its own proof because appends are not idempotent: retrying a commit with an unknown outcome can add
//! its files twice. A high-water mark would lose commits that arrive out of order, and snapshot summaries expire. Each
//! table format implements the traits in `ratified_lake::format`.
//!
//! # Stored state
//!
//! Paths are relative to `<table>/_ratified/<sink>/<client>-<hash>/`.
//!
//! - The head is in the table, as `ratified.<sink>.<client>`.
//! - Staged Parquet files are at `staged/<txn>/<number>.staged`.
//! - The note is `staged/<txn>/note.json`. It has the schema, and each file's final path, size, partition and
//!   statistics.
//! - The receipt is `receipts/<txn>.json`. It has a table id, version and head at which the transaction was committed,
//!   and a copy of the claim records.
//! - Claim records are at `claims/<key>`. The runtime writes a job's owner and last commit there. A job that keeps its
//!   state in the destination also writes *decisions*: records that decide a commit or an epoch.
//! - The handle is at the coordinator. It has the table's id and location, the staging directory and the note's
//!   checksum.
//!
//! Iceberg stores the head as a table property, and repeats it in the snapshot's summary. Format version 1 has no
//! sequence numbers, so the property `ratified.appends` counts its versions. Delta stores the head as two `txn`
//! actions, `.v1.high` and `.v1.low`, with 61 bits of the id each.

mod claims;
mod columns;
mod committer;
mod conflicts;
mod convert;
mod copies;
mod encoder;
pub mod format;
pub mod hooks;
mod memory;
mod open;
mod overwritten;
mod partitions;
mod pins;
mod settings;
mod sink;
mod spill;
mod staging;
mod state;
mod statistics;
mod storage;
mod stored;
mod target;
mod unknown;
mod vended;
mod view;
mod worker;
mod writer;

pub use ratified_object_store::spi::{COLUMN_DEFAULT, excerpt, listed, quoted, store_error};

pub use self::{committer::LakeCommitter, sink::LakeSink, storage::Storage, stored::LakeHandle, writer::LakeWriter};

/// The versions of the Arrow and Parquet crates that the sinks use.
pub mod arrow {
    pub use ::parquet;
    pub use arrow_array as array;
    pub use arrow_schema as schema;
}
