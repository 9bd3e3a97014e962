//! Sink traits, job runtime, coordinator client and file connectors of Ratified.
//!
//! Jobs depend on the `ratified` crate, which re-exports everything here under the same paths and adds a feature per
//! connector. The examples in this crate use those paths. Connector crates depend on this crate directly.
#![cfg_attr(docsrs, feature(doc_cfg))]

// The path of one commit:
//
// 1. A job (`job/`), a stream engine (`sink/`) or a program with a `Client` (`client/`) begins a transaction.
// 2. Its id is synced to disk before anyone else sees it (`pending/synced_file.rs`).
// 3. The output is staged: it is durable in the destination, but not visible (`connector/`).
// 4. The commit is sent to the coordinator, and retried until its outcome is known (`api/retry.rs`).
// 5. The staged output is published, the id is removed, and the outcome is acknowledged.
//
// Start with `client/mod.rs`, the shortest form of these steps. `commit/mod.rs` has the form for jobs and engines.
//
// A module imports only from the rows below its own. `tests/tests/module_order.rs` has the exact order, and checks it.
//
//   deprecated.rs, runtime.rs   Public names and paths of earlier releases
//   files/, topic/              The built-in sources and sinks
//   job/                        Jobs that take their own checkpoints
//   testkit/                    Tests for sinks
//   half/                       Half messages: published only if a local database transaction commits
//   participant/                A sink that takes part in another client's transactions
//   client/                     `Client`, for a program that stages and publishes its work itself
//   sink/                       `JobSink` and `EngineSink`
//   commit/                     The commit protocol and its recovery
//   connector/                  The traits of sources and sinks
//   api/                        The coordinator's HTTP API, with retries, failover and batching
//   pending/                    The local record of unfinished transaction ids
//   value/, *.rs                Encodings, backoff, errors and other shared helpers

mod api;
mod backoff;
mod beginning;
mod boxed;
mod client;
mod commit;
mod connector;
mod deprecated;
mod disk;
mod error;
mod files;
pub mod half;
mod ids;
pub mod job;
pub mod participant;
pub mod pending;
mod redact;
pub mod runtime;
mod sink;
mod span;
mod store_identity;
#[cfg(feature = "testkit")]
pub mod testkit;
#[cfg(feature = "topic")]
pub mod topic;
pub mod value;
mod warnings;

/// The file and composite sinks. Sinks that need a driver are separate crates, such as `ratified-postgres`.
pub mod sinks {
    pub use crate::{connector::composite, files::sink as file};
}

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use api::connection::transport;
pub use api::{
    ApiOptions, AuditStart, Backup, BackupError, ClientQuery, CoordinatorApi, Credential, DryRun, EventQuery,
    ParticipantQuery, StuckQuery, Tls, Tracer, TxnQuery, install_tls_provider,
};
pub use client::{
    AbortedTxn, Client, ClientBuilder, CommittedTxn, LastCommit, OpenTxn, PreparedTxn, Recovered, TxnError, TxnOutcome,
};
pub use connector::{
    Capabilities, CheckpointHint, ClaimStore, Claims, CommitOrder, CommitRecord, Committed, Decider, MAX_VISIBLE,
    Place, RecordChange, RecordSize, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext, UnknownFields,
    WriterCapabilities, author, direct,
};
pub use deprecated::*;
pub use error::{ApiError, BoxError, Cause, Certainty, ErrorScope, SinkError};
pub use ratified_protocol as protocol;
pub use ratified_protocol::{
    CheckpointId, ClientName, Code, EndReason, Epoch, Generation, MaybeKnown, Outcome, ParticipantName, Problem,
    StoreId, TxnId, TxnState,
};
pub use runtime::{
    Barrier, BarrierKind, EngineDriven, EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, Lost, LostPolicy, Mode,
    OpenReport, Point, RuntimeError, SelfCheckpointing, SinkBuilder, SinkName, Snapshot, SnapshotElement,
    UnnamedPolicy, Worker,
};
pub use store_identity::StoreIdentity;

pub use self::backoff::RetryDelays;
