//! [`Job::named`]: a supervised job with dead letters, on the same driver as [`Job::new`].

mod connectors;
mod dead_letter;
mod launch;
mod options;
mod outcome;
mod outlet;
mod pipeline;
mod runner;
mod signals;
mod supervise;
mod warnings;

pub use connectors::{CustomSource, IntoSink, JobSource, RecordOf, SinkContext};
pub use dead_letter::DeadLetter;
#[doc(hidden)]
pub use launch::{EmbeddedLauncher, Service};
pub use options::JobBuilder;
pub use outcome::{RunError, Summary};
pub use pipeline::{NamedJob, Pipeline};
pub use runner::{Runner, Split};

use super::{Job, MemorySource};
use crate::sinks::composite::Composite;

// The type arguments are placeholders, so that `Job::named` needs no annotation.
impl Job<MemorySource<()>, (), Composite<()>> {
    /// Starts building a job that registers itself, recovers from outages and stops gracefully on SIGTERM. The name
    /// identifies its position at the coordinator, and must belong to this job permanently.
    pub fn named(name: impl std::fmt::Display) -> NamedJob {
        NamedJob(name.to_string())
    }
}
