//! The builder of the object store sink, and the limits of its settings.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use object_store::{ObjectStore, multipart::MultipartStore};
use ratified_protocol::looks_like_url;
use ratified_runtime::{
    Cause,
    author::{NameError, Partition},
    job::IntoSink,
    spi::{Extension, SinkContext, TargetName},
};
use thiserror::Error;

use super::{
    ObjectStoreSink,
    backend::{Backend, StepHook, Steps},
    format::Format,
    local::Local,
    multipart::Multipart,
    names::Layout,
    route::Route,
};

/// The default part size: 8 MiB.
pub const DEFAULT_PART_BYTES: usize = 8 * 1024 * 1024;
/// The smallest part size: 5 MiB. S3 would reject smaller parts only at commit.
pub const MIN_PART_BYTES: usize = 5 * 1024 * 1024;
/// The largest part size: 512 MiB.
pub const MAX_PART_BYTES: usize = 512 * 1024 * 1024;
/// The default size at which a file is rolled: 256 MiB.
pub const DEFAULT_FILE_BYTES: u64 = 256 * 1024 * 1024;
/// The largest value of `file_bytes`: 1 TiB.
pub const MAX_FILE_BYTES: u64 = 1024 * 1024 * 1024 * 1024;
/// The default age at which a file is rolled: 15 minutes.
pub const DEFAULT_FILE_AGE: Duration = Duration::from_secs(15 * 60);
/// The default limit on files per transaction.
pub const DEFAULT_MAX_FILES: u32 = 20_000;
/// The largest value of `max_files`. File numbers have five digits.
pub const MAX_FILES: u32 = 100_000;
/// The default limit on open targets per transaction.
pub const DEFAULT_MAX_TARGETS: usize = 10_000;
/// The largest value of `max_targets`.
pub const MAX_TARGETS: usize = 100_000;
/// The default limit on encoded bytes buffered across all targets: 1 GiB.
pub const DEFAULT_MAX_BUFFER_BYTES: usize = 1024 * 1024 * 1024;
/// The number of concurrent part uploads. Each part is held in memory.
const PARTS_IN_FLIGHT: usize = 4;

type Connect = Box<dyn FnOnce(Layout, Steps, usize) -> Result<Arc<dyn Backend>, ObjectStoreSinkError> + Send>;

/// An invalid object store sink configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ObjectStoreSinkError {
    /// The prefix is invalid.
    #[error("invalid prefix; use at most 256 bytes, without empty, `.` or `..` segments")]
    Prefix,
    /// A target name or the format's extension is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A setting is out of range.
    #[error("{key} must be between {min} and {max}")]
    OutOfBounds {
        /// The setting.
        key: &'static str,
        /// Its minimum.
        min: u64,
        /// Its maximum.
        max: u64,
    },
    /// The local directory is missing or inaccessible.
    #[error("{} is not a usable directory; create or mount it: {why}", root.display())]
    Root {
        /// The directory.
        root: PathBuf,
        /// The operating system's error.
        why: String,
    },
    /// The local directory is a URL.
    #[error("the directory is a URL; pass a local path, or use ObjectStoreSink::multipart for an s3:// bucket")]
    Url,
}

pub(super) struct Settings<R> {
    pub(super) format: Arc<dyn Format<R>>,
    pub(super) extension: Extension,
    pub(super) layout: Layout,
    pub(super) route: Route<R>,
    pub(super) part_bytes: usize,
    pub(super) file_bytes: u64,
    pub(super) file_age: Duration,
    pub(super) max_files: u32,
    pub(super) max_targets: usize,
    pub(super) max_buffer_bytes: usize,
}

/// Configures an [`ObjectStoreSink`]. Created by [`ObjectStoreSink::multipart`] or [`ObjectStoreSink::local`].
pub struct ObjectStoreSinkBuilder<R> {
    connect: Connect,
    format: Arc<dyn Format<R>>,
    prefix: String,
    route: Route<R>,
    part_bytes: usize,
    file_bytes: u64,
    file_age: Duration,
    max_files: u32,
    max_targets: usize,
    max_buffer_bytes: usize,
    watch: Option<StepHook>,
}

impl<R> fmt::Debug for ObjectStoreSinkBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStoreSinkBuilder").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl<R: 'static> ObjectStoreSink<R> {
    /// Writes to a store with multipart uploads. Records go to `target` unless routed. The store's own timeouts and
    /// retries apply to each request. Without list permission, S3 cannot report that an object is missing.
    pub fn multipart(
        store: impl ObjectStore + MultipartStore,
        target: TargetName,
        format: impl Format<R>,
    ) -> ObjectStoreSinkBuilder<R> {
        let connect =
            move |layout, steps, parts| Ok(Arc::new(Multipart::new(store, layout, steps, parts)) as Arc<dyn Backend>);
        ObjectStoreSinkBuilder::new(Box::new(connect), target, format)
    }

    /// Writes to an existing directory on one file system with durable `fsync` and atomic renames. Records go to
    /// `target` unless routed.
    pub fn local(root: impl Into<PathBuf>, target: TargetName, format: impl Format<R>) -> ObjectStoreSinkBuilder<R> {
        let root = root.into();
        let connect = move |layout, steps, _| match Local::new(&root, layout, steps) {
            Err(_) if looks_like_url(&root) => Err(ObjectStoreSinkError::Url),
            Ok(local) => Ok(Arc::new(local) as Arc<dyn Backend>),
            Err(error) => Err(ObjectStoreSinkError::Root { root, why: error.to_string() }),
        };
        ObjectStoreSinkBuilder::new(Box::new(connect), target, format)
    }
}

impl<R: 'static> ObjectStoreSinkBuilder<R> {
    fn new(connect: Connect, target: TargetName, format: impl Format<R>) -> Self {
        Self {
            connect,
            format: Arc::new(format),
            prefix: String::new(),
            route: Route::to(target),
            part_bytes: DEFAULT_PART_BYTES,
            file_bytes: DEFAULT_FILE_BYTES,
            file_age: DEFAULT_FILE_AGE,
            max_files: DEFAULT_MAX_FILES,
            max_targets: DEFAULT_MAX_TARGETS,
            max_buffer_bytes: DEFAULT_MAX_BUFFER_BYTES,
            watch: None,
        }
    }

    /// Sets the key prefix. Default: none. Do not change it while a transaction is staged.
    #[must_use]
    pub fn prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    /// Chooses each record's target.
    #[must_use]
    pub fn route(mut self, route: impl Fn(&R) -> TargetName + Send + Sync + 'static) -> Self {
        self.route.target = Some(Arc::new(route));
        self
    }

    /// Writes each record to a Hive partition below its target. Each partition counts towards
    /// [`max_targets`](Self::max_targets).
    #[must_use]
    pub fn partition_by(mut self, partition: impl Fn(&R) -> Partition + Send + Sync + 'static) -> Self {
        self.route.partition = Some(Arc::new(partition));
        self.route.split = None;
        self
    }

    /// Sets the size of all parts but a file's last, [`MIN_PART_BYTES`] to [`MAX_PART_BYTES`]. Default: 8 MiB.
    #[must_use]
    pub fn part_bytes(mut self, bytes: usize) -> Self {
        self.part_bytes = bytes;
        self
    }

    /// Sets the size at which a file is rolled, 1 to [`MAX_FILE_BYTES`]. A file may exceed it by one record or by the
    /// format's buffer. Default: 256 MiB.
    #[must_use]
    pub fn file_bytes(mut self, bytes: u64) -> Self {
        self.file_bytes = bytes;
        self
    }

    /// Sets the age at which a file is rolled, at least 1 ms. Every checkpoint also closes all files.
    /// Default: 15 minutes.
    #[must_use]
    pub fn file_age(mut self, age: Duration) -> Self {
        self.file_age = age;
        self
    }

    /// Limits the files per transaction, 1 to [`MAX_FILES`]. A job that needs more takes an early checkpoint.
    /// Default: 20,000.
    #[must_use]
    pub fn max_files(mut self, files: u32) -> Self {
        self.max_files = files;
        self
    }

    /// Limits the open targets per transaction, 1 to [`MAX_TARGETS`]. A job that needs more takes an early checkpoint.
    /// Default: 10,000.
    #[must_use]
    pub fn max_targets(mut self, targets: usize) -> Self {
        self.max_targets = targets;
        self
    }

    /// Limits the encoded bytes buffered across all targets. Above it, the file with the largest buffer is rolled.
    /// Default: 1 GiB.
    #[must_use]
    pub fn max_buffer_bytes(mut self, bytes: usize) -> Self {
        self.max_buffer_bytes = bytes;
        self
    }

    /// Sets a fault injection hook, called before each [`ObjectStep`](crate::ObjectStep) in the task that performs it.
    /// If it returns an error, the step fails with that error.
    #[must_use]
    pub fn on_step(
        mut self,
        watch: impl Fn(&super::ObjectStep<'_>) -> std::io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.watch = Some(Arc::new(watch));
        self
    }

    /// Builds the sink without writing anything.
    ///
    /// # Errors
    /// A setting is invalid, or the local directory is missing.
    pub fn build(self) -> Result<ObjectStoreSink<R>, ObjectStoreSinkError> {
        let layout = Layout::new(&self.prefix).ok_or(ObjectStoreSinkError::Prefix)?;
        bounded("part_bytes", self.part_bytes as u64, MIN_PART_BYTES as u64, MAX_PART_BYTES as u64)?;
        bounded("file_bytes", self.file_bytes, 1, MAX_FILE_BYTES)?;
        bounded("max_files", u64::from(self.max_files), 1, u64::from(MAX_FILES))?;
        bounded("max_targets", self.max_targets as u64, 1, MAX_TARGETS as u64)?;
        let age_ms = u64::try_from(self.file_age.as_millis()).unwrap_or(u64::MAX);
        bounded("file_age in ms", age_ms, 1, u64::MAX)?;
        let backend = (self.connect)(layout.clone(), Steps(self.watch), PARTS_IN_FLIGHT)?;
        let settings = Settings {
            extension: self.format.extension().parse()?,
            format: self.format,
            layout,
            route: self.route,
            part_bytes: self.part_bytes,
            file_bytes: self.file_bytes,
            file_age: self.file_age,
            max_files: self.max_files,
            max_targets: self.max_targets,
            max_buffer_bytes: self.max_buffer_bytes,
        };
        Ok(ObjectStoreSink { settings: Arc::new(settings), backend })
    }
}

#[cfg(feature = "parquet")]
impl ObjectStoreSinkBuilder<arrow_array::RecordBatch> {
    /// Splits each batch into Hive partitions by the values of these columns.
    #[must_use]
    pub fn partition_by_columns(mut self, columns: &[&str]) -> Self {
        let columns: Vec<_> = columns.iter().map(|&column| column.to_owned()).collect();
        self.route.split = Some(Arc::new(move |batch| crate::arrow::split::by_columns(batch, &columns)));
        self.route.partition = None;
        self
    }
}

impl<R: Send + 'static> IntoSink for ObjectStoreSinkBuilder<R> {
    type Sink = ObjectStoreSink<R>;

    fn into_sink(self, _: &SinkContext) -> Result<ObjectStoreSink<R>, Cause> {
        self.build().map_err(Cause::new)
    }
}

fn bounded(key: &'static str, value: u64, min: u64, max: u64) -> Result<(), ObjectStoreSinkError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(ObjectStoreSinkError::OutOfBounds { key, min, max }) }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::{super::JsonLines, *};

    fn builder() -> ObjectStoreSinkBuilder<u64> {
        ObjectStoreSink::multipart(InMemory::new(), "t".parse().unwrap(), JsonLines::new())
    }

    #[test]
    fn settings_are_accepted_up_to_their_bounds() {
        type Set = fn(ObjectStoreSinkBuilder<u64>, u64) -> ObjectStoreSinkBuilder<u64>;
        let settings: [(&str, u64, u64, Set); 5] = [
            ("part_bytes", 5 << 20, 512 << 20, |b, v| b.part_bytes(usize::try_from(v).unwrap())),
            ("file_bytes", 1, 1 << 40, ObjectStoreSinkBuilder::file_bytes),
            ("max_files", 1, 100_000, |b, v| b.max_files(u32::try_from(v).unwrap())),
            ("max_targets", 1, 100_000, |b, v| b.max_targets(usize::try_from(v).unwrap())),
            ("file_age in ms", 1, u64::MAX, |b, v| b.file_age(Duration::from_millis(v))),
        ];
        for (key, min, max, set) in settings {
            for (value, taken) in [(min - 1, false), (min, true), (max, true), (max.saturating_add(1), max == u64::MAX)]
            {
                let error = set(builder(), value).build().err();
                assert_eq!(
                    error,
                    (!taken).then_some(ObjectStoreSinkError::OutOfBounds { key, min, max }),
                    "{key} {value}"
                );
            }
        }
    }

    #[test]
    fn a_prefix_that_leaves_the_root_is_rejected() {
        assert_eq!(builder().prefix("a/../b").build().err(), Some(ObjectStoreSinkError::Prefix));
    }

    #[test]
    fn a_missing_directory_is_rejected_with_its_name() {
        let sink = ObjectStoreSink::<u64>::local("/nowhere/at/all", "t".parse().unwrap(), JsonLines::new());
        let error = sink.build().unwrap_err().to_string();
        assert!(error.starts_with("/nowhere/at/all is not a usable directory; create or mount it: "), "{error}");
    }
}
