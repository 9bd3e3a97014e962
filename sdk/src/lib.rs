//! Exactly-once sinks for stream-processing jobs.
//!
//! A job commits its output together with its source position. After a crash, it looks up the outcome of its last commit,
//! so it neither loses nor duplicates records. That outcome is stored in the destination itself, or by a coordinator that
//! runs inside the job or as a server. This crate provides the job runtime, connectors, sink traits and a plain [`Client`].
//!
//! # Example
//!
//! This job copies a CSV file to JSON Lines, with the features `csv` and `embedded`. Each run resumes after the last
//! commit.
//!
//! ```no_run
//! use ratified::prelude::*;
//!
//! #[derive(serde::Deserialize, serde::Serialize)]
//! struct Order { id: i64, customer: String, cents: i64 }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), RunError> {
//!     let report = Job::named("orders")
//!         .source(CsvSource::<Order>::new("orders.csv"))
//!         .filter(|order| order.cents > 0)
//!         .sink(FileSink::json("orders"))
//!         .dead_letters(FileSink::json("rejects"))
//!         .state_dir("orders.state") // or .coordinator("https://ratifyd:7117")
//!         .run()
//!         .await?;
//!     println!("{report}");
//!     Ok(())
//! }
//! ```
//!
//! # Choosing an API
//!
//! | Who owns the loop | Who stages the output | Use | For example |
//! |---|---|---|---|
//! | The SDK | A sink | [`Job::named`] | Kafka or a live feed into your own SQL |
//! | Your program | A sink | [`JobSink::named`] | A consumer loop that you want to keep |
//! | An engine with checkpoints | A sink | [`EngineSink`] | A sink for Timely or your own engine |
//! | Your program | Your program | [`Client`] | A commit across two databases |
//!
//! The first two need no server of their own. The others need a coordinator, such as `ratifyd serve --data-dir DIR`.
//!
//! For a live feed, see [`job::StreamSource`]. For your own SQL, see `SqlSink` in [`sinks`]. To write a connector, see [`author`].
//!
//! # Features
//!
//! None are enabled by default. The crate needs Rust 1.89. `pulsar` needs 1.91, sqlx 0.9 needs 1.94, and `embedded`, `parquet`, `delta` and
//! `iceberg` need 1.95.
//!
//! * Files: `csv`, `gzip`, `zstd`, `object_store`, `parquet`.
//! * Tables: `postgres`, `cdc`, `delta`, `iceberg`.
//! * Your own SQL: `sqlx-postgres` and `sqlx-mysql` for sqlx 0.9, `sqlx08-postgres`, `sqlx08-mysql`, `deadpool-postgres`,
//!   `tokio-postgres`, and `sql` for another driver.
//! * Streams: `kafka`, `kafka-tls`, `kafka-tls-vendored`, `kafka-oidc`, `kafka-gssapi`, `avro`, `pulsar`, `topic`, `nats`.
//! * `cli` for a job's commands, `embedded` for an in-process coordinator, `prometheus` for a metrics endpoint, `testkit`
//!   for testing sinks and jobs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(all(feature = "embedded", feature = "testkit"))]
mod check_job;
mod job_ext;
pub mod prelude;
#[cfg(feature = "prometheus")]
mod prometheus;
#[cfg(feature = "embedded")]
mod state_dir;
#[cfg(all(feature = "embedded", feature = "testkit"))]
mod test_coordinator;

/// **Feature `delta`.**
#[cfg(feature = "delta")]
#[doc(inline)]
pub use ratified_delta as delta;
/// **Feature `iceberg`.**
#[cfg(feature = "iceberg")]
#[doc(inline)]
pub use ratified_iceberg as iceberg;
/// **Feature `kafka`.**
#[cfg(feature = "kafka")]
#[doc(inline)]
pub use ratified_kafka as kafka;
/// **Feature `object_store`.**
#[cfg(feature = "object_store")]
#[doc(inline)]
pub use ratified_object_store as object_store;
#[cfg(feature = "postgres")]
// Inlining would also copy all of rustls and tokio-postgres, which the connector re-exports.
#[doc(no_inline)]
pub use ratified_postgres as postgres;
/// **Feature `pulsar`.**
#[cfg(feature = "pulsar")]
#[doc(inline)]
pub use ratified_pulsar as pulsar;
/// **Feature `topic`.**
#[cfg(feature = "topic")]
#[doc(inline)]
pub use ratified_runtime::topic;
// Keeps every released path. The modules below document these items, and scripts/surface checks the paths.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use ratified_runtime::*;
#[doc(inline)]
pub use ratified_runtime::{
    BoxError, Cause, Client, EngineSink, JobSink, RuntimeError, author, half, install_tls_provider, job::Job, runtime,
    value,
};

/// For users of [`Client`]: its transactions, and the settings of a connection to a coordinator.
pub mod client {
    #[doc(inline)]
    pub use ratified_runtime::{
        AbortedTxn, ClientBuilder, CommittedTxn, Credential, LastCommit, OpenTxn, PreparedTxn, Recovered, RetryDelays,
        Tls, Tracer, TxnError, TxnOutcome, pending,
    };
}

/// For users of a stream engine: the barriers, snapshots and settings of an [`EngineSink`].
pub mod engine {
    #[doc(inline)]
    pub use ratified_runtime::{
        Barrier, BarrierKind, CheckpointId, EngineSinkBuilder, Lost, LostPolicy, Mode, OpenReport, SinkName, Snapshot,
        SnapshotElement, UnnamedPolicy, Worker, participant,
    };
}

/// The wire protocol of the coordinator: its types, and [`CoordinatorApi`], which has a method for each route.
pub mod protocol {
    #[cfg_attr(not(released_paths), doc(hidden))]
    #[allow(deprecated, reason = "a released path")]
    pub use ratified_runtime::MetStore;
    #[doc(inline)]
    pub use ratified_runtime::{
        ApiError, ApiOptions, AuditStart, Backup, BackupError, ClientQuery, CoordinatorApi, DryRun, EventQuery,
        ParticipantQuery, StoreIdentity, StuckQuery, TxnQuery, protocol::*,
    };
}

/// **Feature `embedded`.** A coordinator that runs inside the job's process.
#[cfg(feature = "embedded")]
pub mod embedded {
    pub use ratified_coordinator::*;
}

/// Jobs that take their own checkpoints: a source, a transform and a sink. Start with [`Job`].
///
/// # Compiler errors
///
/// * `Serialize` or `Deserialize` is not implemented for your type: the sink or the source needs it. Add the `derive`.
/// * The same message for an error type: a function in `map` returns a `Result`. Use `try_map(|x| Ok(f(x)?))`.
/// * The same message for an `async` block: a function in `map` is async. Use `map_async`.
/// * Type annotations needed at a source: name the record type, as in `CsvSource::<Order>::new(path)`.
/// * Type annotations needed in `partition_by`: name the closure's argument type, as in `|order: &Order|`.
/// * Type mismatch resolving `Record`: the sink expects another type than the last step emits. Change the step, or the argument
///   of `partition_by`.
/// * No method `parse`: another step precedes it. Move it first, or reject the input in `try_map`.
/// * No method `state_dir` or `dead_letters`: the call precedes `sink`. Move it after `sink`.
/// * Expected `Box<dyn Error>`, found `Error` of anyhow: call `.errors::<anyhow::Error>()` before the step.
/// * Lifetime may not live long enough, in `parse`: that step borrows its input. Clone the value, or use `try_map`.
/// * `&str` is not a sink: `dead_letters` needs a sink, such as `FileSink::json("rejects")`.
/// * `FileSource<_>: From<&str>` is not satisfied: `DirectorySource` needs a format. Write
///   `DirectorySource::new(CsvSource::<Order>::new("inbox/*.csv"))`.
pub mod job {
    #[cfg(feature = "postgres")]
    pub use ratified_postgres::{PostgresPosition, PostgresSource};
    pub use ratified_runtime::job::*;
}

/// **Feature `testkit`.** Tests for sinks and jobs. See [`SinkHarness`](testkit::SinkHarness) for a sink. With the feature `embedded`, `check_job`
/// tests a job, `check_client` tests a program with a `Client`, and `TestCoordinator` injects single faults.
#[cfg(feature = "testkit")]
pub mod testkit {
    pub use ratified_runtime::{job::JobOutput, testkit::*};
    #[cfg(feature = "sql")]
    pub use ratified_sqlx::{HandlerCheck, HandlerMistake, check_driver, check_handler};

    #[cfg(feature = "embedded")]
    pub use crate::{
        check_job::check_job,
        test_coordinator::{
            CoordinatorProxy, HeldRequest, NetworkFault, Operation, RequestFilter, SeenRequest, TestCoordinator,
            TestProcess, check_client,
        },
    };
}

/// The file and composite sinks, and the sinks of the enabled connectors.
pub mod sinks {
    #[cfg(feature = "delta")]
    pub use ratified_delta as delta;
    #[cfg(feature = "iceberg")]
    pub use ratified_iceberg as iceberg;
    #[cfg(feature = "kafka")]
    pub use ratified_kafka as kafka;
    #[cfg(feature = "object_store")]
    pub use ratified_object_store as object_store;
    #[cfg(feature = "postgres")]
    pub use ratified_postgres as postgres;
    #[cfg(feature = "pulsar")]
    pub use ratified_pulsar as pulsar;
    pub use ratified_runtime::sinks::*;
    /// **Feature `sql`, or that of a driver.**
    #[cfg(feature = "sql")]
    #[doc(inline)]
    pub use ratified_sqlx as sql;
}
