//! The interface through which a source runs its job, once or once per partition.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Generation, ShortText};

use crate::{
    api::CoordinatorApi,
    job::{JobError, StopHandle},
};

type Start<Src> = dyn Fn(Src, Option<Split>) -> BoxFuture<'static, Result<(), JobError>> + Send + Sync;

/// A configured job that only lacks its source. See [`JobSource::run`](super::JobSource::run).
pub struct Runner<Src> {
    pub(super) name: ClientName,
    pub(super) coordinator: CoordinatorApi,
    pub(super) is_embedded: bool,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) stop: StopHandle,
    pub(super) start: Arc<Start<Src>>,
}

impl<Src> Clone for Runner<Src> {
    fn clone(&self) -> Self {
        let (name, coordinator) = (self.name.clone(), self.coordinator.clone());
        Self {
            name,
            coordinator,
            is_embedded: self.is_embedded,
            state_dir: self.state_dir.clone(),
            stop: self.stop.clone(),
            start: self.start.clone(),
        }
    }
}

impl<Src> Runner<Src> {
    /// The job's name.
    pub fn name(&self) -> &ClientName {
        &self.name
    }

    /// The job's coordinator.
    pub fn coordinator(&self) -> &CoordinatorApi {
        &self.coordinator
    }

    /// Whether the coordinator runs in this process, so that other copies of the job do not share it.
    pub fn is_embedded(&self) -> bool {
        self.is_embedded
    }

    /// The job's state directory, if it has one.
    pub fn state_dir(&self) -> Option<&Path> {
        self.state_dir.as_deref()
    }

    /// The handle that stops the whole job.
    pub fn stop_handle(&self) -> StopHandle {
        self.stop.clone()
    }

    /// Runs the job under its own name until the input ends or it is stopped.
    ///
    /// # Errors
    /// A permanent error, or fencing.
    pub async fn run(&self, source: Src) -> Result<(), JobError> {
        (self.start)(source, None).await
    }

    /// Takes over one partition's client, and runs it with its own transform state. Its pending store is in memory.
    ///
    /// # Errors
    /// A permanent error, or fencing. Other splits keep running.
    pub async fn run_split(&self, source: Src, split: Split) -> Result<(), JobError> {
        let stop = split.stop.clone();
        let mut running = (self.start)(source, Some(split));
        tokio::select! {
            result = &mut running => return result,
            () = self.stop.stopped() => stop.stop(),
        }
        running.await
    }
}

/// One partition of a source.
#[derive(Debug, Clone)]
pub struct Split {
    pub(super) client: ClientName,
    pub(super) stop: StopHandle,
    pub(super) generation: Option<Generation>,
    pub(super) owner: Option<ShortText>,
    pub(super) first_start: bool,
    pub(super) reclaim_after: Option<Duration>,
}

impl Split {
    /// A partition with its own client, and a handle that stops only this partition.
    pub fn new(client: ClientName, stop: StopHandle) -> Self {
        Self { client, stop, generation: None, owner: None, first_start: false, reclaim_after: None }
    }

    /// See [`SinkBuilder::generation`](crate::SinkBuilder::generation).
    #[must_use]
    pub fn generation(mut self, generation: Generation) -> Self {
        self.generation = Some(generation);
        self
    }

    /// See [`SinkBuilder::owner`](crate::SinkBuilder::owner).
    #[must_use]
    pub fn owner(mut self, owner: ShortText) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Takes the partition back if another process opens it, after between half and all of `delay`. Use this only if
    /// something else assigns partitions, and stops the split in the process that has lost it. Default: fencing is an
    /// error.
    #[must_use]
    pub fn reclaim_after(mut self, delay: Duration) -> Self {
        self.reclaim_after = Some(delay);
        self
    }

    /// See [`SinkBuilder::first_start`](crate::SinkBuilder::first_start).
    #[must_use]
    pub fn first_start(mut self, is_first: bool) -> Self {
        self.first_start = is_first;
        self
    }
}
