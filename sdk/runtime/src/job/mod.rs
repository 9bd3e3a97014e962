//! Self-checkpointing jobs. The module `ratified::job` has these items, and their introduction.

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
// After a failure before step 6, `run/supervisor.rs` starts a new attempt, which reads the record again. `repeat.rs`
// says which sources allow that. Start reading at `Attempt::write_all`, the loop around these steps.
//
// A folder imports only from the rows below its own, which `tests/tests/module_order` checks.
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
pub(crate) mod builder;
mod checks;
pub(crate) mod commands;
pub(crate) mod definition;
mod driver;
mod error;
mod fingerprint;
mod health;
mod progress;
pub(crate) mod rejection;
mod rejects;
mod repeat;
mod retry_policy;
pub(crate) mod run;
pub(crate) mod sources;
mod stall;
pub(crate) mod state;
mod step;
mod stop;

#[cfg(feature = "cli")]
pub use self::commands::JobCommand;
use self::rejection::Blamed;
pub use self::{
    builder::{CustomSource, IntoSink, Job, JobBuilder, JobInput, JobSource, Jobs, NamedSink, Pipeline},
    commands::{ClientStatus, Command, CommandOptions, CommandReport, SeekTarget},
    error::JobError,
    health::{Health, JobState},
    progress::{Ended, JobReport, Progress},
    rejects::DeadLetterBudget,
    retry_policy::RetryPolicy,
    run::{
        outcome::{RunError, Summary},
        readiness::Readiness,
    },
    sources::{
        ChannelError, ChannelSender, ChannelSource, Delivery, MemorySource, Page, PagedPosition, PagedSource, Receipt,
        StreamPosition, StreamSource, channel,
    },
    state::{JobBackup, State, StateDirectory},
    step::Tick,
    stop::StopHandle,
};
pub(crate) use self::{
    commands::SharedPositions, definition::split::Split, rejection::Rejection, run::positions::SplitPositions,
    sources::PagedRecord,
};
pub use crate::connector::{
    DeadLetter, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress, StateStore,
    position::{decode_position, encode_position},
};
pub(crate) use crate::connector::{JobInfo, LagProbe, position::PositionError};
