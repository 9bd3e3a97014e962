//! The traits that a sink author implements, so that the checks can create the sink and read its output.

use std::{error::Error, time::Duration};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

use crate::connector::TwoPhaseSink;

/// An error in the harness itself, reported as a [`Failure`](super::Failure).
pub type HarnessError = Box<dyn Error + Send + Sync>;

/// Whether a harness can make writes fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// All further writes to this location fail.
    Broken,
    /// The harness cannot make writes fail, so the check is skipped.
    Unbreakable,
}

/// Creates instances of a sink and reads their output.
#[async_trait]
pub trait SinkHarness: Send + Sync {
    /// The sink under test.
    type Sink: TwoPhaseSink;
    /// A destination such as a directory, schema or bucket. It may be deleted on drop.
    type Location: Send + Sync;

    /// Creates an empty destination.
    ///
    /// # Errors
    /// Any error fails the check.
    async fn fresh(&self) -> Result<Self::Location, HarnessError>;

    /// Creates a sink for this destination. It stands for a separate process, so it must share no memory with other
    /// instances.
    ///
    /// # Errors
    /// Any error fails the check.
    async fn instance(&self, at: &Self::Location) -> Result<Self::Sink, HarnessError>;

    /// The record that [`visible`](Self::visible) reads back as this number.
    fn record(&self, number: u64) -> <Self::Sink as TwoPhaseSink>::Record;

    /// Returns the records that a reader sees now, in order and including duplicates.
    ///
    /// A test table therefore needs a column that records the order of insertion, and no unique key that would hide
    /// duplicates.
    ///
    /// # Errors
    /// Any error fails the check.
    async fn visible(&self, at: &Self::Location) -> Result<Vec<u64>, HarnessError>;

    /// Makes writes to this destination fail, also for existing instances, as a full disk or closed connection would.
    /// The default returns [`Medium::Unbreakable`], which skips
    /// [`write_error_surfaces_at_pre_commit`](super::write_error_surfaces_at_pre_commit).
    ///
    /// # Errors
    /// Any error fails the check.
    async fn break_medium(&self, at: &Self::Location) -> Result<Medium, HarnessError> {
        let _ = at;
        Ok(Medium::Unbreakable)
    }

    /// Drops the table or other output and creates it again, empty, as an operator would. It leaves the sink's markers
    /// alone. The default returns `false`, which skips the last part of
    /// [`decide_publishes_once`](super::decide_publishes_once) with a warning.
    ///
    /// # Errors
    /// Any error fails the check.
    async fn recreate_output(&self, at: &Self::Location) -> Result<bool, HarnessError> {
        let _ = at;
        Ok(false)
    }

    /// The number of records in the large transaction. It should exceed the sink's buffers. Default: 10,000.
    fn large_records(&self) -> u64 {
        10_000
    }

    /// A record that the sink rejects for its content. The default, `None`, skips
    /// [`try_write_stages_all_or_nothing`](super::try_write_stages_all_or_nothing) and
    /// [`invalid_record_is_rejected_before_decide`](super::invalid_record_is_rejected_before_decide).
    fn invalid_record(&self) -> Option<<Self::Sink as TwoPhaseSink>::Record> {
        None
    }

    /// How long recovery retries a temporary error. A child process or a recovery that runs a minute longer than this
    /// counts as hung. Default: 30 seconds.
    fn retry_timeout(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// Lets a child process open the sink, for [`run_kills`](super::run_kills).
///
/// A child runs the current test again, from its first line up to the check. It then calls only
/// [`instance_at`](Self::instance_at) and [`record`](SinkHarness::record). Keep the code before the check cheap, and
/// start servers on the first call of [`fresh`](SinkHarness::fresh).
///
/// This works under `cargo test` and nextest, and in a `main` function. For a server, keep it in a `LazyLock`, and let
/// `fresh` create a new database or key prefix. Put that name, the URL and any spool directory in the `Address`.
#[async_trait]
pub trait KillHarness: SinkHarness {
    /// Identifies a destination across processes, as a path or a URL does.
    type Address: Serialize + DeserializeOwned + Send;

    /// The address of a destination.
    fn address(&self, at: &Self::Location) -> Self::Address;

    /// Creates a sink for the destination with this address.
    ///
    /// # Errors
    /// Any error fails the check.
    async fn instance_at(&self, address: Self::Address) -> Result<Self::Sink, HarnessError>;
}
