//! A minimal stream-processing engine. It has only the parts that a sink interacts with: barriers, snapshots,
//! checkpoint notifications and restores.
//!
//! Its source counts 1, 2, 3 and so on, which makes lost and duplicated records easy to detect.

use std::{collections::BTreeMap, fs, path::PathBuf};

use ratified::{
    Barrier, BarrierKind, CheckpointId, CoordinatorApi, EngineSink, EngineSinkBuilder, RuntimeError, SinkName,
    Snapshot, SnapshotElement, Worker,
    sinks::file::{FileSink, FileSinkError, TargetName, read_target},
};
use thiserror::Error;

/// Why a scenario failed.
#[derive(Debug, Error)]
pub(crate) enum EngineError {
    /// The sink's runtime rejected a call, or has stopped.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The sink cannot be set up.
    #[error(transparent)]
    Sink(#[from] FileSinkError),
    /// The output cannot be read.
    #[error("cannot read the output: {0}")]
    Output(#[from] std::io::Error),
    /// A line of the output is not a number.
    #[error("the output has a line that is not a number: {0:?}")]
    NotANumber(String),
    /// The scenario had an unexpected result.
    #[error("{0}")]
    Unexpected(String),
}

/// A checkpoint as an engine stores it: the sinks' serialized snapshots, and the source's position.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    /// The checkpoint's id.
    pub(crate) id: CheckpointId,
    /// The last number that was read before the barrier.
    pub(crate) position: u64,
    /// The elements of all workers' snapshots. They are separate, so that a restore can distribute them to any number
    /// of workers.
    pub(crate) elements: Vec<Vec<u8>>,
}

/// An engine whose workers all run in this process.
pub(crate) struct Engine {
    coordinator: CoordinatorApi,
    output: PathBuf,
    target: TargetName,
    name: SinkName,
    workers: Vec<EngineSink<FileSink<u64>>>,
    /// The last number that the source has produced.
    position: u64,
    /// The id of the newest checkpoint.
    newest: u64,
}

/// How an engine is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// The job's first start.
    First,
    /// A restart from a checkpoint.
    Again,
    /// A restart from a checkpoint older than the sink's last commit. The resulting duplicates are accepted.
    Rewound,
}

impl Engine {
    /// Creates an engine without running workers.
    pub(crate) fn new(
        coordinator: CoordinatorApi,
        output: impl Into<PathBuf>,
        target: TargetName,
        name: SinkName,
    ) -> Self {
        let output = output.into();
        Self { coordinator, output, target, name, workers: Vec::new(), position: 0, newest: 0 }
    }

    /// Starts `parallelism` workers in order. `assign` maps the index of each restored element to its worker.
    ///
    /// # Errors
    /// A worker failed to open its sink.
    pub(crate) async fn start(
        &mut self,
        how: Start,
        parallelism: u32,
        restored: Option<&Checkpoint>,
        assign: impl Fn(usize) -> u32,
    ) -> Result<(), EngineError> {
        self.crash();
        self.position = restored.map_or(0, |checkpoint| checkpoint.position);
        for index in 0..parallelism {
            let worker = Worker::new(index, parallelism)
                .ok_or_else(|| unexpected("the worker index exceeds the parallelism"))?;
            let mut elements = Vec::new();
            for (number, bytes) in restored.iter().flat_map(|checkpoint| checkpoint.elements.iter().enumerate()) {
                if assign(number) == index {
                    elements.push(SnapshotElement::from_bytes(bytes)?);
                }
            }
            let sink = FileSink::json_lines(&self.output, self.target.clone()).build()?;
            let runtime = EngineSinkBuilder::new(sink, self.coordinator.clone())
                .worker(worker)
                .first_start(how == Start::First)
                .accept_rewind(how == Start::Rewound)
                .open(self.name.clone(), restored.map(|checkpoint| checkpoint.id), [Snapshot::from_elements(elements)])
                .await?;
            self.workers.push(runtime);
        }
        Ok(())
    }

    /// Simulates a crash: drops all workers without closing them.
    pub(crate) fn crash(&mut self) {
        self.workers.clear();
    }

    /// Reads the next `count` numbers, and distributes them to the workers round-robin.
    ///
    /// # Errors
    /// A worker has failed.
    pub(crate) async fn read(&mut self, count: u64) -> Result<(), EngineError> {
        for _ in 0..count {
            self.position += 1;
            let workers = self.workers.len() as u64;
            let index = usize::try_from(self.position.checked_rem(workers).unwrap_or(0)).unwrap_or(0);
            let worker = self.workers.get_mut(index).ok_or_else(|| unexpected("no worker runs"))?;
            worker.write(self.position).await?;
        }
        Ok(())
    }

    /// Sends a barrier through all workers, which prepare their transactions. They commit only after
    /// [`Self::completed`].
    ///
    /// # Errors
    /// A worker has failed, so the checkpoint must be declined.
    pub(crate) async fn barrier(&mut self, kind: BarrierKind) -> Result<Checkpoint, EngineError> {
        self.newest += 1;
        let id = CheckpointId::new(self.newest);
        let mut elements = Vec::new();
        for worker in &mut self.workers {
            let snapshot = worker.pre_commit(Barrier { checkpoint: id, kind }).await?;
            elements.extend(snapshot.elements().iter().map(SnapshotElement::to_bytes));
        }
        Ok(Checkpoint { id, position: self.position, elements })
    }

    /// Notifies all workers that a checkpoint is complete, and waits until they have committed.
    ///
    /// # Errors
    /// A worker has failed.
    pub(crate) async fn completed(&mut self, checkpoint: &Checkpoint) -> Result<(), EngineError> {
        for worker in &mut self.workers {
            worker.checkpoint_completed(checkpoint.id)?;
        }
        for worker in &self.workers {
            worker.flush_commits().await?;
        }
        Ok(())
    }

    /// Notifies all workers that a checkpoint was aborted.
    ///
    /// # Errors
    /// A worker has failed.
    pub(crate) async fn declined(&mut self, checkpoint: &Checkpoint) -> Result<(), EngineError> {
        for worker in &mut self.workers {
            worker.checkpoint_aborted(checkpoint.id)?;
        }
        Ok(())
    }

    /// Closes all workers gracefully.
    ///
    /// # Errors
    /// A worker had records that no barrier covers.
    pub(crate) async fn stop(&mut self) -> Result<(), EngineError> {
        for worker in self.workers.drain(..) {
            worker.close().await?;
        }
        Ok(())
    }

    /// Returns the running workers.
    pub(crate) fn workers(&self) -> &[EngineSink<FileSink<u64>>] {
        &self.workers
    }

    /// Returns how many times each number appears in the committed output.
    ///
    /// # Errors
    /// The output cannot be read.
    pub(crate) fn visible(&self) -> Result<BTreeMap<u64, u64>, EngineError> {
        fs::create_dir_all(&self.output)?;
        let text = String::from_utf8_lossy(&read_target(&self.output, &self.target)?).into_owned();
        let mut visible = BTreeMap::new();
        for line in text.lines() {
            let number = line.parse().map_err(|_| EngineError::NotANumber(line.to_owned()))?;
            *visible.entry(number).or_default() += 1;
        }
        Ok(visible)
    }
}

/// Returns the error for a scenario with an unexpected result.
pub(crate) fn unexpected(what: impl Into<String>) -> EngineError {
    EngineError::Unexpected(what.into())
}
