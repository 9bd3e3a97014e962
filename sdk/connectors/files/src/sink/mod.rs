//! An exactly-once file sink: JSON lines or raw bytes, one file per transaction and target.
//!
//! ```text
//! <root>/<target>-<slot>-<txn id>-<client crc32>.jsonl                             committed
//! <root>/.staged/<client>/_<target>-<slot>-<txn id>-<client crc32>_jsonl.staged    staged
//! ```
//!
//! `pre_commit` syncs the staged files, and `commit` renames them into the root. A *target* is a named output, and the
//! *slot* is the index of the worker that wrote the file. Sorting a target's files by name gives its output in order. A
//! routing function chooses each record's target, and [`partition_by`](FileSinkBuilder::partition_by) its Hive
//! partition.
//!
//! * The root must be one file system with durable `fsync` and atomic renames across directories. The sink tests a
//!   rename before a client's first transaction.
//! * A committed file is the proof of its commit. Leave it in place until its transaction is acknowledged.
//! * A transaction's files appear one at a time. After a crash, the retried commit publishes the rest.
//! * On a case-insensitive file system, targets in one transaction must differ by more than case.
//!
//! ```
//! # use ratified::sinks::file::{FileSink, FileSinkError, TargetName};
//! # #[derive(serde::Serialize)] struct Order { id: u64, valid: bool }
//! # fn main() -> Result<(), FileSinkError> {
//! let orders: TargetName = "orders".parse()?;
//! let rejects: TargetName = "rejects".parse()?;
//! let sink = FileSink::json_lines("out", orders.clone())
//!     .route(move |order: &Order| if order.valid { orders.clone() } else { rejects.clone() })
//!     .build()?;
//! # let _ = sink; Ok(()) }
//! ```

// The path of one transaction:
//
// 1. Write. The writer buffers the encoded records of each file (`writer.rs`), and appends full buffers to hidden
//    files (`staged.rs`).
// 2. Prepare. `pre_commit` syncs the files and their directories. It fills the handle, which lists each file with its
//    length and checksum, so that any process can commit them (`handle.rs`).
// 3. Commit. The committer verifies every file, renames each into the root, and syncs the directories (`committer.rs`).
//    An abort removes the staged files instead.

pub(crate) mod committer;
pub(crate) mod config;
pub(crate) mod disk;
pub(crate) mod handle;
mod names;
mod read;
mod staged;
mod synced_files;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::{fmt, path::Path, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, TwoPhaseSink,
    author::{Capabilities, Place, claims_in_directory},
    job::StateDirectory,
    spi::{CapabilitiesExt as _, SinkRecordHooks},
};

use self::{
    config::{Route, Settings},
    disk::Disk,
};
pub use ratified_runtime::spi::{MAX_TARGET_CHARS, TargetName};

pub(crate) use self::disk::FileStep;
pub(crate) use self::{committer::FileCommitter, handle::FileHandle, writer::FileWriter};
pub use self::{
    config::{
        DEFAULT_BUFFER_BYTES, DEFAULT_MAX_RECORD_BYTES, DEFAULT_MAX_TARGETS, FileSinkBuilder, MAX_BUFFER_BYTES,
        MAX_RECORD_BYTES, MAX_TARGETS,
    },
    names::FileSinkError,
    read::{FilePart, parts, read_target},
};

/// The directory in the root for the state of jobs that keep it in their destination.
const STATE_DIR: &str = ".state";

/// Writes records to a directory exactly once. See the [module](self) for the layout and its assumptions.
pub struct FileSink<R> {
    settings: Arc<Settings<R>>,
    disk: Arc<Disk>,
}

impl<R> FileSink<R> {
    /// Returns the output directory.
    pub fn root(&self) -> &Path {
        &self.disk.root
    }
}

impl<R> Clone for FileSink<R> {
    fn clone(&self) -> Self {
        Self { settings: self.settings.clone(), disk: self.disk.clone() }
    }
}

impl<R> fmt::Debug for FileSink<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSink").field("root", &self.disk.root).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for FileSink<R> {
    type Record = R;
    type Handle = FileHandle;
    type Writer = FileWriter<R>;
    type Committer = FileCommitter;

    fn capabilities(&self) -> Capabilities {
        let root = &self.disk.root;
        let state = StateDirectory::new(root.join(STATE_DIR));
        // A new copy of a job checks that it can use the directory before it replaces the running copy.
        let disk = self.disk.clone();
        let start_check = move |client| {
            let claims = claims_in_directory(&disk.root, &client);
            async move { claims.probe().await }
        };
        let settings = self.settings.clone();
        let output_dir = root.clone();
        let capabilities = Capabilities::default()
            .place(Place::directory(root))
            .state_store(move || state.clone())
            .start_check(start_check)
            .record_content(move |record| settings.content_of(record))
            .has_files(move || read::has_files(output_dir.clone()));
        match &self.settings.route {
            Route::One(target) => capabilities.target(target.to_string()),
            Route::ByRecord(_) => capabilities,
        }
    }

    async fn writer(&self) -> Result<FileWriter<R>, SinkError> {
        Ok(FileWriter::new(self.settings.clone(), self.disk.clone()))
    }

    async fn committer(&self) -> Result<FileCommitter, SinkError> {
        Ok(FileCommitter { disk: self.disk.clone() })
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<R: Send + 'static> SinkRecordHooks<R> for FileSink<R> {
    fn record_size(&self, record: &R) -> Option<ratified_runtime::RecordSize> {
        self.settings.record_size.map(|size| size(record))
    }
}
