//! The job builder.

mod connectors;
mod dead_letter;
mod runner;

pub use connectors::{CustomSource, IntoSink, JobSource, RecordOf, SinkContext};
pub use dead_letter::DeadLetter;
pub use runner::{Runner, Split};
