//! The file sink's writer. Each record is encoded into the buffer of one file, chosen by its target and partition. When
//! the buffers are full, a blocking task writes them to the staged files while the next records are buffered.

use std::{fmt, mem, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::ClientName;
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext,
    author::{blocking, traced_blocking},
    spi::{Current, FileError, Stage, TargetName, WriterHooks, WriterRecordHooks},
};
use tokio::task::{JoinHandle, spawn_blocking};

use super::{
    config::{Route, Settings},
    disk::Disk,
    handle::{FileHandle, Part},
    names::PartName,
    staged::StagedFiles,
};

/// Stages one transaction at a time. After a failed or cancelled call, every later call for that transaction fails.
pub struct FileWriter<R> {
    settings: Arc<Settings<R>>,
    disk: Arc<Disk>,
    /// The client whose directories this writer has created and tested.
    dirs_ready_for: Option<ClientName>,
    current: Current<Box<Staging>, Vec<Part>>, // Each call takes the state out, and puts its result back.
    staged_bytes: u64,
}

struct Staging {
    txn: TxnContext,
    buffers: FileBuffers,
    buffered_bytes: usize,
    /// The largest buffer of the last write, empty. It is reused, because a fresh allocation costs more than copying
    /// the records into it.
    spare_buffer: Vec<u8>,
    /// An empty placeholder while `write_task` owns the files.
    files: StagedFiles,
    write_task: Option<JoinHandle<Result<Written, FileError>>>,
}

struct Written {
    files: StagedFiles,
    spare_buffer: Vec<u8>,
}

struct FileBuffer {
    name: PartName,
    buffer: Vec<u8>,
    /// The file's total size, including the bytes that are already written.
    bytes: u64,
    /// Whether a record was added since the last flush. An empty record leaves `buffer` empty, but needs a file too.
    is_dirty: bool,
}

impl FileBuffer {
    fn key(&self) -> (&TargetName, &str) {
        (&self.name.target, &self.name.partition)
    }
}

#[derive(Default)]
struct FileBuffers {
    /// Sorted by target, partition and file number.
    all: Vec<FileBuffer>,
    /// The index of the last record's file. The next record usually goes there too, which saves the search.
    last_used: usize,
}

impl FileBuffers {
    /// Returns the buffer for a target and partition. Starts a new file if they have none, or if theirs is full.
    fn select<R>(
        &mut self,
        key: (&TargetName, &str),
        txn: &TxnContext,
        settings: &Settings<R>,
    ) -> Result<&mut FileBuffer, SinkError> {
        let accepts_record = |file: &FileBuffer| file.key() == key && file.bytes < settings.file_bytes;
        let (target, partition) = key;
        if !self.all.get(self.last_used).is_some_and(accepts_record) {
            // The newest file with this key, if there is one, is the last before `end`.
            let end = self.all.partition_point(|file| file.key() <= key);
            let newest = self.all.get(..end).and_then(<[_]>::last).filter(|file| file.key() == key);
            if newest.is_some_and(accepts_record) {
                self.last_used = end - 1;
            } else if self.all.len() < settings.max_targets {
                let mut name = PartName::new(txn, target.clone(), settings.extension.clone());
                name.partition = partition.to_owned();
                name.number = newest.map_or(0, |full| full.name.number + 1);
                self.all.insert(end, FileBuffer { name, buffer: Vec::new(), bytes: 0, is_dirty: false });
                self.last_used = end;
            } else {
                let limit = settings.max_targets;
                let detail = format!("target {target} exceeds the limit of {limit} per transaction; raise max_targets");
                return Err(SinkError::capacity(detail));
            }
        }
        self.all.get_mut(self.last_used).ok_or_else(|| SinkError::unusable(format!("target {target} has no buffer")))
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
        self.disk.check_usable()?; // Fails once a sync has failed.
        if self.dirs_ready_for.as_ref() != Some(&txn.client) {
            let disk = self.disk.clone();
            let client = txn.client.clone();
            let set_up_dirs = move || {
                disk.create_dirs(&client)?;
                disk.probe_rename(&client) // Renames an empty file as a commit would, to find a failure early.
            };
            blocking(move || set_up_dirs().map_err(|error| error.permanent_or(SinkError::determinate))).await?;
            self.dirs_ready_for = Some(txn.client.clone());
        }
        self.current.begin(txn, Box::new(Staging::new(txn.clone(), &self.disk)));
        Ok(FileHandle::default())
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut FileHandle, mut records: Vec<R>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut FileHandle) -> Result<(), SinkError> {
        let parts = match self.current.take(txn)? {
            Stage::Open(staging) => staging.seal(self.disk.clone()).await,
            // A repeated call returns the same handle.
            Stage::Prepared(parts) => Ok(parts),
        };
        if let Ok(parts) = &parts {
            *handle = FileHandle::of(parts.clone());
        }
        self.current.put(parts.map(Stage::Prepared))
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for FileWriter<R> {
    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for FileWriter<R> {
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
}

impl<R: Send + 'static> FileWriter<R> {
    pub(super) fn new(settings: Arc<Settings<R>>, disk: Arc<Disk>) -> Self {
        Self { settings, disk, dirs_ready_for: None, current: Current::default(), staged_bytes: 0 }
    }

    async fn stage(&mut self, mut staging: Box<Staging>, records: &mut [R]) -> Result<Box<Staging>, SinkError> {
        for (index, record) in records.iter_mut().enumerate() {
            let added = staging.push(&self.settings, record).map_err(|error| error.at_record(index))?;
            self.staged_bytes = self.staged_bytes.saturating_add(added as u64);
            if staging.buffered_bytes >= self.settings.buffer_bytes {
                staging.flush(self.disk.clone()).await?;
            }
        }
        Ok(staging)
    }
}

impl Staging {
    fn new(txn: TxnContext, disk: &Disk) -> Self {
        let files = StagedFiles::new(disk.staging_dir(&txn.client));
        Self {
            txn,
            buffers: FileBuffers::default(),
            buffered_bytes: 0,
            spare_buffer: Vec::new(),
            files,
            write_task: None,
        }
    }

    /// Encodes a record into the buffer of its file, and returns its encoded length.
    fn push<R>(&mut self, settings: &Settings<R>, record: &R) -> Result<usize, SinkError> {
        let partition = settings.partition_of(record);
        let partition = partition.path()?;
        let file = match &settings.route {
            Route::One(target) => self.buffers.select((target, partition), &self.txn, settings)?,
            Route::ByRecord(route) => self.buffers.select((&route(record), partition), &self.txn, settings)?,
        };
        if file.buffer.capacity() == 0 {
            file.buffer = mem::take(&mut self.spare_buffer);
        }
        let added = settings.append(record, &mut file.buffer)?;
        file.bytes += added as u64;
        file.is_dirty = true;
        self.buffered_bytes = self.buffered_bytes.saturating_add(added);
        Ok(added)
    }

    /// Waits for the previous write, and starts writing the buffers in the background. The next `flush` or `seal`
    /// returns the error of that write.
    async fn flush(&mut self, disk: Arc<Disk>) -> Result<(), SinkError> {
        self.wait_for_write().await?;
        let mut files = mem::take(&mut self.files);
        let buffers = self.take_buffers();
        let creates_files = buffers.iter().any(|(name, _)| !files.contains(name));
        self.write_task = Some(spawn_blocking(traced_blocking(move || {
            files.write(&disk, buffers).map(|spare_buffer| Written { files, spare_buffer })
        })));
        // A new file must exist when `write` returns. An abort would miss a file that is created after its listing.
        if creates_files { self.wait_for_write().await } else { Ok(()) }
    }

    async fn wait_for_write(&mut self) -> Result<(), SinkError> {
        if let Some(task) = self.write_task.take() {
            let result = task.await.map_err(SinkError::indeterminate)?;
            let written = result.map_err(write_error)?;
            self.files = written.files;
            self.spare_buffer = written.spare_buffer;
        }
        Ok(())
    }

    fn take_buffers(&mut self) -> Vec<(PartName, Vec<u8>)> {
        self.buffered_bytes = 0;
        let mut taken = Vec::new();
        for file in &mut self.buffers.all {
            if file.is_dirty {
                file.is_dirty = false;
                taken.push((file.name.clone(), mem::take(&mut file.buffer)));
            }
        }
        taken
    }

    /// Writes the remaining buffers, and makes the files and their directory entries durable.
    async fn seal(mut self: Box<Self>, disk: Arc<Disk>) -> Result<Vec<Part>, SinkError> {
        self.wait_for_write().await?;
        let mut files = mem::take(&mut self.files);
        let buffers = self.take_buffers();
        // An error here is sticky and never determinate, because a repeated sync would report success without having
        // written the data.
        blocking(move || {
            files.write(&disk, buffers).map_err(write_error)?;
            files.seal(&disk).map_err(write_error)
        })
        .await
    }
}

/// Converts an error of a write or sync. Unless it is permanent, the operation may have had a partial effect.
fn write_error(error: FileError) -> SinkError {
    error.permanent_or(SinkError::indeterminate)
}
