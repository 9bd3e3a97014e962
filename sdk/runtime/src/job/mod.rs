//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! Each checkpoint commits the output together with the source position. A restarted job resumes from that position.
//!
//! Start with [`Job::named`]. [`Pipeline`] has the transforms, and [`JobBuilder`] has the options.

// The path of one record:
//
// 1. Read. `Reader::read` gets it in a batch, together with the position after that batch (`driver/read.rs`).
// 2. Transform. The steps turn it into outputs or a dead letter, and update their state (`driver/feed.rs`, `step/`).
// 3. Write. `Attempt::write` passes the outputs to the sink's transaction, or collects them first (`driver/write.rs`).
// 4. Wait. `CheckpointPolicy::due` says when the checkpoint ends (`driver/policy/`).
// 5. Reject. If the sink rejects an output, a search finds its input and stages a dead letter instead (`rejects/`).
// 6. Commit. One decision covers the outputs, the letters, the position and the state (`driver/checkpoint.rs`).
//    `commit/mod.rs` has the protocol.
// 7. Acknowledge. Once the output is visible, the source may discard the record (`driver/attempt.rs`).
//
// After a failure before step 6, `run/supervisor.rs` starts a new attempt, which reads the record again. `repeat.rs` says
// which sources allow that. Start reading at `Attempt::write_all`, the loop around these steps.
//
// A folder imports only from the rows below its own, which `tests/tests/module_order.rs` checks.
//
//   builder/      What users type. It produces a definition
//   commands/     What operators type
//   run/          A process's life: signals, standby, parking and restarts
//   checks/       Whether this program may continue this job
//   advice/       From an error to a command
//   definition/   A job's name, source, steps, sinks and settings
//   driver/       One attempt: read, transform, write and checkpoint
//   rejects/      From a failed write to dead letters
//   sources/      The ready-made sources
//   step/         Transforms
//   state/        The storage of their state
//   *.rs          Errors, counts and other values that the folders share

mod activity;
mod advice;
mod batch;
mod builder;
mod checks;
mod commands;
mod definition;
mod driver;
mod error;
mod fingerprint;
mod health;
mod progress;
mod rejection;
mod rejects;
mod repeat;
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
    health::{Health, JobState},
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
        PagedSource, Receipt, StreamPosition, StreamSource, channel,
    },
    state::{JobBackup, JobBackupReport, State, StateDirectory},
    step::{Step, Tick, Transform},
    stop::StopHandle,
};
pub use crate::{
    commit::{Action, EarlierDestination, Interruption},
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
