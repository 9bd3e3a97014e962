//! A job that counts: every number must be in its output or its dead letters, once.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    Cause, CoordinatorApi,
    job::{CustomSource, Job, Read, RunError, Source, StopHandle, Summary},
    pending::FileStore,
    sinks::file::{FileSink, TargetName, read_target},
};
use ratified_drill::{DrillError, of_subject};
use tokio::{runtime::Handle, task::JoinHandle};

use crate::invariants::{OutputCounts, compare_output};

/// Numbers of a read, and the pause before it: some hundred in a second.
const NUMBERS: u64 = 20;
const PAUSE: Duration = Duration::from_millis(50);
const OUTPUT: &str = "output";
const DEAD_LETTERS: &str = "dead-letters";

/// Whether the job makes this number a dead letter.
fn is_unlucky(number: u64) -> bool {
    number % 100 == 13
}

/// Counts for ever.
struct NumberSource(u64);

#[async_trait]
impl Source for NumberSource {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.0 = position.copied().unwrap_or_default();
        Ok(())
    }

    async fn read(&mut self, _max_records: usize) -> Result<Read<u64>, Cause> {
        tokio::time::sleep(PAUSE).await;
        let numbers = self.0..self.0 + NUMBERS;
        self.0 = numbers.end;
        Ok(Read::Records(numbers.collect()))
    }

    fn position(&self) -> u64 {
        self.0
    }
}

/// A job that runs.
pub(crate) struct CountingJob {
    root: PathBuf,
    target: TargetName,
    stop: StopHandle,
    run: JoinHandle<Result<Summary, RunError>>,
}

impl CountingJob {
    /// Commits as often.
    pub(crate) fn start(
        runtime: &Handle,
        number: usize,
        dir: &Path,
        api: CoordinatorApi,
        interval: Duration,
    ) -> Result<Self, DrillError> {
        let root = dir.join(format!("job-{number}"));
        let target: TargetName = "numbers".parse().map_err(of_subject)?;
        let pending = FileStore::new(dir.join("pending"));
        let job = Job::named(format!("drill-{number}"))
            .source(CustomSource::new(NumberSource(0)))
            .parse(|&number| if is_unlucky(number) { Err("unlucky".into()) } else { Ok(format!("{number}\n")) })
            .sink(FileSink::raw(root.join(OUTPUT), target.clone()))
            .dead_letters_with(FileSink::raw(root.join(DEAD_LETTERS), target.clone()), |letter| {
                format!("{}\n", letter.content)
            })
            .coordinator_api(api)
            .sink_options(move |options| options.pending(pending))
            .checkpoint_interval(interval)
            .stop_on_signals(false);
        let stop = job.stop_handle();
        Ok(Self { root, target, stop, run: runtime.spawn(job.run()) })
    }

    /// Lets it end well, within this time, and compares what is visible.
    pub(crate) fn stop(self, runtime: &Handle, within: Duration) -> Result<OutputCounts, DrillError> {
        self.stop.stop();
        let ended = runtime.block_on(async { tokio::time::timeout(within, self.run).await });
        let late = |_| of_subject(format!("a job did not end within {} s", within.as_secs()));
        let summary = ended.map_err(late)?.map_err(of_subject)?.map_err(of_subject)?;
        let end =
            summary.last_attempt::<u64>().ok_or_else(|| of_subject("a job was stopped while it opened"))?.position;
        let read = |name| {
            let path = self.root.join(name);
            let bytes = read_target(&path, &self.target).map_err(|source| DrillError::Io { path, source })?;
            Ok::<_, DrillError>(String::from_utf8_lossy(&bytes).into_owned())
        };
        let output = compare_output((0..end).filter(|number| !is_unlucky(*number)), &read(OUTPUT)?);
        let letters = compare_output((0..end).filter(|number| is_unlucky(*number)), &read(DEAD_LETTERS)?);
        Ok(OutputCounts { dead_letters: letters.records, restarts: summary.restarts, ..output.plus(letters) })
    }
}
