//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! Each checkpoint commits the output together with the source position. A restarted job resumes from that position.
//!
//! Start with [`Job::named`]. [`Pipeline`] has the transforms, and [`JobBuilder`] has the options.

mod api;
mod batch;
mod config;
mod driver;
mod error;
mod position;
mod progress;
mod readiness;
mod rejects;
mod state;
mod step;
mod stop;
mod supervisor;
mod witness;

pub(crate) use self::rejects::Blamed;
pub use self::{
    api::*,
    error::JobError,
    position::{PositionError, decode_position, encode_position},
    progress::{Ended, JobReport, Progress},
    readiness::Readiness,
    rejects::{DeadLetter, DeadLetterBudget, Rejection},
    state::{JobBackup, JobBackupReport, State, StateDirectory, StateStore},
    step::{Step, Tick, Transform},
    stop::StopHandle,
    supervisor::RetryPolicy,
};
#[cfg(feature = "csv")]
pub use crate::connectors::file::source::csv::*;
pub use crate::{
    connector::{
        LagProbe, LineSample, OwnFiles, PartitionRun, Read, Relocate, Relocation, Replay, Source, SourceCapabilities,
        SourceProgress,
    },
    connectors::{
        channel::{ChannelError, ChannelSender, ChannelSource, channel},
        file::source::*,
        memory::MemorySource,
    },
    runtime::{Action, EarlierDestination},
};
