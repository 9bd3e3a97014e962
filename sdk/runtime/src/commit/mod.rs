//! The commit protocol: a stable client name, a pending id, a retried commit and a preserved outcome.
//!
//! 1. **Open.** The process opens its client by name and gets a new epoch, which fences earlier owners. It learns their
//!    last commit, and finishes what they left ([`recover`]).
//! 2. **Begin.** The first record draws a transaction id, which names everything that the sink stages ([`transaction`]).
//! 3. **Decide.** One durable write decides the transaction, together with the source position. If the response is lost,
//!    the outcome is learned by that id, and never guessed.
//! 4. **Publish.** A background task makes the output visible and acknowledges it ([`queue`]). After a crash, the next
//!    `open` does that.
//!
//! Start reading at [`DynJobSink::commit`](job::DynJobSink::commit), which `JobSink::commit` calls. The sink's writer
//! determines the protocol. The program's configuration determines the [`Authority`], which grants epochs and keeps
//! outcomes.
//!
//! | Protocol | What decides | After a lost response | File |
//! |---|---|---|---|
//! | Staged commit | The authority, after the sinks have staged | The decision is repeated | `staged.rs` |
//! | Direct commit | One sink's own transaction | `settle` asks that sink | `direct.rs` |
//! | Engine commit | The engine's completed checkpoint, recorded at the coordinator | The request is repeated | `engine/mod.rs` |
//!
//! | | Coordinator: files in `authority/coordinator/` | Head records: files in `authority/heads/` |
//! |---|---|---|
//! | Chosen by | `.coordinator(url)`, `.state_dir(path)` or a `SinkBuilder` | `.state_in_destination()` |
//! | A pending id | `Coordinator::begin` writes it to the pending store, which may be in memory, and then to the coordinator | Only the sink has it: in its staged data, or in the record of a direct commit |
//! | An outcome | The coordinator's preserver, its table of finished transactions | The newest head record, or the record of a later direct commit (`log.rs`) |
//! | A repeated decision | `Coordinator::commit` sends the request until it has the outcome | `HeadRecords::decide` writes the same head again, until its deadline |
//! | After a crash | `Coordinator::open` receives the unfinished transactions | `adopt_last_commit` in `takeover.rs` reads the records and lists the staged data |
//! | A second copy | `Coordinator::open` raises the epoch, and the coordinator rejects the old one | `win_epoch` in `takeover.rs` writes a later epoch. The old copy sees it before or in `write_head` in `log.rs` |
//!
//! Under both, `open` also takes a claim in the destination ([`claims`]) and fences the sink (`recover/fence.rs`). That
//! fence ends an old copy's direct commit. The claim stops a copy that has another authority, and the commit records beside
//! it reveal a restored destination (`claims/chain.rs`).
//!
//! | Other modules | Job |
//! |---|---|
//! | [`ownership`], [`opener`], [`preflight`], [`start_over`], [`switch`] | Decide whether and how a client may be opened |
//! | [`inspect`], [`repair`], [`reposition`] | Read or change a client that is not running |
//! | [`session`], [`status`] | Hold what an open client shares with its background tasks |
//! | [`decide`] | Rules without I/O |

mod authority;
mod bytes;
mod claims;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, unused_imports, reason = "public only for simulations"))]
pub mod decide;
mod direct;
mod engine;
mod error;
mod first_start;
mod inspect;
mod job;
mod loss;
pub mod metrics;
mod opener;
mod ownership;
mod payload;
mod policy;
mod preflight;
mod queue;
mod recover;
mod repair;
mod reposition;
mod session;
mod settings;
mod sink_call;
mod staged;
mod standby;
mod start_over;
mod status;
mod switch;
mod transaction;

pub(crate) use self::{
    authority::{Authority, Coordinator, HeadRecords, OtherSink, client_item, complete_unfinished, lacks_state},
    claims::{Liveness, MAX_DESTINATION_BYTES, Notes},
    engine::DynEngineSink,
    error::Conflict,
    first_start::rows_without_position,
    inspect::{Inspection, Inspector, Published},
    job::DynJobSink,
    loss::Loss,
    opener::ClientOpener,
    ownership::Ownership,
    payload::{Envelope, decode_handle, encode_handle},
    policy::Observer,
    queue::OwnedTask,
    recover::LACKS_CLAIMS,
    repair::{Repair, Unchanged, open_from_destination},
    reposition::{Revision, reposition},
    settings::{DynSinkBuilder, Settings},
    sink_call::until_sink_settles,
    standby::{Beat, FlagStore, Flags, Heartbeat, LastStop, Nonce, Pause, Reading, Replicas, Role, Signs, Timing},
    transaction::WriterCall,
};
pub use self::{
    claims::{Action, EarlierDestination},
    engine::{EngineDriven, Snapshot, SnapshotElement},
    error::RuntimeError,
    policy::{Barrier, BarrierKind, Lost, LostPolicy, Mode, Point, SinkName, UnnamedPolicy, Worker},
    recover::OpenReport,
    standby::Interruption,
};
