//! Exactly-once sinks for stream-processing jobs.
//!
//! A job commits its output together with its source position, and a coordinator preserves the outcome of each commit.
//! A restarted job learns that outcome, so it neither loses nor duplicates records. This crate provides the job runtime,
//! connectors, sink traits and a plain [`Client`].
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
//! * [`Job::named`](job::Job::named) builds a supervised job from a source, transforms and a sink. Each checkpoint commits
//!   the output together with the source position.
//! * [`JobSink::named`] does the same for a program that reads its input in its own loop.
//! * [`Job::new`](job::Job::new) and [`JobSinkBuilder`] are the layers below those two.
//! * [`EngineSink`] integrates with an engine that has checkpoint barriers, as Flink does. The engine stores a
//!   [`Snapshot`] in each checkpoint. Configure it with [`EngineSinkBuilder`].
//! * [`Client`] commits transactions for a program that stages and publishes its work itself.
//! * [`participant`] adds a resource in another process to a transaction.
//! * [`half`] publishes a message if and only if a local database transaction commits.
//!
//! # Features
//!
//! None are enabled by default.
//!
//! * Files: `csv`, `gzip`, `zstd`, `object_store`, `parquet`.
//! * Tables: `postgres`, `cdc`, `sqlx-postgres`, `sqlx-mysql`, `delta`, `iceberg`.
//! * Streams: `kafka`, `kafka-tls`, `avro`, `pulsar`, `topic`, `nats`.
//! * `cli` for a job's commands, `embedded` for an in-process coordinator, `prometheus` for a metrics endpoint, `testkit`
//!   for testing sinks and jobs.
//!
//! # Requirements
//!
//! * Keep client and sink names stable across restarts. They must not contain a run id or host name.
//! * Set [`first_start`](SinkBuilder::first_start) only for a new job. Later, an unknown client means that the
//!   coordinator's store is missing, and starting over would duplicate output.
//! * Runtime errors are sticky. After a [temporary](RuntimeError::is_temporary) one, open the sink again and replay
//!   from the restored position.
//! * Runtime calls are not cancellation-safe. Dropping one stops the runtime.
//!
//! # Writing a sink
//!
//! For a destination with atomic transactions, implement [`direct::DirectSink`].
//!
//! Otherwise implement [`TwoPhaseSink`], [`SinkWriter`] and [`SinkCommitter`], using the helpers in [`author`], and run the
//! testkit. Return [`Committed::Already`] only with evidence from the destination that the data was published. Missing
//! staged data is not such evidence.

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

#[cfg(feature = "delta")]
#[doc(inline)]
pub use ratified_delta as delta;
#[cfg(feature = "iceberg")]
#[doc(inline)]
pub use ratified_iceberg as iceberg;
#[cfg(feature = "kafka")]
#[doc(inline)]
pub use ratified_kafka as kafka;
#[cfg(feature = "object_store")]
#[doc(inline)]
pub use ratified_object_store as object_store;
#[cfg(feature = "postgres")]
// Inlining would also copy all of rustls and tokio-postgres, which the connector re-exports.
#[doc(no_inline)]
pub use ratified_postgres as postgres;
#[cfg(feature = "pulsar")]
#[doc(inline)]
pub use ratified_pulsar as pulsar;
pub use ratified_runtime::*;

/// A coordinator that runs inside the job's process.
#[cfg(feature = "embedded")]
pub mod embedded {
    pub use ratified_coordinator::*;
}

/// Jobs that take their own checkpoints: a source, a transform and a sink. Start with [`Job`](job::Job).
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

/// Tests for sinks and jobs. See [`SinkHarness`](testkit::SinkHarness) for a sink. With the feature `embedded`, `check_job`
/// tests a job, `check_client` tests a program with a `Client`, and `TestCoordinator` injects single faults.
#[cfg(feature = "testkit")]
pub mod testkit {
    pub use ratified_runtime::{job::JobOutput, testkit::*};
    #[cfg(feature = "sql")]
    pub use ratified_sqlx::check_driver;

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
    #[cfg(feature = "sql")]
    #[doc(inline)]
    pub use ratified_sqlx as sql;
}
