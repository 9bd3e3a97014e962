//! A job from a CSV file to a directory, with its state directories, as an operator has it.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use ratified::{
    job::{Command, CommandOptions, CommandReport, JobBuilder, SeekTarget, StopHandle, Summary},
    prelude::*,
};
use serde::Deserialize;
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// The transform fails on this id.
pub(crate) const POISON: u64 = 666;

#[derive(Deserialize)]
pub(crate) struct Row {
    pub(crate) id: u64,
}

pub(crate) type FileJob = JobBuilder<CsvSource<Row>, FileSink<u64>>;

pub(crate) struct Site(TempDir);

pub(crate) struct Running {
    stop: StopHandle,
    pub(crate) task: JoinHandle<Result<Summary, RunError>>,
}

impl Running {
    pub(crate) fn start(job: FileJob) -> Self {
        Self { stop: job.stop_handle(), task: tokio::spawn(job.run()) }
    }

    pub(crate) async fn stop(self) -> Result<Summary, RunError> {
        self.stop.stop();
        self.task.await.unwrap()
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        fs::write(site.path("in.csv"), "note,id\n").unwrap();
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn append(&self, ids: impl IntoIterator<Item: ToString>) {
        let text: String = ids.into_iter().map(|id| format!("n,{}\n", id.to_string())).collect();
        fs::File::options().append(true).open(self.path("in.csv")).unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn job_with(&self, state: &str, out: &str, follow: bool) -> FileJob {
        Job::named("load")
            .source(CsvSource::<Row>::new(self.path("in.csv")).follow(follow))
            .try_map(|row| if row.id == POISON { Err("poison".into()) } else { Ok(row.id) })
            .sink(FileSink::json(self.path(out)))
            .dead_letters(FileSink::json(self.path("rejects")))
            .checkpoint_interval(Duration::from_millis(20))
            .stop_on_signals(false)
            .with_commands()
            .state_dir(self.path(state))
    }

    pub(crate) fn job(&self) -> FileJob {
        self.job_with("state", "out", false)
    }

    /// Appends the ids and runs the job to the end of its input.
    pub(crate) async fn load(&self, ids: impl IntoIterator<Item: ToString>) -> Result<Summary, RunError> {
        self.append(ids);
        self.job().run().await
    }

    pub(crate) async fn execute(&self, command: Command) -> CommandReport {
        self.job().execute(command, CommandOptions::default()).await.unwrap()
    }

    pub(crate) fn lines(&self, dir: &str) -> Vec<String> {
        let mut files: Vec<_> =
            fs::read_dir(self.path(dir)).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));
        files.sort();
        let text: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
        text.lines().map(str::to_owned).collect()
    }

    pub(crate) fn letters(&self) -> Vec<DeadLetter> {
        self.lines("rejects").iter().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub(crate) fn rows(&self, dir: &str) -> Vec<u64> {
        self.lines(dir).iter().map(|line| line.parse().unwrap()).collect()
    }

    pub(crate) async fn until_rows(&self, count: usize) {
        let wait = async {
            while self.rows("out").len() < count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), wait).await.unwrap();
    }

    /// Replaces one directory with a copy of another.
    pub(crate) fn copy(&self, from: &str, to: &str) {
        let _ = fs::remove_dir_all(self.path(to));
        super::copy_dir(&self.path(from), &self.path(to));
    }

    /// Removes the published files, as a consumer does.
    pub(crate) fn consume(&self) {
        let is_output = |file: &Path| file.extension().is_some_and(|extension| extension == "jsonl");
        let files = fs::read_dir(self.path("out")).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|file| is_output(file)).for_each(|file| fs::remove_file(file).unwrap());
    }
}

/// The commands that an error names, in its order.
pub(crate) fn advised(error: &RunError) -> Vec<Command> {
    let command = |text| match text {
        "seek --to destination" => Command::Seek(SeekTarget::Destination),
        "seek --to start" => Command::Seek(SeekTarget::Start),
        "seek --to initial" => Command::Seek(SeekTarget::Initial),
        "seek --to end" => Command::Seek(SeekTarget::End),
        "seek --to next" => Command::Seek(SeekTarget::Next),
        "accept" => Command::Accept,
        "reset" => Command::Reset,
        "skip" => Command::Skip,
        other => panic!("`{other}` is no command: {error}"),
    };
    error.to_string().split('`').skip(1).step_by(2).map(command).collect()
}
