//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! Each checkpoint commits the output together with the source position. A restarted job resumes from that position.
//!
//! Start with [`Job::named`]. [`Pipeline`] has the transforms, and [`JobBuilder`] has the options.

mod advice;
mod batch;
mod builder;
mod checks;
mod commands;
mod definition;
mod driver;
mod error;
mod fingerprint;
mod progress;
mod rejection;
mod rejects;
mod retry_policy;
mod run;
mod sources;
mod stall;
mod state;
mod step;
mod stop;

#[cfg(feature = "testkit")]
#[doc(hidden)]
pub use self::builder::testing::{JobOutput, check_job_with};
#[cfg(feature = "cli")]
pub use self::commands::{ChangeFlags, JobCommand};
use self::rejection::Blamed;
#[doc(hidden)]
pub use self::run::launch::{EmbeddedLauncher, Service};
pub use self::{
    builder::{
        CustomSource, IntoSink, Job, JobBuilder, JobSource, Jobs, NamedJob, NamedSink, Pipeline, RecordOf, Runner,
        SinkContext,
    },
    commands::{ClientStatus, Command, CommandOptions, CommandReport, SeekTarget, SharedPositions, SplitRecords},
    definition::split::Split,
    error::JobError,
    progress::{Ended, JobReport, Progress},
    rejection::Rejection,
    rejects::DeadLetterBudget,
    retry_policy::RetryPolicy,
    run::{
        outcome::{RunError, Summary},
        positions::{PublishedPosition, SplitPositions, StoredPosition},
        readiness::Readiness,
    },
    sources::{
        ChannelError, ChannelSender, ChannelSource, Delivery, MemorySource, Page, PagedPosition, PagedRecord,
        PagedSource, Receipt, channel,
    },
    state::{JobBackup, JobBackupReport, State, StateDirectory},
    step::{Step, Tick, Transform},
    stop::StopHandle,
};
pub use crate::{
    commit::{Action, EarlierDestination},
    connector::{
        DeadLetter, LagProbe, LineSample, OwnFiles, PartitionRun, Read, Relocate, Relocation, Replay, Source,
        SourceCapabilities, SourceProgress, StateStore,
        position::{PositionError, decode_position, encode_position},
    },
};

// The file sources have their public path here. The job itself does not use them.
#[cfg(feature = "csv")]
pub use crate::files::source::csv::*;
pub use crate::files::source::*;
