//! An exactly-once sink for S3-compatible stores and local directories. It writes [`JsonLines`], Parquet (feature
//! `parquet`) or a custom [`Format`], in one or more files per transaction and target.
//!
//! ```text
//! <prefix>/<target>/[<key>=<value>/...]<slot>-<txn id>-<client crc32>-<number>.jsonl    committed
//! <prefix>/_ratified/<client>/<txn id>/<number>                      staged; not for readers
//! <prefix>/_ratified/.claims/<client>/_<key>                         a job's owner and last commit
//! <prefix>/_ratified/.state/<name>                                   large state of a job without a disk
//! ```
//!
//! [`InBucket`] lets the file sources read a bucket.
//!
//! Sorting a target's keys gives its output in order. Files are rolled by [size](ObjectStoreSinkBuilder::file_bytes)
//! and [age](ObjectStoreSinkBuilder::file_age).
//!
//! On S3, each file is a multipart upload that stays invisible until `commit` completes it. A marker under `_ratified/`
//! lets the next start abort uploads left by a crash. The object's size and `ratified-mark` metadata prove the commit.
//! A file list that is too long for the handle is staged as a manifest. Once that is removed, keys and sizes are the
//! proof. In a local directory, files are synced and then renamed, and their length and checksum are the proof.
//!
//! # Requirements
//!
//! * The store keeps an upload's metadata and lists objects as soon as they are written. Azure is not supported.
//! * Committed objects stay in place until their transaction is acknowledged.
//! * A lifecycle rule for incomplete uploads waits longer than the job or its coordinator can be down.
//! * Readers accept that a transaction's objects appear one at a time.
//!
//! See `docs/connectors/object-stores.md` in the repository for bucket setup and limits.
//!
//! ```no_run
//! # use ratified_object_store::{JsonLines, ObjectStoreSink, store};
//! # #[derive(serde::Serialize)] struct Order { id: u64 }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let bucket = store::aws::AmazonS3Builder::from_env().with_bucket_name("lake").build()?;
//! let sink = ObjectStoreSink::<Order>::multipart(bucket, "orders".parse()?, JsonLines::new()).prefix("shop").build()?;
//! # let _ = sink; Ok(()) }
//! ```
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "parquet")]
pub mod arrow;
mod backend;
mod bucket;
mod claims;
#[cfg(feature = "parquet")]
mod columns;
mod committer;
mod config;
mod errors;
mod format;
mod grouped;
mod handle;
mod listing;
mod local;
mod manifest;
mod multipart;
mod names;
mod read;
mod route;
mod shown;
#[cfg(feature = "parquet")]
mod source;
mod staging;
mod state;
#[cfg(test)]
mod tests;
mod writer;

use std::{fmt, sync::Arc};

use async_trait::async_trait;

use self::{backend::Backend, config::Settings};
use ratified_runtime::{
    RecordSize, SinkError, TwoPhaseSink,
    author::Capabilities,
    spi::{BlockFormat, SinkRecordHooks},
};

/// The version of the `object_store` crate that this sink uses.
pub use ::object_store as store;

pub(crate) use self::backend::ObjectStep;
#[cfg(feature = "parquet")]
pub use self::columns::{DEFAULT_ROW_GROUP_BYTES, MAX_ROW_GROUP_BYTES, Parquet};
#[cfg(feature = "parquet")]
pub use self::source::{ArrowFormat, IntoBatches, ParquetSource};
pub use self::{
    bucket::{InBucket, s3_from_env},
    config::{
        DEFAULT_FILE_AGE, DEFAULT_FILE_BYTES, DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_FILES, DEFAULT_MAX_TARGETS,
        DEFAULT_PART_BYTES, MAX_FILE_BYTES, MAX_FILES, MAX_PART_BYTES, MAX_TARGETS, MIN_PART_BYTES,
        ObjectStoreSinkBuilder, ObjectStoreSinkError,
    },
    format::{DEFAULT_MAX_RECORD_BYTES, Encoder, Format, JsonLines},
    handle::MAX_HANDLE_BYTES,
    listing::MAX_LISTED_OBJECTS,
    read::{CommittedObject, committed_objects},
    state::ObjectStateStore,
};

pub mod spi;
pub(crate) use self::{committer::ObjectCommitter, handle::ObjectHandle, writer::ObjectWriter};

/// Writes records to an object store exactly once. See the [module](self) for the layout and its assumptions.
///
/// A job keeps its owner and its last commit under `<prefix>/_ratified/.claims/<client>/`. Each checkpoint adds three
/// listings of that folder, two small writes and two deletions. If the program names another bucket, prefix or target,
/// the job continues there, and reports the earlier destination and position.
///
/// At startup, the sink lists the prefix to detect output that the coordinator does not know. On S3, it steps over
/// foreign keys such as `a//b`, and after 100,000 keys skips to each target's newest objects. Wrapped stores
/// (`PrefixStore`) and directory buckets cannot skip. They list everything, and such a key disables the check with a
/// warning.
///
/// Raise `open_deadline` if that listing times out.
///
/// # Store settings
///
/// * In a versioned bucket, expire noncurrent versions and delete markers under `_ratified/`, or its listings become
///   slow.
/// * On a store without `DeleteObjects`, such as the S3 endpoint of Google Cloud Storage, set
///   `with_disable_bulk_delete(true)`.
/// * Set timeouts and retries on the store client. For a long job, give it a role instead of a fixed session token.
///
/// Some stores return status 500 forever for an aborted upload, which stalls the job. If the upload is gone, delete
/// `_ratified/<client>/<txn id>/<number>`. The job then reports that its staged data is lost, and names the remedy.
pub struct ObjectStoreSink<R> {
    settings: Arc<Settings<R>>,
    backend: Arc<dyn Backend>,
}

impl<R> Clone for ObjectStoreSink<R> {
    fn clone(&self) -> Self {
        Self { settings: self.settings.clone(), backend: self.backend.clone() }
    }
}

impl<R> fmt::Debug for ObjectStoreSink<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStoreSink").field("layout", &self.settings.layout).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for ObjectStoreSink<R> {
    type Record = R;
    type Handle = ObjectHandle;
    type Writer = ObjectWriter<R>;
    type Committer = ObjectCommitter;

    fn capabilities(&self) -> Capabilities {
        let place = self.backend.place();
        let destination = match self.settings.route.only_target() {
            Some(target) => format!("target {target} in {place}"),
            None => place.to_string(),
        };
        let hint = self.settings.format.checkpoint_hint();
        let backend = self.backend.clone();
        let check = move |client| {
            let claims = backend.claims(&client);
            async move { claims.probe().await }
        };
        let mut capabilities =
            Capabilities::default().place(place).destination(destination).checkpoint_hint(hint).start_check(check);
        capabilities.targets.extend(self.settings.route.only_target().map(ToString::to_string));
        let format = self.settings.format.clone();
        self.backend.with_state_store(capabilities.record_content(move |record| format.record_content(record)))
    }

    async fn writer(&self) -> Result<ObjectWriter<R>, SinkError> {
        Ok(ObjectWriter::new(self.settings.clone(), self.backend.clone()))
    }

    async fn committer(&self) -> Result<ObjectCommitter, SinkError> {
        Ok(ObjectCommitter::new(self.backend.clone(), self.settings.layout.clone()))
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<R: Send + 'static> SinkRecordHooks<R> for ObjectStoreSink<R> {
    fn record_size(&self, record: &R) -> Option<RecordSize> {
        self.settings.format.record_size(record)
    }

    /// A *block* is many records, encoded as they are read. It goes to one file, so all must share a `fixed` folder.
    fn block_format(&self) -> Option<BlockFormat<R>> {
        let route = &self.settings.route;
        self.settings.format.block_format().filter(|_| route.fixed().is_some() && route.split.is_none())
    }
}
