//! The interface between the sink and a kind of store. A [`Backend`] stages a file invisibly, publishes it, removes it
//! and lists existing files. `multipart.rs` implements it for S3, and `local.rs` for a local directory.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::ObjectStore;
use ratified_runtime::{
    ClientName, SinkError, TxnContext, TxnId,
    author::{Capabilities, Claims},
    spi::Found,
};
use tokio::sync::OnceCell;

use super::{
    handle::{ObjectFile, ObjectHandle, Staged},
    listing::Visit,
    names::ObjectKey,
};

/// The word for a staged file in error messages.
pub(super) const OBJECT: &str = "object";

/// A store operation that is about to happen; see `ObjectStoreSinkBuilder::on_step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ObjectStep<'a> {
    /// An upload or a staged file is created.
    Create {
        /// The key that the object will have.
        key: &'a str,
    },
    /// The marker that names an upload is written.
    PutMarker {
        /// The key that the object will have.
        key: &'a str,
    },
    /// A part is staged.
    PutPart {
        /// The key that the object will have.
        key: &'a str,
        /// The part number, starting at 0.
        part: usize,
    },
    /// A staged file's directory is synced. Local directories only.
    Seal {
        /// The key that the object will have.
        key: &'a str,
    },
    /// A commit publishes an object.
    Reveal {
        /// Its key.
        key: &'a str,
        /// Its position among the transaction's objects. All earlier ones are already published.
        index: usize,
    },
    /// A commit cleans up its staging folder.
    Settle {
        /// The transaction.
        txn_id: TxnId,
    },
    /// An abort removes staged data.
    Discard {
        /// The transaction.
        txn_id: TxnId,
    },
    /// An abort removes the marker of an upload that it has ended.
    RemoveMarker {
        /// The key of the marker.
        key: &'a str,
    },
}

/// A hook that is called before each step. If it returns an error, the step fails with that error.
pub(super) type StepHook = Arc<dyn Fn(&ObjectStep<'_>) -> io::Result<()> + Send + Sync>;

#[derive(Clone, Default)]
pub(super) struct Steps(pub(super) Option<StepHook>);

impl Steps {
    pub(super) fn pass(&self, step: &ObjectStep<'_>) -> Result<(), SinkError> {
        self.0.as_ref().map_or(Ok(()), |hook| hook(step)).map_err(SinkError::indeterminate)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) key: ObjectKey,
    pub(super) client: ClientName,
    pub(super) content_type: Arc<str>,
}

#[async_trait]
pub(super) trait Backend: Send + Sync + 'static {
    fn place(&self) -> ratified_runtime::author::Place;

    /// Returns how many parts of a transaction may be in flight at once. With 1, parts arrive in order.
    fn max_parallel_parts(&self) -> usize;

    /// Begins to stage a file. The file can be found by its transaction id before it holds any data.
    async fn create(&self, place: &Place) -> Result<Box<dyn Upload>, SinkError>;

    /// Compares the object at the file's key with the staged file. An error does not imply that the object is missing.
    async fn inspect(&self, file: &ObjectFile) -> Result<Found, SinkError>;

    /// Publishes a file that `inspect` just found missing. Returns false if another committer published it first.
    async fn reveal(&self, txn: &TxnContext, file: &ObjectFile, index: usize) -> Result<bool, SinkError>;

    /// Makes a commit durable once all its files are visible, and removes its leftovers from the staging area.
    async fn settle(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<(), SinkError>;

    /// Removes everything that is staged under the transaction's id, including files that the handle does not list.
    async fn discard(&self, txn: &TxnContext, handle: Option<&ObjectHandle>) -> Result<(), SinkError>;

    /// Visits the keys that may be published objects. False if a foreign key made the listing incomplete.
    async fn visit_keys(&self, visit: Visit<'_>) -> Result<bool, SinkError>;

    /// Where manifests are kept. A `put` is atomic and durable.
    fn store(&self) -> &dyn ObjectStore;

    /// Returns the client's transactions that have staged data.
    async fn staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError>;

    /// The client's claim records. They are in the staging area, which readers already skip.
    fn claims(&self, client: &ClientName) -> Claims;

    fn with_state_store(&self, capabilities: Capabilities) -> Capabilities; // Lets a job keep its state in this store.
}

#[async_trait]
pub(super) trait Upload: Send + Sync {
    /// Stages a part. All parts but the last have the same length.
    async fn put(&self, part: usize, data: Bytes) -> Result<(), SinkError>;

    /// Called after the last part's `put`, to release a file descriptor early.
    async fn close(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Makes the parts durable. Called after the last `put`.
    async fn seal(&self, crc32: u32) -> Result<Staged, SinkError>;
}

/// An upload that is created when its first part arrives, from whichever task.
pub(super) struct LazyUpload {
    backend: Arc<dyn Backend>,
    place: Place,
    upload: OnceCell<Box<dyn Upload>>,
}

impl LazyUpload {
    pub(super) fn new(backend: Arc<dyn Backend>, place: Place) -> Self {
        Self { backend, place, upload: OnceCell::new() }
    }

    pub(super) fn key(&self) -> &ObjectKey {
        &self.place.key
    }

    pub(super) async fn created(&self) -> Result<&dyn Upload, SinkError> {
        self.upload.get_or_try_init(|| self.backend.create(&self.place)).await.map(|upload| &**upload)
    }
}

pub(super) fn staged_elsewhere(key: &ObjectKey) -> SinkError {
    SinkError::rejected(format!("{key} was staged in another kind of store; configure the original store"))
}
