//! The commit protocol: a stable client name, a pending id, a retried commit and a preserved outcome.
//!
//! 1. **Open.** The process opens its client by name and gets a new epoch, which fences earlier owners. It learns their
//!    last commit, and finishes what they left (`recover/`).
//! 2. **Begin.** The first record draws a transaction id, which names everything that the sink stages
//!    (`write/`).
//! 3. **Decide.** One durable write decides the transaction, together with the source position. If the response is
//!    lost, the outcome is learned by that id, and never guessed.
//! 4. **Publish.** A background task makes the output visible and acknowledges it (`write/queue.rs`). After a crash,
//!    the next `open` does that.
//!
//! A *job* takes its own checkpoints, and an *engine*, such as Flink, takes them for its sink. A *handle* is the sink's
//! description of staged data. A *payload* is stored with a transaction: its handle and the source position.
//!
//! Start reading at `DynJobSink::commit` in `sinks/job.rs`, which `JobSink::commit` calls. A folder imports only from
//! the rows below its own, which `tests/tests/module_order` checks.
//!
//! | Folder | Job |
//! |---|---|
//! | `operate/` | Repairs or moves a client that is not running |
//! | `sinks/` | The open sink of a job and of an engine |
//! | `inspect/` | Reads a client without opening it, and checks whether this process should open it |
//! | `recover/` | Finishes the transactions of earlier owners |
//! | `standby/` | Tells the replicas of a job when to try a takeover |
//! | `takeover/` | Decides whether this process gets the client's next epoch |
//! | `write/` | Takes a transaction from its first record to its published commit |
//! | `settle/` | Decides a transaction, and learns its outcome after a lost response |
//! | `claims/` | Keeps one writer per destination, and each commit on top of its predecessor |
//! | `destination/` | Calls the sink's committer, with retries |
//! | `rules/` | Rules without I/O |
//! | `formats/` | The stored bytes |
//! | `error/`, `*.rs` | Errors, policies, metrics and tasks |
//!
//! The sink's writer determines the protocol:
//!
//! | Protocol | What decides | File |
//! |---|---|---|
//! | Staged commit | The authority, after the sinks have staged | `write/staged.rs` |
//! | Direct commit | One sink's own transaction | `write/direct.rs` |
//! | Engine commit | The engine's completed checkpoint, recorded at the coordinator | `sinks/engine.rs` |
//!
//! The program's configuration determines the [`Authority`], which grants epochs and keeps outcomes. Each kind has one
//! file in `takeover/` and one in `settle/`:
//!
//! | | Coordinator (`coordinator.rs`) | Head records (`heads.rs`) |
//! |---|---|---|
//! | Chosen by | `.coordinator(url)`, `.state_dir(path)` or a `SinkBuilder` | `.state_in_destination()`, which is the default for remote sinks |
//! | A pending id | `begin` writes it to the pending store, which may be in memory, and then to the coordinator | Only the sink has it: in its staged data, or in the record of a direct commit |
//! | An outcome | The coordinator's preserver, its table of finished transactions | The newest head record, or the record of a later direct commit |
//! | After a crash | `open` receives the unfinished transactions | `adopt_last_commit` reads the records and lists the staged data |
//! | A second copy | `open` raises the epoch, and the coordinator rejects the old one | `win_epoch` writes a later epoch. The old copy sees it before or in `write_head` |
//!
//! Under both, `open` also takes a claim in the destination and fences the sink. That fence ends an old copy's direct
//! commit. The claim stops a copy that has another authority, and the commit records reveal a restored destination.
//!
//! # Rules
//!
//! 1. **Ids first.** An id is written to the pending store, then sent to the coordinator, then to the sink. The
//!    coordinator retains the payload until the sink has applied the outcome and acknowledged it.
//! 2. **Lazy begin.** A transaction begins at its first record. A job checkpoint without output stores only the
//!    position.
//! 3. **Errors are sticky.** After a failed `write`, `pre_commit` or background commit, every call except `close`
//!    returns that error until the sink is reopened.
//! 4. **Notifications.** `checkpoint_completed(k)` commits every transaction prepared up to `k`, oldest first.
//!    `checkpoint_aborted` aborts nothing, because the next checkpoint covers its records.
//! 5. **Backpressure.** `write` waits while `max_pending` commits are unfinished. `pre_commit` never waits for commits.
//! 6. **Decide, then apply.** The sink's `commit` runs only after the decision. A permanent failure leaves the
//!    transaction pending. A job's decisions are sequential, and its source is acknowledged only after publication.
//! 7. **Loss is an error.** `open` fails if a transaction in a restored snapshot is aborted, expired, unknown or
//!    fenced, subject to `on_lost`. An id that is only in the pending store follows the coordinator's outcome. If it
//!    has none, the id is reported and its data is kept.
//! 8. **Open validates, fences, then recovers.** Before it aborts anything prepared, it rejects a rewind, an unknown
//!    client and unaccounted sink data.
//! 9. **Clients are not created implicitly.** That needs `first_start`, another client of the same sink, or an
//!    automatic first start.
//! 10. **Slots.** An engine's clients are `<sink>.<slot>`, where the slot is the worker index at `begin`. Worker i of P
//!     takes over every slot equal to i modulo P.
//! 11. **Close** aborts the open transaction, never a prepared one. Records after the last barrier make it fail.
//! 12. **Keep-alive** runs at a third of the transaction timeout. A fenced or aborted response stops the writer.
//! 13. **Modes.** At-least-once mode tracks ids only in the pending store and the sink. Pending transactions are still
//!     finished after a mode switch.
//! 14. **Validate early.** Unknown format versions are rejected before any request. Handles and positions are decoded
//!     and compared before the decision.
//! 15. **Metrics** use the `metrics` facade, and count every dropped or replaced record. Only
//!     `ratified_job_restarts_total` and `ratified_job_fenced` have a `client` label.

mod claims;
mod destination;
mod error;
mod formats;
mod inspect;
pub mod metrics;
mod operate;
mod policy;
mod recover;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, unused_imports, reason = "public only for simulations"))]
pub mod rules;
mod settle;
mod sinks;
mod standby;
mod takeover;
mod task;
mod write;

pub(crate) use self::{
    destination::until_sink_settles,
    error::{Conflict, Loss, WriterCall},
    formats::{Envelope, Liveness, MAX_DESTINATION_BYTES, Notes, decode_handle, encode_handle},
    inspect::{Inspector, LastPublished, rows_without_position},
    operate::{Revision, open_from_destination, reposition},
    policy::Observer,
    recover::LACKS_CLAIMS,
    settle::{Coordinator, HeadRecords, client_item, complete_unfinished},
    sinks::{DynEngineSink, DynJobSink},
    standby::{Beat, FlagStore, Flags, Heartbeat, LastStop, Nonce, Pause, Reading, Replicas, Role, Signs, Timing},
    takeover::{
        Authority, ClientOpener, DynSinkBuilder, Inspection, OtherSink, Ownership, Published, Repair, Settings,
        Unchanged, lacks_state,
    },
    task::OwnedTask,
    write::{StageOutcome, Then},
};
pub use self::{
    error::RuntimeError,
    formats::{Action, EarlierDestination, Snapshot, SnapshotElement},
    policy::{Barrier, BarrierKind, Lost, LostPolicy, Mode, Point, SinkName, UnnamedPolicy, Worker},
    recover::OpenReport,
    sinks::EngineDriven,
    standby::Interruption,
};
