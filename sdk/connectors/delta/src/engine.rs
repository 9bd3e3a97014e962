//! Runs the blocking Delta kernel, and classifies its errors.

use std::{
    fs, io,
    num::NonZero,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use delta_kernel::{
    Engine, EvaluationHandler, FileMeta, FileSlice, JsonHandler, KernelError, KernelResult, KernelResultIteratorStatic,
    ParquetHandler, StorageHandler,
};
use delta_kernel_default_engine::{DefaultEngine, DefaultEngineBuilder, executor::tokio::TokioMultiThreadExecutor};
use ratified_lake::{Storage, store_error};
use ratified_runtime::SinkError;
use url::Url;

use crate::actions::unix_millis;

/// Writing a checkpoint needs a multi-threaded runtime, which the job may not have.
static EXECUTOR: LazyLock<KernelResult<Arc<TokioMultiThreadExecutor>>> =
    LazyLock::new(|| TokioMultiThreadExecutor::new_owned_runtime(Some(1), None).map(Arc::new));

/// A checkpoint usually precedes only a few log files.
const READ_AHEAD_FILES: NonZero<usize> = NonZero::new(4).unwrap();

pub(crate) struct Kernel {
    pub(crate) storage: Storage,
    engine: DefaultEngine<TokioMultiThreadExecutor>,
    /// For reading a client's latest transaction, which is usually in the newest log file.
    pub(crate) without_read_ahead: DefaultEngine<TokioMultiThreadExecutor>,
}

impl Kernel {
    pub(crate) fn new(storage: Storage) -> Result<Self, SinkError> {
        let executor = EXECUTOR.as_ref().map_err(|error| SinkError::unusable(error.to_string()))?.clone();
        let engine = |files| {
            let builder = DefaultEngineBuilder::new(storage.store().clone()).with_task_executor(executor.clone());
            builder.with_buffer_size(files).build()
        };
        Ok(Self { engine: engine(READ_AHEAD_FILES), without_read_ahead: engine(NonZero::<usize>::MIN), storage })
    }

    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        action: &'static str,
        work: impl FnOnce(&dyn Engine) -> KernelResult<T> + Send + 'static,
    ) -> Result<T, SinkError> {
        let kernel = self.clone();
        // The kernel logs expected outcomes, such as a table that is not yet created, as errors.
        let quietly = move || tracing::dispatcher::with_default(&tracing::Dispatch::none(), || work(&*kernel));
        let result = tokio::task::spawn_blocking(quietly).await.map_err(SinkError::unusable)?;
        result.map_err(|error| classify(action, self.storage.url(), error))
    }
}

pub(crate) fn without_backtrace(error: KernelError) -> KernelError {
    match error {
        KernelError::Backtraced { source, .. } => without_backtrace(*source),
        other => other,
    }
}

fn classify(action: &'static str, table: &Url, error: KernelError) -> SinkError {
    use delta_kernel::{arrow::error::ArrowError, parquet::errors::ParquetError};

    let of_store = store_error(action, table);
    let of_source = |store, source| store_error(action, table)(object_store::Error::Generic { store, source });
    match without_backtrace(error) {
        KernelError::ObjectStore(error) => of_store(error),
        KernelError::IOError(error) => of_source("LocalFileSystem", error.into()),
        // Readers wrap the store's errors, and log cleanup can delete a file that was just listed.
        error @ (KernelError::FileNotFound(_)
        | KernelError::Reqwest(_)
        | KernelError::Parquet(ParquetError::External(_))
        | KernelError::Arrow(ArrowError::ExternalError(_) | ArrowError::IoError(..))) => {
            of_source("Delta log", error.into())
        }
        KernelError::Arrow(ArrowError::ParquetError(text)) if text.starts_with("External") => {
            of_source("Delta log", text.into())
        }
        KernelError::Unsupported(what) => unsupported(table, &what),
        // A commit only requires that its own version is free. It leaves a gap if the log went back after the table was
        // loaded.
        KernelError::MissingVersion(version) => SinkError::unusable(format!(
            "cannot {action} {table}: its _delta_log directory lacks version {version}. If you have a copy of the \
             missing files, put them back. Otherwise, if the log was restored or has failed over during a commit, \
             remove the files of later versions from it. Then restart the job"
        )),
        error => SinkError::unusable(format!("cannot {action} {table}: {error}; check its _delta_log directory")),
    }
}

pub(crate) fn unsupported(table: &Url, what: &str) -> SinkError {
    SinkError::unusable(format!(
        "the Delta table {table} uses an unsupported feature: {what}. Remove it, or write to another table"
    ))
}

impl Engine for Kernel {
    fn evaluation_handler(&self) -> Arc<dyn EvaluationHandler> {
        self.engine.evaluation_handler()
    }

    fn storage_handler(&self) -> Arc<dyn StorageHandler> {
        let handler = self.engine.storage_handler();
        if self.storage.url().scheme() == "file" { Arc::new(LocalListing(handler)) } else { handler }
    }

    fn json_handler(&self) -> Arc<dyn JsonHandler> {
        self.engine.json_handler()
    }

    fn parquet_handler(&self) -> Arc<dyn ParquetHandler> {
        self.engine.parquet_handler()
    }
}

/// Skips old log files by name. The default listing builds a URL for each, which dominates commits to a long log.
struct LocalListing(Arc<dyn StorageHandler>);

impl StorageHandler for LocalListing {
    fn list_from(&self, path: &Url) -> KernelResult<KernelResultIteratorStatic<FileMeta>> {
        let invalid = |()| KernelError::invalid_table_location(path);
        let after = path.path().rsplit('/').next().unwrap_or_default();
        let entries = optional(fs::read_dir(path.join(".")?.to_file_path().map_err(invalid)?))?;
        let mut files = Vec::new();
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            // `#` marks an unfinished write.
            if entry.file_name().to_str().is_some_and(|name| name > after && !name.contains('#'))
                && let Some(file) = optional(fs::metadata(entry.path()))?.filter(fs::Metadata::is_file)
            {
                let location = Url::from_file_path(entry.path()).map_err(invalid)?;
                files.push(FileMeta::new(location, unix_millis(file.modified()?), file.len()));
            }
        }
        files.sort_unstable();
        Ok(Box::new(files.into_iter().map(Ok)))
    }

    fn read_files(&self, files: Vec<FileSlice>) -> KernelResult<KernelResultIteratorStatic<Bytes>> {
        self.0.read_files(files)
    }

    fn copy_atomic(&self, from: &Url, to: &Url) -> KernelResult<()> {
        self.0.copy_atomic(from, to)
    }

    fn put(&self, path: &Url, data: Bytes, overwrite: bool) -> KernelResult<()> {
        self.0.put(path, data, overwrite)
    }

    fn head(&self, path: &Url) -> KernelResult<FileMeta> {
        self.0.head(path)
    }

    fn delete(&self, path: &Url) -> KernelResult<()> {
        self.0.delete(path)
    }
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
