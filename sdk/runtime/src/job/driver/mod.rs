//! Moves batches from the source through the transform to the sink, and takes checkpoints.
//!
//! A [`Driver`] holds what outlives a failure. Each [`Attempt`] starts from the last commit.

mod attempt;
mod blocks;
mod cadence;
mod checkpoint;
mod feed;
mod history;
mod lag;
mod pace;
mod read;
mod timers;
mod worker;
mod write;

use std::sync::Arc;

use ratified_protocol::ClientName;
use tokio::sync::{Mutex, watch};

pub(super) use self::attempt::Attempt;
use self::history::History;
use super::{
    JobError, StopHandle,
    batch::{Shared, SharedSource},
    config::JobConfig,
    progress::Reporter,
    rejects::Transformation,
    witness::Witness,
};
use crate::{
    connector::erased::{DynSource, Position},
    runtime::{DynSinkBuilder, EarlierDestination, OwnedTask},
};

pub(super) struct Driver {
    pub(super) client: ClientName,
    pub(super) sink: DynSinkBuilder,
    pub(super) reporter: Reporter,
    pub(super) stop: StopHandle,
    /// The next attempt starts with a checkpoint of one input, and doubles their size.
    pub(super) starts_slowly: bool,
    pub(super) earlier_destination: Option<EarlierDestination>,
    pub(super) witness: Option<Arc<Witness>>,
    /// Set for a named job that has no other splits.
    pub(super) is_whole_job: bool,
    config: JobConfig,
    /// The newest position whose output is visible.
    published: watch::Sender<Option<Position>>,
    _lag: Option<OwnedTask>,
    source: SharedSource,
    transformation: Shared<Transformation>,
    history: Shared<History>,
}

impl Driver {
    pub(super) fn new(
        client: ClientName,
        source: Box<dyn DynSource>,
        transformation: Transformation,
        sink: DynSinkBuilder,
        config: JobConfig,
        reporter: Reporter,
        stop: StopHandle,
    ) -> Self {
        let (published, receiver) = watch::channel(None);
        let lag = source.lag_probe().map(|probe| lag::start(probe, receiver, reporter.gauges.clone()));
        let (source, transformation) = (Arc::new(Mutex::new(source)), Arc::new(Mutex::new(transformation)));
        Self {
            client,
            sink,
            reporter,
            stop,
            starts_slowly: false,
            earlier_destination: None,
            witness: None,
            is_whole_job: false,
            published,
            _lag: lag,
            config,
            source,
            transformation,
            history: Arc::default(),
        }
    }

    /// Opens the sink, and returns the source and the state to the last commit. It can be called again after an error.
    pub(super) async fn open(&mut self) -> Result<Attempt<'_>, JobError> {
        self.reporter.start();
        let runtime = self.sink.clone().open(self.client.clone()).await?;
        self.earlier_destination = self.earlier_destination.take().or(runtime.report().earlier_destination.clone());
        Attempt::resume(self, runtime).await
    }

    pub(super) fn source(&self) -> SharedSource {
        self.source.clone()
    }

    /// Another process may commit the inputs that this driver has transformed.
    pub(super) fn forget_history(&mut self) {
        self.history = Arc::default();
    }
}
