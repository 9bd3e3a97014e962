//! A Timely dataflow whose workers write to one exactly-once sink. Each epoch is one checkpoint, and each worker has
//! one transaction for it.
//!
//! ```text
//! worker 0   events --\       /-- totals -- sink: write, prepare, part --\                      /-- commit
//! worker 1   events ---> by network -- ...                                --> worker 0: complete --> commit
//! ```
//!
//! 1. Events are partitioned by seismic network. Each worker writes one row for each of its networks and each epoch.
//! 2. When the frontier passes an epoch, the worker prepares that epoch's transaction. It then stores its *part* of the
//!    checkpoint: the sink's snapshot and its totals.
//! 3. When all workers have done so, worker 0 marks the checkpoint as complete and notifies them. They commit.
//!
//! After a crash, the dataflow resumes from the last completed checkpoint, with any number of workers.

mod checkpoint;
mod dataflow;
mod totals;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use earthquakes::CatalogueError;
use ratified::{
    ApiError, EngineSink, EngineSinkBuilder, RuntimeError, TwoPhaseSink, Worker,
    protocol::IdError,
    sinks::file::{FileSink, FileSinkError, TargetName, read_target},
};
use thiserror::Error;
use timely::{CommunicationConfig, Config, WorkerConfig};

use self::checkpoint::Restored;
pub use self::{
    checkpoint::Checkpoints,
    totals::{Event, Row, Total, events_of, expected_rows},
};

const SINK: &str = "totals.sink";
const TARGET: &str = "totals";

/// Why the dataflow stopped early. No data is lost, and it is safe to run it again.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FlowError {
    /// The input cannot be read.
    #[error(transparent)]
    Catalogue(#[from] CatalogueError),
    /// A checkpoint or the output cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The sink stopped.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The sink cannot be set up.
    #[error(transparent)]
    Sink(#[from] FileSinkError),
    /// The coordinator's URL is invalid.
    #[error(transparent)]
    Client(#[from] ApiError),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] IdError),
    /// The number of workers is 0.
    #[error("there must be at least one worker")]
    Workers,
    /// The dataflow itself failed.
    #[error("the dataflow failed: {0}")]
    Dataflow(String),
}

/// The settings of the dataflow.
#[derive(Clone)]
pub struct Flow {
    /// The catalogue of events.
    pub input: PathBuf,
    /// The number of passes over the input.
    pub passes: u64,
    /// The number of events per epoch, at least 1.
    pub epoch_events: usize,
    /// The number of worker threads. It may change between runs.
    pub workers: u32,
    /// The directory for the output and the checkpoints.
    pub dir: PathBuf,
}

impl Flow {
    /// Runs the dataflow to the end of the input. A later run resumes from the last completed checkpoint.
    ///
    /// `sinks` configures the sink of each worker. This function blocks, so it must not be called from async code.
    ///
    /// # Errors
    /// See [`FlowError`].
    pub fn run<S: TwoPhaseSink<Record = Row>>(
        &self,
        tokio: &tokio::runtime::Handle,
        sinks: impl Fn(Worker) -> Result<EngineSinkBuilder<S>, FlowError> + Send + Sync + 'static,
    ) -> Result<(), FlowError> {
        if self.workers == 0 {
            return Err(FlowError::Workers);
        }
        let events = Arc::new(events_of(&self.input, self.passes, self.epoch_events)?);
        let checkpoints = Checkpoints::open(&self.dir.join("checkpoints"))?;
        let restored = Arc::new(checkpoints.restore()?);
        let failure: Failure = Failure::default();
        let config = Config {
            communication: CommunicationConfig::Process(usize::try_from(self.workers).unwrap_or(1)),
            worker: WorkerConfig::default(),
        };
        let workers = self.workers;
        let tokio = tokio.clone();
        let errors = failure.clone();
        let guards = timely::execute(config, move |worker| {
            let opened = open(worker.index(), workers, &tokio, &sinks, &restored);
            let result =
                opened.and_then(|sink| dataflow::run(sink, worker, &tokio, &events, &checkpoints, &restored, &errors));
            if let Err(error) = result {
                errors.note(error);
            }
            // A failed worker would block the others forever, so every worker drops its dataflow and stops.
            for dataflow in worker.installed_dataflows() {
                worker.drop_dataflow(dataflow);
            }
        });
        for worker in guards.map_err(FlowError::Dataflow)?.join() {
            worker.map_err(FlowError::Dataflow)?;
        }
        failure.take().map_or(Ok(()), Err)
    }
}

/// Opens the sink of one worker.
fn open<S: TwoPhaseSink<Record = Row>>(
    index: usize,
    workers: u32,
    tokio: &tokio::runtime::Handle,
    sinks: impl Fn(Worker) -> Result<EngineSinkBuilder<S>, FlowError>,
    restored: &Restored,
) -> Result<EngineSink<S>, FlowError> {
    let index = u32::try_from(index).unwrap_or(u32::MAX);
    let worker = Worker::new(index, workers).ok_or(FlowError::Workers)?;
    let snapshots = restored.snapshots_of(index, workers);
    Ok(tokio.block_on(sinks(worker)?.open(SINK.parse()?, Some(restored.checkpoint()), snapshots))?)
}

/// Returns the file sink for one worker. All workers write to the same directory.
///
/// # Errors
/// The file name prefix is invalid, which cannot happen with this example's name.
pub fn sink(dir: &Path) -> Result<FileSink<Row>, FileSinkError> {
    FileSink::json_lines(dir.join("out"), target()?).build()
}

fn target() -> Result<TargetName, FileSinkError> {
    Ok(TARGET.parse()?)
}

/// Returns all committed rows. They are sorted, because the order between workers varies.
///
/// # Errors
/// [`FlowError::Io`].
pub fn visible_rows(dir: &Path) -> Result<Vec<u8>, FlowError> {
    let out = dir.join("out");
    let text = read_target(&out, &target()?).map_err(failed(&out))?;
    let mut lines: Vec<_> = text.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    Ok(lines.concat())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> FlowError + '_ {
    |source| FlowError::Io { path: path.to_owned(), source }
}

/// The first error of any worker.
#[derive(Debug, Clone, Default)]
struct Failure(Arc<Mutex<Option<FlowError>>>);

impl Failure {
    fn note(&self, error: FlowError) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }

    fn is_noted(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    fn take(&self) -> Option<FlowError> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
