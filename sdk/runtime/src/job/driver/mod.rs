//! Moves batches from the source through the transform to the sink, and takes checkpoints.
//!
//! A [`Driver`] holds what outlives a failure. Each [`Attempt`] starts from the last commit.
//!
//! # An attempt
//!
//! 1. Open the client. This fences older owners, settles a direct commit and publishes every decided commit.
//! 2. Restore the position, the state and the budget's counts from the last commit (`resume.rs`).
//! 3. Read, transform and write batches. Each batch carries the position after it, so a checkpoint can follow any
//!    batch.
//! 4. At a checkpoint, check the budget, flush the sink, and commit its output with the position and the state. See
//!    `commit/mod.rs` for the protocol.
//! 5. Acknowledge a position to the source once its output is visible (`acknowledge.rs`).
//!
//! An error ends the attempt and aborts the open transaction. After a temporary error of the source, the attempt first
//! commits what it has read. The supervisor starts another attempt if the error is temporary. It reopens only while it
//! still holds the client's epoch, so a fenced job never takes the client back.
//!
//! A *mark* is the position after a batch. It is a *boundary* unless it lies inside a transaction of the source. A
//! *search* stages a checkpoint again without the inputs that the sink has rejected. `config.allowance` is set only
//! while the command `skip` runs the driver. Its preview is a *rehearsal*, which aborts every checkpoint.

mod acknowledge;
mod attempt;
mod blocks;
mod checkpoint;
mod checkpointer;
pub(super) mod config;
mod feed;
mod history;
pub(super) mod lag;
mod outage;
mod pace;
mod policy;
mod read;
mod resume;
mod timers;
pub(super) mod witness;
mod worker;
mod write;

use std::{sync::Arc, time::Duration};

use ratified_protocol::ClientName;
use tokio::sync::{Mutex, watch};

use self::{config::JobConfig, history::History, pace::ReadSize, witness::Witness};
use super::{
    JobError, LagProbe, RetryPolicy, StopHandle,
    batch::{Shared, SharedSource},
    progress::Reporter,
    rejects::Transformation,
};
use crate::{
    commit::{DynSinkBuilder, EarlierDestination, OwnedTask},
    connector::{
        Polling, Wakeup,
        erased::{DynSource, Position},
    },
};

pub(super) use self::attempt::Attempt;

pub(super) struct Driver {
    pub(super) client: ClientName,
    pub(super) sink: DynSinkBuilder,
    pub(super) reporter: Reporter,
    pub(super) stop: StopHandle,
    /// The next attempt starts with a checkpoint of one input, and doubles their size.
    pub(super) starts_slowly: bool,
    pub(super) read_size: ReadSize, // The size of the last read, from which the next attempt continues.
    pub(super) earlier_destination: Option<EarlierDestination>, // Where the job wrote before, for its summary.
    pub(super) witness: Option<Arc<Witness>>, // Notes commits beside the input, to reveal a restored destination.
    /// Set for a job that has no other splits.
    pub(super) is_whole_job: bool,
    /// `None` while the command `skip` runs the driver.
    pub(super) retry: Option<RetryPolicy>,
    pub(super) config: JobConfig,
    /// The newest position whose output is visible.
    published: watch::Sender<Option<Position>>,
    lag_probe: Option<Arc<dyn LagProbe<Position>>>,
    lag_task: Option<OwnedTask>,
    source: SharedSource,
    polling: Polling,
    wakeup: Wakeup,
    acknowledgement_gap: Duration,
    transformation: Shared<Transformation>,
    history: Shared<History>, // Each uncommitted input's number of outputs, to detect a transform's hidden state.
}

impl Driver {
    pub(super) fn new(
        client: ClientName,
        mut source: Box<dyn DynSource>,
        transformation: Transformation,
        sink: DynSinkBuilder,
        config: JobConfig,
        mut reporter: Reporter,
        stop: StopHandle,
    ) -> Self {
        reporter.poll_interval = source.capabilities().poll_interval.unwrap_or_default();
        let lag_probe = source.lag_probe();
        let wakeup = Wakeup::default();
        let polling = source.polling(&wakeup);
        let acknowledgement_gap = if config.has_cheap_commits { source.acknowledgement_gap() } else { Duration::ZERO };
        let source = Arc::new(Mutex::new(source));
        let transformation = Arc::new(Mutex::new(transformation));
        let config = JobConfig { client: client.to_string(), ..config };
        Self {
            client,
            sink,
            reporter,
            stop,
            starts_slowly: false,
            read_size: ReadSize::default(),
            earlier_destination: None,
            witness: None,
            is_whole_job: false,
            retry: None,
            published: watch::Sender::new(None),
            lag_probe,
            lag_task: None,
            config,
            source,
            polling,
            wakeup,
            acknowledgement_gap,
            transformation,
            history: Arc::default(),
        }
    }

    /// Opens the sink, and returns the source and the state to the last commit. It can be called again after an error.
    pub(super) async fn open(&mut self) -> Result<Attempt<'_>, JobError> {
        self.reporter.start();
        if self.lag_task.is_none()
            && let Some(probe) = self.lag_probe.clone()
        {
            self.lag_task = Some(lag::start(probe, self.published.subscribe(), self.reporter.gauges.clone()));
        }
        self.reporter.sink_work.begin(); // After a failure, this start remains, and dates the outage.
        let runtime = self.sink.clone().open(self.client.clone()).await?;
        self.reporter.sink_work.end();
        self.reporter.opened(self.client.as_str(), &runtime);
        self.earlier_destination = self.earlier_destination.take().or(runtime.report().earlier_destination.clone());
        Attempt::resume(self, runtime).await
    }

    pub(super) fn source(&self) -> SharedSource {
        self.source.clone()
    }

    /// Stops measuring a job that another copy runs. The next `open` resumes.
    pub(super) fn stand_down(&mut self) {
        self.lag_task = None;
        self.reporter.stand_down();
        self.forget_history();
    }

    /// Another process may commit the inputs that this driver has transformed.
    pub(super) fn forget_history(&mut self) {
        self.history = Arc::default();
    }
}
