//! Exactly-once sinks for stream-processing jobs.
//!
//! A job commits its output together with its source position. After a crash, it looks up the outcome of its last
//! commit, so it neither loses nor duplicates records. That outcome is stored in the destination itself, or by a
//! coordinator that runs inside the job or as a server. This crate provides the job runtime, connectors, sink traits
//! and a plain [`Client`].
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
//! For a live feed, see [`job::StreamSource`]. For your own SQL, see `SqlSink` in [`sinks`]. To write a connector, see
//! [`author`].
//!
//! # Features
//!
//! None are enabled by default. The crate needs Rust 1.89. `pulsar` needs 1.91, sqlx 0.9 needs 1.94, and `embedded`,
//! `parquet`, `delta` and `iceberg` need 1.95.
//!
//! * Files: `csv`, `gzip`, `zstd`, `object_store`, `parquet`.
//! * Tables: `postgres`, `cdc`, `delta`, `iceberg`.
//! * Your own SQL: `sqlx-postgres` and `sqlx-mysql` for sqlx 0.9, `sqlx08-postgres`, `sqlx08-mysql`,
//!   `deadpool-postgres`, `tokio-postgres`, and `sql` for another driver.
//! * Streams: `kafka`, `kafka-tls`, `kafka-tls-vendored`, `kafka-oidc`, `kafka-gssapi`, `avro`, `pulsar`, `topic`,
//!   `nats`.
//! * `cli` for a job's commands, `embedded` for an in-process coordinator, `prometheus` for a metrics endpoint,
//!   `testkit` for testing sinks and jobs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(all(feature = "embedded", feature = "testkit"))]
mod check_job;
pub mod job;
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
/// **Feature `postgres`.**
#[cfg(feature = "postgres")]
#[doc(inline)]
pub use ratified_postgres as postgres;
/// **Feature `pulsar`.**
#[cfg(feature = "pulsar")]
#[doc(inline)]
pub use ratified_pulsar as pulsar;
#[doc(inline)]
pub use ratified_runtime::{
    BoxError, Cause, Client, EngineSink, JobSink, RuntimeError, author, half, install_tls_provider, value,
};
/// **Feature `topic`.**
#[cfg(feature = "topic")]
#[doc(inline)]
pub use ratified_topic as topic;

// Short paths for the most common imports.
#[doc(no_inline)]
pub use self::{
    author::{
        CheckpointHint, CommitOrder, Committed, ErrorScope, RecordSize, SinkCommitter, SinkError, SinkWriter,
        TwoPhaseSink, TxnContext, direct,
    },
    client::{Credential, Recovered, TxnError, pending},
    engine::{
        Barrier, BarrierKind, CheckpointId, EngineSinkBuilder, JobSinkBuilder, Mode, SinkName, Snapshot,
        SnapshotElement, Worker,
    },
    job::Job,
    protocol::{ApiError, ApiOptions, ClientName, CoordinatorApi, Epoch, Outcome, TxnId, TxnQuery, TxnState},
};

/// For users of [`Client`]: its transactions, and the settings of a connection to a coordinator.
pub mod client {
    #[doc(inline)]
    pub use ratified_runtime::{
        AbortedTxn, ClientBuilder, CommittedTxn, Credential, LastCommit, OpenTxn, PreparedTxn, Recovered, Tls,
        TxnError, TxnOutcome,
    };

    /// The local record of unfinished transaction ids. By default, it is in memory.
    pub mod pending {
        #[doc(inline)]
        pub use ratified_runtime::FileStore;
    }
}

/// For programs that drive a sink themselves: the settings of an [`EngineSink`] or a [`JobSink`], and an engine's
/// barriers and snapshots.
pub mod engine {
    #[doc(inline)]
    pub use ratified_runtime::{
        Barrier, BarrierKind, CheckpointId, EngineSinkBuilder, JobSinkBuilder, Lost, LostPolicy, Mode, OpenReport,
        SinkBuilder, SinkName, Snapshot, SnapshotElement, UnnamedPolicy, Worker, participant,
    };
}

/// [`CoordinatorApi`], which has a method for each route of the coordinator, and the types of transactions and clients.
///
/// The crate `ratified-protocol` also has the types of the remaining routes, which serve `ratify` and the dashboard.
pub mod protocol {
    #[doc(inline)]
    pub use ratified_protocol::{
        AbortRequest, AcceptRequest, BeginRequest, Check, ClientItem, ClientName, Code, CommitRequest, EndReason,
        Epoch, Generation, IdError, Labels, List, MaybeKnown, Outcome, ParticipantName, Payload, PrepareRequest,
        Problem, ShortText, TimeoutMs, Txn, TxnId, TxnState, Verdict,
    };
    #[doc(inline)]
    pub use ratified_runtime::{ApiError, ApiOptions, ClientQuery, CoordinatorApi, TxnQuery};
}

/// **Feature `embedded`.** A coordinator that runs inside the job's process.
#[cfg(feature = "embedded")]
pub mod embedded {
    #[doc(inline)]
    pub use ratified_coordinator::{Config, Coordinator, Handle, StartError, issue_token};

    /// Restores a coordinator's backup into a directory.
    pub mod backup {
        #[doc(inline)]
        pub use ratified_coordinator::backup::restore;
    }
}

/// **Feature `testkit`.** Tests for sinks and jobs. See [`SinkHarness`](testkit::SinkHarness) for a sink. With the
/// feature `embedded`, `check_job` tests a job, `check_client` tests a program with a `Client`, and `TestCoordinator`
/// injects single faults.
#[cfg(feature = "testkit")]
pub mod testkit {
    pub use ratified_runtime::testkit::{
        BEHAVIOURS, CANCELLATION_CHECKS, DIRECT_CHECKS, DIRECT_KILL_CHECKS, Failure, HarnessError, KILL_CHECKS,
        KillHarness, Medium, MemoryHooks, MemorySink, OPTIONAL_METHOD_CHECKS, Report, SinkCall, SinkHarness,
        SinkMethod, a_new_process_keeps_earlier_output, abort_leaves_committed_data, abort_leaves_other_transactions,
        abort_of_nothing_succeeds, abort_removes_staged_data, abort_twice_succeeds,
        abort_without_a_handle_removes_staged_data, an_older_commit_is_still_already,
        another_destination_presumes_no_abort, cancelled_abort_can_be_completed, cancelled_commit_can_be_repeated,
        cancelled_commit_publishes_once, cancelled_direct_commit_is_settled, cancelled_staging_publishes_nothing,
        check_record_stages_nothing, claims_are_shared_and_apart_from_the_output,
        commit_after_a_crash_makes_the_records_visible, commit_after_abort_is_rejected,
        commit_from_another_instance_makes_the_records_visible, commit_makes_exactly_its_records_visible,
        commit_twice_is_already, commits_at_once_apply_once, commits_keep_their_order, decide_publishes_once,
        dropped_writer_is_settled_as_aborted, empty_transaction_commits, fence_leaves_prepared_data,
        frozen_owner_cannot_commit_after_an_abort, handle_survives_its_encoding,
        invalid_record_is_rejected_before_decide, killed_abort_can_be_completed, killed_commit_publishes_once,
        killed_direct_commit_is_settled, killed_staging_publishes_nothing, large_transaction_is_whole,
        list_staged_names_staged_data_only, list_staged_tells_clients_apart, list_visible_names_what_was_committed,
        lost_response_is_settled_as_committed, one_id_of_two_clients_is_two_transactions,
        open_data_of_a_crash_is_removed, open_transaction_blocks_no_check, prepared_data_survives_a_kill,
        proof_of_a_commit_survives_a_kill, run_all, run_cancellations, run_direct, run_direct_kills, run_every_mode,
        run_kills, run_optional_methods, staged_data_is_invisible, try_write_stages_all_or_nothing,
        two_transactions_are_independent, undecided_data_is_removed_after_a_kill, undo_write_removes_the_last_batch,
        wrapper_keeps_optional_methods, write_borrowed_leaves_its_records, write_error_surfaces_at_pre_commit,
        writers_at_once_are_independent,
    };
    #[cfg(feature = "sql")]
    pub use ratified_sqlx::spi::{HandlerCheck, HandlerMistake, check_driver, check_handler};

    #[cfg(feature = "embedded")]
    pub use crate::{
        check_job::check_job,
        test_coordinator::{
            CoordinatorProxy, HeldRequest, NetworkFault, Operation, RequestFilter, SeenRequest, TestCoordinator,
            TestProcess, check_client,
        },
    };
}

/// The sinks for files, object stores, lake tables and your own SQL, and the composite sink.
pub mod sinks {
    #[cfg(feature = "delta")]
    #[doc(no_inline)]
    pub use crate::delta;
    #[cfg(feature = "iceberg")]
    #[doc(no_inline)]
    pub use crate::iceberg;
    #[cfg(feature = "object_store")]
    #[doc(no_inline)]
    pub use crate::object_store;
    #[doc(inline)]
    pub use ratified_files::sink as file;
    #[doc(inline)]
    pub use ratified_runtime::composite;
    /// **Feature `sql`, or that of a driver.**
    #[cfg(feature = "sql")]
    #[doc(inline)]
    pub use ratified_sqlx as sql;
}

/// What the connectors of this project and its tests need besides the public API. **Nothing here is promised.**
pub mod spi {
    #[doc(no_inline)]
    pub use ratified_files::spi::*;
    #[doc(no_inline)]
    pub use ratified_runtime::spi::*;
    #[cfg(feature = "topic")]
    #[doc(no_inline)]
    pub use ratified_topic::spi::*;
}
