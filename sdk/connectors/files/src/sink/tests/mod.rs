//! Helpers for the file sink's tests, which use a real temporary directory and inject faults through `on_step`.

mod committing;
mod composite_contract;
mod composite_places;
mod directories;
mod partitions;
mod staging;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use ratified_protocol::{CheckpointId, ClientName, Epoch, TxnId};
use ratified_runtime::{
    ErrorScope, SinkError, TxnContext,
    spi::{Certainty, Slot},
};
use tempfile::TempDir;

use super::*;
pub(super) use ratified_runtime::{Committed, SinkCommitter, SinkWriter};

pub(super) const CLIENT: &str = "shop.sink.3";

pub(super) fn target(name: &str) -> TargetName {
    name.parse().unwrap()
}

pub(super) fn id(number: u8) -> TxnId {
    format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e{number:02x}").parse().unwrap()
}

pub(super) fn txn(number: u8) -> TxnContext {
    let txn = TxnContext::new(CLIENT.parse().unwrap(), id(number), Epoch::FIRST);
    txn.with_slot(Slot::new(3)).with_checkpoint(Some(CheckpointId::new(1)))
}

/// A temporary directory for one test, and a log of the disk operations (steps) that its sinks have run.
pub(super) struct Fixture {
    dir: TempDir,
    steps: Arc<Mutex<Vec<String>>>,
}

/// A fault that is injected once: the prefix of a step's description, how many matching steps succeed before one
/// fails, and the kind of that error.
pub(super) type Fault = (&'static str, usize, io::ErrorKind);

impl Fixture {
    pub(super) fn new() -> Self {
        Self { dir: TempDir::new().unwrap(), steps: Arc::default() }
    }

    pub(super) fn root(&self) -> PathBuf {
        self.dir.path().join("out")
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.root().join(".staged").join(CLIENT)
    }

    /// Configures a sink of raw bytes. A record's first character is its target, usually `o` or `r`.
    pub(super) fn builder(&self) -> FileSinkBuilder<&'static str> {
        FileSink::raw(self.root(), target("o")).route(|record: &&str| target(&record[..1]))
    }

    /// Like `builder`, for a sink that logs its steps and fails at `faults`.
    pub(super) fn builder_with_faults(&self, faults: &[Fault]) -> FileSinkBuilder<&'static str> {
        let steps = self.steps.clone();
        let root = self.dir.path().to_owned();
        let mut faults: Vec<Fault> = faults.to_vec();
        let inject_fault = Mutex::new(move |step: &str| {
            let matching = faults.iter_mut().find(|(prefix, _, _)| step.starts_with(prefix));
            let Some((_, countdown, kind)) = matching else { return Ok(()) };
            let is_due = *countdown == 0;
            // The countdown wraps around, so that the fault is not injected again.
            *countdown = countdown.wrapping_sub(1);
            if is_due { Err(io::Error::from(*kind)) } else { Ok(()) }
        });
        self.builder().on_step(move |step| {
            let step = describe_step(step, &root);
            steps.lock().unwrap().push(step.clone());
            (inject_fault.lock().unwrap())(&step)
        })
    }

    /// Returns the steps since the last call.
    pub(super) fn take_steps(&self) -> Vec<String> {
        std::mem::take(&mut *self.steps.lock().unwrap())
    }

    /// Returns the committed output of the target `name`.
    pub(super) fn read(&self, name: &str) -> String {
        String::from_utf8(read_target(&self.root(), &target(name)).unwrap()).unwrap()
    }

    /// Lists the names in the output directory, except hidden ones.
    pub(super) fn visible(&self) -> Vec<String> {
        names(&self.root()).into_iter().filter(|name| !name.starts_with('.')).collect()
    }

    /// Lists the names in the client's staging directory.
    pub(super) fn staged(&self) -> Vec<String> {
        names(&self.staging())
    }
}

fn names(dir: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

/// Describes a step briefly, such as `rename o 0`. A file is represented by the first character of its target.
fn describe_step(step: &FileStep<'_>, root: &Path) -> String {
    let target = |file: &str| file[..1].to_owned();
    match step {
        FileStep::Write { file } => format!("write {}", target(file)),
        FileStep::SyncFile { file } => format!("sync {}", target(file)),
        FileStep::SyncDirectory { path } => {
            format!("sync /{}", path.strip_prefix(root).map_or("..".into(), |path| path.to_string_lossy()))
        }
        FileStep::Rename { file, index } => format!("rename {} {index}", target(file)),
        FileStep::Remove { file } => format!("remove {}", target(file)),
    }
}

/// Begins a transaction in a new writer, writes `records`, and prepares it.
pub(super) async fn stage(
    sink: &FileSink<&'static str>,
    txn: &TxnContext,
    records: &[&'static str],
) -> Result<FileHandle, SinkError> {
    let mut writer = sink.writer().await?;
    let mut handle = writer.begin(txn).await?;
    writer.write(txn, &mut handle, records.to_vec()).await?;
    writer.pre_commit(txn, &mut handle).await?;
    Ok(handle)
}

pub(super) fn default_sink() -> (Fixture, FileSink<&'static str>) {
    let fixture = Fixture::new();
    let sink = fixture.builder().build().unwrap();
    (fixture, sink)
}

/// A default sink that has prepared transaction 1 with these records.
pub(super) async fn prepared(records: &[&'static str]) -> (Fixture, FileSink<&'static str>, FileHandle) {
    let (fixture, sink) = default_sink();
    let handle = stage(&sink, &txn(1), records).await.unwrap();
    (fixture, sink, handle)
}

/// Begins transaction 1 in a new writer.
pub(super) async fn open_txn<R: Send + 'static>(sink: &FileSink<R>) -> (FileWriter<R>, FileHandle) {
    let mut writer = sink.writer().await.unwrap();
    let handle = writer.begin(&txn(1)).await.unwrap();
    (writer, handle)
}

pub(super) async fn commit(
    sink: &FileSink<&'static str>,
    txn: &TxnContext,
    handle: &FileHandle,
) -> Result<Committed, SinkError> {
    sink.committer().await?.commit(txn, handle).await
}

/// Returns the transactions of `client` that have staged files.
pub(super) async fn staged_ids(sink: &FileSink<&'static str>, client: &str) -> Vec<TxnId> {
    let client: ClientName = client.parse().unwrap();
    sink.committer().await.unwrap().list_staged(&client).await.unwrap()
}

/// Returns the message of a permanent error, and panics for any other result.
pub(super) fn rejection<T: std::fmt::Debug>(result: Result<T, SinkError>) -> String {
    match result {
        Err(SinkError::Rejected(cause)) => cause.to_string(),
        other => panic!("expected a rejection: {other:?}"),
    }
}

/// Returns whether a retryable error may have had an effect, and panics for any other result.
pub(super) fn certainty<T: std::fmt::Debug>(result: Result<T, SinkError>) -> Certainty {
    match result {
        Err(SinkError::Retry { certainty, .. }) => certainty,
        other => panic!("expected a retryable error: {other:?}"),
    }
}

pub(super) fn staged_name(published: &str) -> String {
    names::PartName::parse(published).unwrap().staged_path()
}
