//! Sink traits, job runtime, coordinator client and file connectors of Ratified.
//!
//! Jobs depend on the `ratified` crate, which re-exports everything here under the same paths and adds a feature per
//! connector. The examples in this crate use those paths. Connector crates depend on this crate directly.
//!
//! To read the code, start with `commit/mod.rs`. `module_order.rs` lists the modules, each of which uses only earlier ones.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
pub(crate) mod backoff;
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
#[cfg(test)]
mod module_order;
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
    ApiOptions, AuditStart, Backup, BackupError, ClientQuery, CoordinatorApi, DryRun, EventQuery, ParticipantQuery,
    StuckQuery, TxnQuery,
    connection::{
        credential::Credential,
        tls::{Tls, install_tls_provider},
        trace::Tracer,
    },
};
pub use backoff::RetryDelays;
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
pub use pending;
pub use ratified_protocol as protocol;
pub use ratified_protocol::{
    CheckpointId, ClientName, Code, EndReason, Epoch, Generation, Outcome, ParticipantName, Problem, StoreId, Told,
    TxnId, TxnState,
};
pub use runtime::{
    Barrier, BarrierKind, EngineDriven, EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, Lost, LostPolicy, Mode,
    OpenReport, Point, RuntimeError, SelfCheckpointing, SinkBuilder, SinkName, Snapshot, SnapshotElement,
    UnnamedPolicy, Worker,
};
pub use store_identity::MetStore;
