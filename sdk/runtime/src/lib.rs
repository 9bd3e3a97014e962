//! Sink traits, job runtime and coordinator client of Ratified.
//!
//! Jobs depend on the `ratified` crate, which re-exports these items and adds a feature per connector. The examples in
//! this crate use its paths. Connector crates depend on this crate directly, and also use [`spi`].
#![cfg_attr(docsrs, feature(doc_cfg))]

// The path of one commit:
//
// 1. Open. A job (`job/`), a stream engine (`caller_loop/`) or a program with a `Client` (`client/`) opens its client:
//    a stable name, like Kafka's `transactional.id`. The coordinator grants a new epoch, which fences earlier
//    processes.
// 2. Begin. The SDK generates a transaction id, and records it locally (`pending/`) before it sends it to the
//    coordinator. With a pending directory, the id is synced to disk (`pending/synced_file.rs`).
// 3. Stage. The sink makes the output durable in the destination, but not yet visible (`connector/`).
// 4. Commit. The SDK retries the request until it has the outcome (`api/retry.rs`). If a response was lost, the
//    coordinator responds to the retry from its preserver, its table of finished transactions.
// 5. Finish. The sink publishes the output. The SDK removes the pending id and acknowledges the outcome.
//
// After a crash, the next process looks up each unfinished id, and publishes or discards the staged output.
// Start with `client/mod.rs`, the shortest form of these steps. `commit/mod.rs` has the form for jobs and engines.
//
// A module imports only from the rows below its own. `tests/tests/module_order` has the exact order, and checks it.
//
//   spi.rs                      What our own connectors need besides the public API
//   job/                        Jobs that take their own checkpoints
//   testkit/                    Tests for sinks
//   half/                       Half messages: published only if a local database transaction commits
//   participant/                A sink that takes part in another client's transactions
//   client/                     `Client`, for a program that stages and publishes its work itself
//   caller_loop/                `JobSink` and `EngineSink`, for a program or an engine that runs the loop itself
//   commit/                     The commit protocol and its recovery
//   connector/                  The traits of sources and sinks
//   api/                        The coordinator's HTTP API, with retries, failover and batching
//   pending/                    The local record of unfinished transaction ids
//   value/, *.rs                Encodings, backoff, errors and other shared helpers

mod api;
mod backoff;
mod boxed;
mod caller_loop;
mod client;
mod commit;
mod connector;
mod disk;
mod drill;
mod error;
pub mod half;
mod ids;
pub mod job;
pub mod participant;
mod pending;
mod plural;
mod redact;
mod span;
pub mod spi;
mod store_identity;
#[cfg(feature = "testkit")]
pub mod testkit;
pub mod value;
mod warnings;

pub use ratified_protocol::{CheckpointId, ClientName, Epoch, Outcome, TxnId, TxnState};

pub use self::{
    api::{ApiOptions, ClientQuery, CoordinatorApi, Credential, Tls, TxnQuery, install_tls_provider},
    caller_loop::{EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, SinkBuilder},
    client::{
        AbortedTxn, Client, ClientBuilder, CommittedTxn, LastCommit, OpenTxn, PreparedTxn, Recovered, TxnError,
        TxnOutcome,
    },
    commit::{
        Barrier, BarrierKind, Lost, LostPolicy, Mode, OpenReport, RuntimeError, SinkName, Snapshot, SnapshotElement,
        UnnamedPolicy, Worker,
    },
    connector::{
        CheckpointHint, CommitOrder, Committed, RecordSize, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
        author, composite, direct,
    },
    error::{ApiError, BoxError, Cause, ErrorScope, SinkError},
    pending::FileStore,
};
