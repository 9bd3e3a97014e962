//! Stages records in hidden files.

use std::{fmt, mem, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::ClientName;
use tokio::task::{JoinHandle, spawn_blocking};

use super::{
    config::{Route, Settings},
    disk::Disk,
    handle::{FileHandle, Part},
    names::PartName,
    staged::Files,
};
use crate::{
    connector::{
        SinkWriter, TxnContext,
        author::{Current, FileError, Stage, TargetName, blocking},
    },
    error::SinkError,
    span::traced_blocking,
};

/// Stages one transaction at a time. After a failed or cancelled call, every later call for that transaction fails.
pub struct FileWriter<R> {
    settings: Arc<Settings<R>>,
    disk: Arc<Disk>,
    /// Whose directories are known to exist.
    ready: Option<ClientName>,
    current: Current<Box<Staging>, Vec<Part>>,
    staged_bytes: u64,
}

/// An open transaction: what is buffered for each target, and the files behind it.
struct Staging {
    txn: TxnContext,
    targets: Targets,
    buffered: usize,
    /// Of the buffers last written the largest, empty, to be filled again: memory that is new each time costs more than what
    /// is written into it.
    spare: Vec<u8>,
    files: Files,
    /// Has the files while they are written to, so that the next records need not wait for the last.
    writing: Option<JoinHandle<Result<Written, FileError>>>,
}

/// What comes back once the buffers are written.
struct Written {
    files: Files,
    spare: Vec<u8>,
}

/// One file of the transaction.
struct Target {
    name: PartName,
    buffer: Vec<u8>,
    bytes: u64,
    /// A record was added since the last flush, possibly an empty one.
    is_dirty: bool,
}

impl Target {
    fn key(&self) -> (&TargetName, &str) {
        (&self.name.target, &self.name.partition)
    }
}

/// The files of a transaction, ordered by target, partition and number.
#[derive(Default)]
struct Targets {
    all: Vec<Target>,
    /// Where the last record went: the next one mostly goes there, too.
    last: usize,
}

impl Targets {
    /// The open file of a target and partition. A new one is started if there is none, or if it is full.
    fn of<R>(
        &mut self,
        key: (&TargetName, &str),
        txn: &TxnContext,
        settings: &Settings<R>,
    ) -> Result<&mut Target, SinkError> {
        let is_open = |file: &Target| file.key() == key && file.bytes < settings.file_bytes;
        let (target, partition) = key;
        if !self.all.get(self.last).is_some_and(is_open) {
            let end = self.all.partition_point(|known| known.key() <= key);
            let newest = self.all.get(..end).and_then(<[_]>::last).filter(|file| file.key() == key);
            if newest.is_some_and(is_open) {
                self.last = end - 1;
            } else if self.all.len() < settings.max_targets {
                let mut name = PartName::new(txn, target.clone(), settings.extension.clone());
                (name.partition, name.number) = (partition.to_owned(), newest.map_or(0, |full| full.name.number + 1));
                self.all.insert(end, Target { name, buffer: Vec::new(), bytes: 0, is_dirty: false });
                self.last = end;
            } else {
                let limit = settings.max_targets;
                let detail = format!("target {target} exceeds the limit of {limit} per transaction; raise max_targets");
                return Err(SinkError::capacity(detail));
            }
        }
        self.all.get_mut(self.last).ok_or_else(|| SinkError::unusable(format!("target {target} has no buffer")))
    }
}

impl<R> fmt::Debug for FileWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileWriter").field("disk", &self.disk).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for FileWriter<R> {
    type Record = R;
    type Handle = FileHandle;

    /// # Errors
    /// The output directory cannot be created or written.
    async fn begin(&mut self, txn: &TxnContext) -> Result<FileHandle, SinkError> {
        self.disk.check_usable()?;
        if self.ready.as_ref() != Some(&txn.client) {
            let (disk, client) = (self.disk.clone(), txn.client.clone());
            let prepared = move || disk.make_dirs(&client).and_then(|()| disk.try_to_move(&client));
            blocking(move || prepared().map_err(|error| error.permanent_or(SinkError::determinate))).await?;
            self.ready = Some(txn.client.clone());
        }
        self.current.begin(txn, Box::new(Staging::new(txn.clone(), &self.disk)));
        Ok(FileHandle::default())
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut FileHandle, mut records: Vec<R>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        _: &mut FileHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        let staging = self.current.take_open(txn)?;
        let staged = self.stage(staging, records).await;
        self.current.put(staged.map(Stage::Open))
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        self.settings.partition_of(record).path()?;
        self.settings.append(record, &mut Vec::new()).map(drop)
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut FileHandle) -> Result<(), SinkError> {
        let parts = match self.current.take(txn)? {
            Stage::Open(staging) => staging.seal(self.disk.clone()).await,
            Stage::Prepared(parts) => Ok(parts),
        };
        if let Ok(parts) = &parts {
            *handle = FileHandle::of(parts.clone());
        }
        self.current.put(parts.map(Stage::Prepared))
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

impl<R: Send + 'static> FileWriter<R> {
    pub(super) fn new(settings: Arc<Settings<R>>, disk: Arc<Disk>) -> Self {
        Self { settings, disk, ready: None, current: Current::default(), staged_bytes: 0 }
    }

    async fn stage(&mut self, mut staging: Box<Staging>, records: &mut [R]) -> Result<Box<Staging>, SinkError> {
        for (index, record) in records.iter_mut().enumerate() {
            let added = staging.push(&self.settings, record).map_err(|error| error.at_record(index))?;
            self.staged_bytes = self.staged_bytes.saturating_add(added as u64);
            if staging.buffered >= self.settings.buffer_bytes {
                staging.flush(self.disk.clone()).await?;
            }
        }
        Ok(staging)
    }
}

impl Staging {
    fn new(txn: TxnContext, disk: &Disk) -> Self {
        let files = Files::new(disk.staging_dir(&txn.client));
        Self { txn, targets: Targets::default(), buffered: 0, spare: Vec::new(), files, writing: None }
    }

    /// Buffers a record; says how many bytes it has.
    fn push<R>(&mut self, settings: &Settings<R>, record: &R) -> Result<usize, SinkError> {
        let partition = settings.partition_of(record);
        let partition = partition.path()?;
        let target = match &settings.route {
            Route::One(name) => self.targets.of((name, partition), &self.txn, settings)?,
            Route::ByRecord(route) => self.targets.of((&route(record), partition), &self.txn, settings)?,
        };
        if target.buffer.capacity() == 0 {
            target.buffer = mem::take(&mut self.spare);
        }
        let added = settings.append(record, &mut target.buffer)?;
        (target.bytes, target.is_dirty) = (target.bytes + added as u64, true);
        self.buffered = self.buffered.saturating_add(added);
        Ok(added)
    }

    /// Hands what is buffered over to be written, once what was handed over before is. A failure is told by the next call.
    async fn flush(&mut self, disk: Arc<Disk>) -> Result<(), SinkError> {
        self.settle().await?;
        let (mut files, full) = (mem::take(&mut self.files), self.take_buffers());
        let makes_files = full.iter().any(|(name, _)| !files.contains(name));
        self.writing = Some(spawn_blocking(traced_blocking(move || {
            files.write(&disk, full).map(|spare| Written { files, spare })
        })));
        // A file is there when `write` returns: an abort would not find one that is made behind its back.
        if makes_files { self.settle().await } else { Ok(()) }
    }

    /// Waits for the files.
    async fn settle(&mut self) -> Result<(), SinkError> {
        if let Some(writing) = self.writing.take() {
            let written = writing.await.map_err(SinkError::indeterminate)?;
            Written { files: self.files, spare: self.spare } = written.map_err(write_failed)?;
        }
        Ok(())
    }

    fn take_buffers(&mut self) -> Vec<(PartName, Vec<u8>)> {
        self.buffered = 0;
        let full = |target: &mut Target| {
            mem::take(&mut target.is_dirty).then(|| (target.name.clone(), mem::take(&mut target.buffer)))
        };
        self.targets.all.iter_mut().filter_map(full).collect()
    }

    /// Makes the files last, and their names.
    async fn seal(mut self: Box<Self>, disk: Arc<Disk>) -> Result<Vec<Part>, SinkError> {
        self.settle().await?;
        let (mut files, rest) = (mem::take(&mut self.files), self.take_buffers());
        // Sticky and never determinate: a repeated sync would report success without having written.
        let seal = move || files.write(&disk, rest).and_then(|_| files.seal(&disk)).map_err(write_failed);
        blocking(seal).await
    }
}

fn write_failed(error: FileError) -> SinkError {
    error.permanent_or(SinkError::indeterminate)
}
