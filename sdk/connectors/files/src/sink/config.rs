//! The file sink's builder, its settings and their limits.

use std::{fmt, path::PathBuf, sync::Arc};

use ratified_runtime::{
    Cause, ErrorScope, RecordSize, SinkError,
    author::{Partition, json_line},
    job::IntoSink,
    spi::{Extension, SinkContext, TargetName, check_local, default_target},
};
use serde::Serialize;

use super::{
    FileSink,
    disk::{Disk, StepHook},
    names::FileSinkError,
};

/// The default write buffer: 256 KiB.
pub const DEFAULT_BUFFER_BYTES: usize = 256 * 1024;
/// The largest write buffer: 64 MiB.
pub const MAX_BUFFER_BYTES: usize = 64 * 1024 * 1024;
/// The default size limit of an encoded record: 1 MiB.
pub const DEFAULT_MAX_RECORD_BYTES: usize = 1024 * 1024;
/// The largest value of `max_record_bytes`: 64 MiB.
pub const MAX_RECORD_BYTES: usize = 64 * 1024 * 1024;
/// The default limit on targets per transaction.
pub const DEFAULT_MAX_TARGETS: usize = 10_000;
/// The largest value of `max_targets`.
pub const MAX_TARGETS: usize = 100_000;

const DEFAULT_FILE_BYTES: u64 = 256 * 1024 * 1024;

type PartitionBy<R> = Arc<dyn Fn(&R) -> Partition + Send + Sync>;
type SizeOf<R> = Option<fn(&R) -> RecordSize>;
type Encode<R> = Arc<dyn Fn(&R, &mut Vec<u8>) -> Result<(), Cause> + Send + Sync>;

pub(super) enum Route<R> {
    One(TargetName),
    ByRecord(Arc<dyn Fn(&R) -> TargetName + Send + Sync>),
}

/// The validated settings, which all writers of a sink share. The builder's methods describe them.
pub(super) struct Settings<R> {
    pub(super) encode: Encode<R>,
    pub(super) route: Route<R>,
    pub(super) partition: Option<PartitionBy<R>>,
    pub(super) record_size: SizeOf<R>,
    pub(super) file_bytes: u64,
    pub(super) extension: Extension,
    pub(super) buffer_bytes: usize,
    pub(super) max_record_bytes: usize,
    pub(super) max_targets: usize,
}

impl<R> Settings<R> {
    /// Returns the encoded record without its line end, for a dead letter. Returns `None` if encoding fails.
    pub(super) fn content_of(&self, record: &R) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        (self.encode)(record, &mut content).ok()?;
        content.pop_if(|last| *last == b'\n');
        Some(content)
    }

    pub(super) fn partition_of(&self, record: &R) -> Partition {
        self.partition.as_ref().map(|partition| partition(record)).unwrap_or_default()
    }

    /// Encodes a record onto the end of `out`, and returns its encoded length. Rejects a record that is too large.
    pub(super) fn append(&self, record: &R, out: &mut Vec<u8>) -> Result<usize, SinkError> {
        let length_before = out.len();
        (self.encode)(record, out).map_err(|cause| SinkError::Rejected(cause).with_scope(ErrorScope::Record))?;
        let added = out.len().saturating_sub(length_before);
        let limit = self.max_record_bytes;
        if added > limit {
            let why =
                format!("a record of {added} bytes exceeds the limit of {limit}; raise the sink's max_record_bytes");
            return Err(SinkError::invalid_record(why));
        }
        Ok(added)
    }
}

/// Configures a [`FileSink`]. Created by [`FileSink::json`], [`FileSink::json_lines`] or [`FileSink::raw`].
pub struct FileSinkBuilder<R> {
    root: PathBuf,
    encode: Encode<R>,
    route: Route<R>,
    partition: Option<PartitionBy<R>>,
    record_size: SizeOf<R>,
    file_bytes: Option<u64>,
    extension: String,
    buffer_bytes: usize,
    max_record_bytes: Option<usize>,
    max_targets: usize,
    step_hook: Option<StepHook>,
}

impl<R> fmt::Debug for FileSinkBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSinkBuilder").field("root", &self.root).finish_non_exhaustive()
    }
}

impl<R: Serialize + 'static> FileSink<R> {
    /// Writes one line of JSON per record to `part-*.jsonl` files under `root`, rolled at 256 MiB. Otherwise the same
    /// as [`json_lines`](Self::json_lines).
    pub fn json(root: impl Into<PathBuf>) -> FileSinkBuilder<R> {
        Self::json_lines(root, default_target()).file_bytes(DEFAULT_FILE_BYTES)
    }

    /// Writes one line of JSON per record to `.jsonl` files under `root`, which is created if missing. Records go to
    /// `target` unless routed. A record with a NaN or infinity is rejected, because it would become `null`.
    pub fn json_lines(root: impl Into<PathBuf>, target: TargetName) -> FileSinkBuilder<R> {
        FileSinkBuilder::new(root.into(), target, "jsonl", json_line)
    }
}

impl<R: AsRef<[u8]> + 'static> FileSink<R> {
    /// Writes each record's bytes, without separators, to `.bin` files under `root`, which is created if missing.
    /// Records go to `target` unless routed.
    pub fn raw(root: impl Into<PathBuf>, target: TargetName) -> FileSinkBuilder<R> {
        FileSinkBuilder::new(root.into(), target, "bin", |record: &R, out: &mut Vec<u8>| {
            out.extend_from_slice(record.as_ref());
            Ok(())
        })
    }
}

impl<R> FileSinkBuilder<R> {
    fn new(
        root: PathBuf,
        target: TargetName,
        extension: &str,
        encode: impl Fn(&R, &mut Vec<u8>) -> Result<(), Cause> + Send + Sync + 'static,
    ) -> Self {
        Self {
            root,
            encode: Arc::new(encode),
            route: Route::One(target),
            partition: None,
            record_size: None,
            file_bytes: None,
            extension: extension.to_owned(),
            buffer_bytes: DEFAULT_BUFFER_BYTES,
            max_record_bytes: None,
            max_targets: DEFAULT_MAX_TARGETS,
            step_hook: None,
        }
    }

    /// Chooses each record's target.
    #[must_use]
    pub fn route(mut self, route: impl Fn(&R) -> TargetName + Send + Sync + 'static) -> Self {
        self.route = Route::ByRecord(Arc::new(route));
        self
    }

    /// Writes each record to a Hive partition, such as `day=2024-03-04/`, below the root.
    ///
    /// * ASCII characters other than letters, digits, `.`, `_` and `-` are percent-encoded.
    /// * `and_null`, and `and_optional` with `None`, write `__HIVE_DEFAULT_PARTITION__`. An empty string gives `key=`.
    /// * A record is rejected if a level exceeds 255 bytes, the path exceeds 512, or a value equals that null marker.
    #[must_use]
    pub fn partition_by(mut self, partition: impl Fn(&R) -> Partition + Send + Sync + 'static) -> Self {
        self.partition = Some(Arc::new(partition));
        self.file_bytes.get_or_insert(DEFAULT_FILE_BYTES);
        self
    }

    /// States the size of records that hold many rows, so that a job counts rows.
    #[must_use]
    pub fn record_size(mut self, size: fn(&R) -> RecordSize) -> Self {
        self.record_size = Some(size);
        self
    }

    /// Starts a new file once a file has this size; it may be exceeded by one record. Every checkpoint also starts new
    /// files. Default: 256 MiB with [`FileSink::json`] or partitions, otherwise unlimited.
    ///
    /// The second file of a target and transaction ends in `_00001.jsonl`.
    #[must_use]
    pub fn file_bytes(mut self, bytes: u64) -> Self {
        self.file_bytes = Some(bytes.max(1));
        self
    }

    /// Sets the extension of the files, without the dot: 1 to 16 letters and digits.
    #[must_use]
    pub fn extension(mut self, extension: &str) -> Self {
        extension.clone_into(&mut self.extension);
        self
    }

    /// Sets the size above which an encoded record, including its line end, is rejected: 1 to [`MAX_RECORD_BYTES`].
    ///
    /// The default is 1 MiB, or 64 MiB for dead letters and for a job that reads Pulsar. JSON escaping can enlarge text
    /// sixfold, so raise the limit for very long lines.
    #[must_use]
    pub fn max_record_bytes(mut self, bytes: usize) -> Self {
        self.max_record_bytes = Some(bytes);
        self
    }

    /// Limits the files per transaction, 1 to [`MAX_TARGETS`]. A job that needs more takes an early checkpoint.
    ///
    /// The default is 10,000. A writer keeps 32 files open, and reopens others as needed.
    #[must_use]
    pub fn max_targets(mut self, targets: usize) -> Self {
        self.max_targets = targets;
        self
    }

    /// Sets a fault injection hook, called before each disk operation on the thread that performs it. If it returns an
    /// error, the operation fails with that error.
    #[must_use]
    pub fn on_step(
        mut self,
        hook: impl Fn(&super::FileStep<'_>) -> std::io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.step_hook = Some(Arc::new(hook));
        self
    }

    /// Builds the sink without any I/O.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn build(self) -> Result<FileSink<R>, FileSinkError> {
        check_local(&self.root).map_err(|_| FileSinkError::Url)?;
        let settings = Settings {
            extension: self.extension.parse()?,
            encode: self.encode,
            route: self.route,
            partition: self.partition,
            record_size: self.record_size,
            file_bytes: self.file_bytes.unwrap_or(u64::MAX),
            buffer_bytes: check_range("buffer_bytes", self.buffer_bytes, MAX_BUFFER_BYTES)?,
            max_record_bytes: check_range(
                "max_record_bytes",
                self.max_record_bytes.unwrap_or(DEFAULT_MAX_RECORD_BYTES),
                MAX_RECORD_BYTES,
            )?,
            max_targets: check_range("max_targets", self.max_targets, MAX_TARGETS)?,
        };
        Ok(FileSink { settings: Arc::new(settings), disk: Arc::new(Disk::new(self.root, self.step_hook)) })
    }
}

impl<R: Send + 'static> IntoSink for FileSinkBuilder<R> {
    type Sink = FileSink<R>;

    fn into_sink(mut self, context: &SinkContext) -> Result<FileSink<R>, Cause> {
        // A dead letter holds a record that may have been rejected for its size.
        let expects_large_records = context.is_dead_letters || context.has_large_records;
        if expects_large_records {
            self.max_record_bytes.get_or_insert(MAX_RECORD_BYTES);
        }
        self.build().map_err(Cause::new)
    }
}

fn check_range(key: &'static str, value: usize, max: usize) -> Result<usize, FileSinkError> {
    if (1..=max).contains(&value) { Ok(value) } else { Err(FileSinkError::OutOfBounds { key, max }) }
}

/// The options of a [`FileSinkBuilder`] that only tests need.
pub trait FileSinkTuning: Sized {
    /// Sets the write buffer size, 1 to [`MAX_BUFFER_BYTES`]. A buffer may exceed it by one record, and a second buffer
    /// may be in flight.
    #[must_use]
    fn buffer_bytes(self, bytes: usize) -> Self;
}

impl<R> FileSinkTuning for FileSinkBuilder<R> {
    fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratified_runtime::author::NameError;

    fn raw() -> FileSinkBuilder<Vec<u8>> {
        FileSink::raw("out", "t".parse().unwrap())
    }

    #[test]
    fn settings_are_accepted_only_within_their_bounds() {
        type Set = fn(FileSinkBuilder<Vec<u8>>, usize) -> FileSinkBuilder<Vec<u8>>;
        let settings: [(&str, usize, Set); 3] = [
            ("buffer_bytes", MAX_BUFFER_BYTES, FileSinkBuilder::buffer_bytes),
            ("max_record_bytes", MAX_RECORD_BYTES, FileSinkBuilder::max_record_bytes),
            ("max_targets", MAX_TARGETS, FileSinkBuilder::max_targets),
        ];
        for (key, max, set) in settings {
            for (value, is_valid) in [(0, false), (1, true), (max, true), (max + 1, false)] {
                let error = set(raw(), value).build().err();
                assert_eq!(error, (!is_valid).then_some(FileSinkError::OutOfBounds { key, max }), "{key} {value}");
            }
        }
    }

    #[test]
    fn only_an_unset_record_limit_is_raised_for_dead_letters() {
        let dead_letters = SinkContext::new("job".parse().unwrap(), true);
        let limit = |builder: FileSinkBuilder<_>| builder.into_sink(&dead_letters).unwrap().settings.max_record_bytes;
        assert_eq!(limit(raw()), 64 << 20);
        assert_eq!(limit(raw().max_record_bytes(1 << 20)), 1 << 20);
    }

    #[test]
    fn an_extension_with_a_dot_is_rejected() {
        assert_eq!(raw().extension("tar.gz").build().err(), Some(FileSinkError::Name(NameError::Extension)));
    }
}
