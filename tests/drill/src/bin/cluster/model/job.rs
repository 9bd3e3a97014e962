//! The workload that checks exactly-once output: a job that writes the numbers 0, 1, 2 and so on to files.
//!
//! The job runs inside the test's process and is never killed. It rejects one number in a hundred, and stores that as a
//! *dead letter* in a second sink. At the end, each number that it has read must be in its output or in its dead
//! letters, exactly once.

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
use ratified_drill::{CrashTestError, other_error};
use tokio::{runtime::Handle, task::JoinHandle};

use crate::invariants::{OutputCounts, compare_output};

/// Each read waits for `READ_DELAY` and returns this many numbers, which gives a few hundred numbers a second.
const NUMBERS_PER_READ: u64 = 20;
const READ_DELAY: Duration = Duration::from_millis(50);
const OUTPUT: &str = "output";
const DEAD_LETTERS: &str = "dead-letters";

/// Returns whether the job rejects this number, which makes it a dead letter.
fn is_rejected(number: u64) -> bool {
    number % 100 == 13
}

/// An endless source of consecutive numbers. The field is the next number.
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
        tokio::time::sleep(READ_DELAY).await;
        let numbers = self.0..self.0 + NUMBERS_PER_READ;
        self.0 = numbers.end;
        Ok(Read::Records(numbers.collect()))
    }

    fn position(&self) -> u64 {
        self.0
    }
}

/// A running job.
pub(crate) struct CountingJob {
    root: PathBuf,
    target: TargetName,
    stop: StopHandle,
    task: JoinHandle<Result<Summary, RunError>>,
}

impl CountingJob {
    /// Starts job `number` in its own directory below `dir`. It commits once per `interval`.
    pub(crate) fn start(
        runtime: &Handle,
        number: usize,
        dir: &Path,
        api: CoordinatorApi,
        interval: Duration,
    ) -> Result<Self, CrashTestError> {
        let root = dir.join(format!("job-{number}"));
        // A file sink publishes its files under a target name, and `read_target` reads them back by that name.
        let target: TargetName = "numbers".parse().map_err(other_error)?;
        // The SDK records the ids of its unfinished transactions in this store, for recovery.
        let pending = FileStore::new(dir.join("pending"));
        let job = Job::named(format!("drill-{number}"))
            .source(CustomSource::new(NumberSource(0)))
            // An error from `parse` makes the number a dead letter. Both sinks write one number per line.
            .parse(|&number| if is_rejected(number) { Err("unlucky".into()) } else { Ok(format!("{number}\n")) })
            .sink(FileSink::raw(root.join(OUTPUT), target.clone()))
            .dead_letters_with(FileSink::raw(root.join(DEAD_LETTERS), target.clone()), |letter| {
                format!("{}\n", letter.content)
            })
            .coordinator_api(api)
            .sink_options(move |options| options.pending(pending))
            .checkpoint_interval(interval)
            .stop_on_signals(false);
        let stop = job.stop_handle();
        Ok(Self { root, target, stop, task: runtime.spawn(job.run()) })
    }

    /// Stops the job gracefully, and compares its published files with the numbers that it has read.
    pub(crate) fn stop(self, runtime: &Handle, timeout: Duration) -> Result<OutputCounts, CrashTestError> {
        self.stop.stop();
        let joined = runtime
            .block_on(async { tokio::time::timeout(timeout, self.task).await })
            .map_err(|_| other_error(format!("a job did not end within {} s", timeout.as_secs())))?;
        let job_result = joined.map_err(other_error)?;
        let summary = job_result.map_err(other_error)?;
        // The job's last run reports the source's final position: the first number that the job has not read.
        let end =
            summary.last_attempt::<u64>().ok_or_else(|| other_error("a job was stopped while it opened"))?.position;
        let read = |name| {
            let path = self.root.join(name);
            let bytes = read_target(&path, &self.target).map_err(|source| CrashTestError::Io { path, source })?;
            Ok::<_, CrashTestError>(String::from_utf8_lossy(&bytes).into_owned())
        };
        // The accepted numbers must be in the output, and the rejected ones in the dead letters.
        let output = compare_output((0..end).filter(|number| !is_rejected(*number)), &read(OUTPUT)?);
        let letters = compare_output((0..end).filter(|number| is_rejected(*number)), &read(DEAD_LETTERS)?);
        // Add up the two comparisons, and also report the number of dead letters and of the job's restarts.
        Ok(OutputCounts { dead_letters: letters.records, restarts: summary.restarts, ..output.plus(letters) })
    }
}
