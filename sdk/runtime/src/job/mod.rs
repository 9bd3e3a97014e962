//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! Each checkpoint commits the output together with the source position. A restarted job resumes from that position.
//!
//! Start with [`Job::named`]. [`Pipeline`] has the transforms, and [`JobBuilder`] has the options.

mod api;
mod batch;
mod channel;
mod config;
mod driver;
mod error;
mod fingerprint;
mod memory;
mod paged;
mod progress;
mod readiness;
mod rejects;
mod stall;
mod state;
mod step;
mod stop;
mod supervisor;
mod witness;

use self::rejects::Blamed;
pub use self::{
    api::*,
    channel::{ChannelError, ChannelSender, ChannelSource, Delivery, Receipt, channel},
    error::JobError,
    memory::MemorySource,
    paged::{Page, PagedPosition, PagedRecord, PagedSource},
    progress::{Ended, JobReport, Progress},
    readiness::Readiness,
    rejects::{DeadLetter, DeadLetterBudget, Rejection},
    state::{JobBackup, JobBackupReport, State, StateDirectory, StateStore},
    step::{Step, Tick, Transform},
    stop::StopHandle,
    supervisor::RetryPolicy,
};
pub use crate::{
    commit::{Action, EarlierDestination},
    connector::{
        LagProbe, LineSample, OwnFiles, PartitionRun, Read, Relocate, Relocation, Replay, Source, SourceCapabilities,
        SourceProgress,
        position::{PositionError, decode_position, encode_position},
    },
};

// The file sources have their public path here. The job itself does not use them.
#[cfg(feature = "csv")]
pub use crate::files::source::csv::*;
pub use crate::files::source::*;
