//! Drives a sink through its transactions, and recovers those of earlier owners.
//!
//! # Rules
//!
//! 1. **Ids first.** An id is written to the pending store, then sent to the coordinator, then to the sink. The coordinator
//!    retains the payload until the sink has applied the outcome and acknowledged it.
//! 2. **Lazy begin.** A transaction begins at its first record. A job checkpoint without output stores only the position.
//! 3. **Errors are sticky.** After a failed `write`, `pre_commit` or background commit, every call except `close` returns that
//!    error until the sink is reopened.
//! 4. **Notifications.** `checkpoint_completed(k)` commits every transaction prepared up to `k`, oldest first.
//!    `checkpoint_aborted` aborts nothing, because the next checkpoint covers its records.
//! 5. **Backpressure.** `write` waits while `max_pending` commits are unfinished. `pre_commit` never waits for commits.
//! 6. **Decide, then apply.** The sink's `commit` runs only after the decision. A permanent failure leaves the transaction
//!    pending. A job's decisions are sequential, and its source is acknowledged only after publication.
//! 7. **Loss is an error.** `open` fails if a transaction in a restored snapshot is aborted, expired, unknown or fenced,
//!    subject to `on_lost`. An id that is only in the pending store follows the coordinator's outcome. If it has none, the id
//!    is reported and its data is kept.
//! 8. **Open validates, fences, then recovers.** Before it aborts anything prepared, it rejects a rewind, an unknown client and
//!    unaccounted sink data.
//! 9. **Clients are not created implicitly.** That needs `first_start`, another client of the same sink, or an automatic first
//!    start.
//! 10. **Slots.** An engine's clients are `<sink>.<slot>`, where the slot is the worker index at `begin`. Worker i of P takes
//!     over every slot equal to i modulo P.
//! 11. **Close** aborts the open transaction, never a prepared one. Records after the last barrier make it fail.
//! 12. **Keep-alive** runs at a third of the transaction timeout. A fenced or aborted response stops the writer.
//! 13. **Modes.** At-least-once mode tracks ids only in the pending store and the sink. Pending transactions are still finished
//!     after a mode switch.
//! 14. **Validate early.** Unknown format versions are rejected before any request. Handles and positions are decoded and
//!     compared before the decision.
//! 15. **Metrics** use the `metrics` facade, and count every dropped or replaced record. Only `ratified_job_restarts_total` and
//!     `ratified_job_fenced` have a `client` label.
//!
//! # Recovery
//!
//! `open` treats the transactions of earlier owners as follows:
//!
//! * `COMMITTING` or `ABORTING`: it applies the outcome and acknowledges it.
//! * `PREPARED`, and in a snapshot: it commits the transaction.
//! * `PREPARED`, and newer than the restored checkpoint: it aborts these, newest first. If one was committed meanwhile, it
//!   validates again.
//! * Any other `PREPARED`: it applies `on_unnamed`. With several workers, this waits for the first completed checkpoint,
//!   because another worker may hold the snapshot.
//! * Staged and aborted: it removes the data.
//! * Staged and unknown to the coordinator: it keeps the data, and reports it in `OpenReport::unaccounted`. A job with claims
//!   stops if the transaction is newer than its last commit, because another copy may have decided it.

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use crate::commit::decide;
#[allow(deprecated, reason = "their path in release 8c024a7")]
pub use crate::deprecated::{SinkRuntime, SplitRuntime};
pub use crate::{
    commit::{
        Action, Barrier, BarrierKind, EarlierDestination, EngineDriven, Lost, LostPolicy, Mode, OpenReport, Point,
        RuntimeError, SinkName, Snapshot, SnapshotElement, UnnamedPolicy, Worker, metrics,
    },
    sink::{EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, SelfCheckpointing, SinkBuilder},
};
