//! Sink traits, job runtime, coordinator client and file connectors of Ratified.
//!
//! Jobs depend on the `ratified` crate, which re-exports everything here under the same paths and adds a feature per
//! connector. The examples in this crate use those paths. Connector crates depend on this crate directly.

mod api;
pub mod author;
mod beginning;
mod boxed;
mod connector;
mod connectors;
mod credential;
mod deprecated;
pub mod direct;
mod error;
pub mod half;
mod handle;
mod ids;
pub mod job;
pub mod participant;
pub mod pending;
mod retry;
pub mod runtime;
#[cfg(feature = "testkit")]
pub mod testkit;
mod tls;
#[cfg(feature = "topic")]
pub mod topic;
mod trace;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod transport;
#[cfg(not(feature = "simulation"))]
#[allow(unreachable_pub, reason = "public only under the `simulation` feature")]
mod transport;
pub mod value;
mod warnings;

/// The file and composite sinks. Sinks that need a driver are separate crates, such as `ratified-postgres`.
pub mod sinks {
    pub use crate::connectors::{composite, file::sink as file};
}

pub use ratified_protocol as protocol;
pub use ratified_protocol::{
    CheckpointId, ClientName, Code, EndReason, Epoch, Generation, Outcome, ParticipantName, Problem, StoreId, Told,
    TxnId, TxnState,
};

pub use api::{
    ApiOptions, AuditStart, Backup, BackupError, ClientQuery, CoordinatorApi, DryRun, EventQuery, MetStore,
    ParticipantQuery, StuckQuery, TxnQuery,
};
pub use connector::{
    Capabilities, CheckpointHint, ClaimStore, Claims, CommitOrder, CommitRecord, Committed, Decider, MAX_VISIBLE,
    Place, RecordChange, RecordSize, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext, UnknownFields,
    WriterCapabilities,
};
pub use credential::Credential;
pub use deprecated::*;
pub use error::{ApiError, BoxError, Cause, Certainty, ErrorScope, SinkError};
pub use retry::RetryDelays;
pub use runtime::Point;
pub use runtime::{
    Barrier, BarrierKind, EngineDriven, EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, Lost, LostPolicy, Mode,
    OpenReport, RuntimeError, SelfCheckpointing, SinkBuilder, SinkName, Snapshot, SnapshotElement, UnnamedPolicy,
    Worker,
};
pub use tls::Tls;
pub use trace::Tracer;
