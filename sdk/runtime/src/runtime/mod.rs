//! Drives a sink through its transactions, and recovers those of earlier owners.

mod builder;
mod bytes;
mod committer;
mod continuity;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod decide;
#[cfg(not(feature = "simulation"))]
#[allow(unreachable_pub, unused_imports, reason = "public only under the `simulation` feature")]
mod decide;
mod direct;
mod engine;
mod env;
mod error;
mod finish;
mod interval;
mod job_sink;
mod keep_alive;
mod leftovers;
pub mod metrics;
mod open;
mod opener;
mod own_loop;
mod ownership;
mod payload;
mod policy;
mod preflight;
mod reposition;
mod snapshot;
mod switch;
mod typed;
mod unnamed;

pub(crate) use builder::DynSinkBuilder;
pub(crate) use committer::OwnedTask;
pub(crate) use continuity::{
    BEHIND, Condition, Imported, Inspection, Inspector, LACKS_CLAIMS, Liveness, Notes, Published, Repair, Tenure,
    Unchanged, lacks_state, remembers_other_store,
};
pub(crate) use decide::of_client;
pub(crate) use env::{client_item, until_sink_settles};
pub(crate) use job_sink::DynJobSink;
pub(crate) use opener::{ClientOpener, FirstStartProof};
pub(crate) use own_loop::{EmbeddedCoordinator, OwnLoop, Start};
pub(crate) use ownership::Ownership;
pub(crate) use payload::{Envelope, decode_handle, encode_handle};
pub(crate) use policy::Observer;
pub(crate) use reposition::{Revision, reposition};

pub use builder::{EngineDriven, EngineSinkBuilder, JobSinkBuilder, SelfCheckpointing, SinkBuilder};
pub use continuity::{Action, EarlierDestination};
pub use error::RuntimeError;
pub use open::OpenReport;
pub use policy::Point;
pub use policy::{Barrier, BarrierKind, Lost, LostPolicy, Mode, SinkName, UnnamedPolicy, Worker};
pub use snapshot::{Snapshot, SnapshotElement};
pub use typed::{EngineSink, JobSink};

#[allow(deprecated, reason = "their path in release 8c024a7")]
pub use crate::deprecated::{SinkRuntime, SplitRuntime};
