//! The commit protocol.

pub(crate) mod authority;
pub(crate) mod bytes;
pub(crate) mod claims;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, unused_imports, reason = "public only for simulations"))]
pub mod decide;
pub(crate) mod direct;
pub(crate) mod engine;
pub(crate) mod error;
pub(crate) mod inspect;
pub(crate) mod job;
pub mod metrics;
pub(crate) mod opener;
pub(crate) mod ownership;
pub(crate) mod payload;
pub(crate) mod policy;
pub(crate) mod preflight;
pub(crate) mod queue;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod reposition;
pub(crate) mod session;
pub(crate) mod switch;
pub(crate) mod transaction;

pub use self::{
    claims::{Action, EarlierDestination},
    engine::snapshot::{Snapshot, SnapshotElement},
    error::RuntimeError,
    policy::{Barrier, BarrierKind, Lost, LostPolicy, Mode, Point, SinkName, UnnamedPolicy, Worker},
    recover::OpenReport,
};
pub(crate) use self::{
    claims::{
        BEHIND, Condition, Imported, Inspection, Inspector, LACKS_CLAIMS, Liveness, Notes, Published, Repair, Tenure,
        Unchanged, lacks_state, remembers_other_store,
    },
    decide::of_client,
    job::DynJobSink,
    opener::{ClientOpener, FirstStartProof},
    ownership::Ownership,
    payload::{Envelope, decode_handle, encode_handle},
    policy::Observer,
    queue::OwnedTask,
    reposition::{Revision, reposition},
    session::{client_item, until_sink_settles},
};
pub(crate) use crate::sink::builder::DynSinkBuilder;
