//! The commit protocol: a stable client name, a pending id, a retried commit and a preserved outcome.
//!
//! 1. **Open.** The process opens its client by name and gets a new epoch, which fences earlier owners. It learns their
//!    last commit, and finishes what they left ([`recover`]).
//! 2. **Begin.** The first record draws a transaction id. The id is recorded before the sink sees it ([`transaction`]).
//! 3. **Decide.** One durable write decides the transaction, together with the source position. A request whose response
//!    is lost is repeated with the same id, and gets the outcome of the first.
//! 4. **Publish.** A background task makes the output visible and acknowledges it ([`queue`]). After a crash, the next
//!    `open` does that.
//!
//! Start reading at [`DynJobSink::commit`](job::DynJobSink::commit), which is `JobSink::commit`. Two choices are made at
//! open: what decides a transaction, and which [`Authority`] grants epochs and keeps outcomes.
//!
//! | Protocol | What decides | File |
//! |---|---|---|
//! | Staged commit | The authority, after the sinks have staged | `staged.rs` |
//! | Direct commit | One sink's own transaction, whose outcome the authority then records | `direct.rs` |
//! | Engine commit | The engine's completed checkpoint, recorded at the coordinator | `engine/mod.rs` |
//!
//! | | Coordinator: `authority/coordinator/` | Head records: `authority/heads/` |
//! |---|---|---|
//! | Chosen by | `.coordinator(url)`, `.state_dir(path)`, the builders | `.state_in_destination()` |
//! | A pending id is kept | `begin` in `mod.rs`: in the pending store, which may be in memory, and then at the coordinator | Nowhere before the decision. The sink lists staged data by id, and `adopt_last_commit` in `takeover.rs` reads that list |
//! | An outcome is kept | By the coordinator's preserver | In the newest head record, or the commit record of a later direct commit: `log.rs` |
//! | A lost response to a staged commit | `commit` in `mod.rs`: `client/exchange.rs` repeats the request until it has the outcome | `decide` in `mod.rs` writes the same head again. If that times out, the next `open` reads it |
//! | A lost response to a direct commit | `settle` in `direct.rs` asks the sink | The same |
//! | A second copy is fenced | `open` in `mod.rs` raises the epoch, and the coordinator rejects the old one | `win_epoch` in `takeover.rs` writes a later epoch, and the old copy sees it in `write_head` in `log.rs` |
//!
//! Under both, `open` also fences the sink (`recover/fence.rs`) and takes a claim in the destination ([`claims`]). The
//! claim stops a copy that has another authority, and the commit records beside it reveal a restored destination
//! ([`loss`]).
//!
//! The other modules serve commands ([`inspect`], [`repair`], [`reposition`], [`switch`]) or hold rules without I/O
//! ([`decide`]).

mod authority;
mod bytes;
mod claims;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, unused_imports, reason = "public only for simulations"))]
pub mod decide;
mod direct;
mod engine;
mod error;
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
mod status;
mod switch;
mod transaction;

pub(crate) use self::{
    authority::{Authority, Coordinator, HeadRecords, client_item, lacks_state},
    claims::{Liveness, Notes},
    engine::DynEngineSink,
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
    transaction::WriterCall,
};
pub use self::{
    claims::{Action, EarlierDestination},
    engine::{EngineDriven, Snapshot, SnapshotElement},
    error::RuntimeError,
    policy::{Barrier, BarrierKind, Lost, LostPolicy, Mode, Point, SinkName, UnnamedPolicy, Worker},
    recover::OpenReport,
};
