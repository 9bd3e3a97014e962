//! For authors of connectors: the sink traits, and building blocks for them.
//!
//! For a source, implement [`Source`](crate::job::Source). For a destination with atomic transactions, implement
//! [`direct::DirectSink`]. Otherwise implement [`TwoPhaseSink`], [`SinkWriter`] and [`SinkCommitter`]. Return
//! [`Committed::Already`] only with evidence from the destination that the data was published. Missing staged data is
//! not such evidence.
//!
//! * [`Version`] makes a handle reject formats that it does not know.
//! * [`lost`] is the error of a commit that cannot find its data.
//! * [`json_line`] encodes a record as JSON and rejects values that JSON would change.
//! * [`claims_in_directory`] keeps a client's [claims](SinkCommitter::claims) in files.
//! * [`Wrapped`] adds behaviour to another sink, and forwards everything else.
//! * [`blocking`] and [`sync_dir`] help with local disks.
//! * [`traced`] and [`traced_blocking`] keep the logs of a task or a thread in its job's span.
//!
//! `docs/guides/custom-sinks.md` has a complete sink of each kind, and its test with the `testkit` feature.
//!
//! # Before production
//!
//! * Implement `list_visible`, so that a job detects a rolled-back coordinator and registers itself at its first start.
//! * Implement `verify_committed` and `claims`, so that a job detects a restored destination and a second copy.
//! * Implement `fence` if an old process can hold sessions or locks.
//! * Return the sink's `places` from `capabilities`, so that two sinks in one location are rejected.
//! * Validate permissions, schemas and records by `pre_commit`. A failure after the decision blocks the job.
//! * Give every call a timeout.
//! * Stream large transactions instead of buffering them, and wrap blocking I/O in [`blocking`].
//! * Start a handle with a [`Version`], so that its format can change.

mod claim_directory;
pub(crate) mod current;
mod json;
pub(crate) mod names;
pub(crate) mod newest;
mod partition;
pub(crate) mod spool;
pub(crate) mod version;

use std::fmt::Display;

pub use self::{
    claim_directory::claims_in_directory,
    json::{json_content, json_line},
    names::NameError,
    partition::Partition,
    version::Version,
};
pub(crate) use self::{
    current::{Current, Stage},
    names::client_checksum,
    newest::Newest,
    spool::{FrameWriter, Spool, SpoolName},
    version::VersionUpTo,
};
pub(crate) use crate::disk::{FileError, at, check_local, create_private_dir, of_writer};
pub use crate::{
    connector::{
        Capabilities, CheckpointHint, ClaimStore, Claims, CommitOrder, Committed, MAX_VISIBLE, Place, RecordSize,
        SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext, UnknownFields, Wrapped, Wrapper, direct,
    },
    disk::{blocking, sync_dir},
    error::{ErrorScope, SinkError},
    redact::escaped,
    span::{traced, traced_blocking},
};

/// The permanent error of a commit whose data is neither staged nor published.
pub fn lost(what: &impl Display) -> SinkError {
    SinkError::lost(format!(
        "{what} is lost: it is neither staged nor visible. Check the sink's location, and restore the data if you can"
    ))
}
