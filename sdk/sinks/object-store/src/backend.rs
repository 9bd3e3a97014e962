//! What a store must offer: stage a file unseen, show it, remove it, and say what is there.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::ObjectStore;
use ratified_runtime::{Capabilities, Claims, ClientName, SinkError, TxnContext, TxnId, author::Found};
use tokio::sync::OnceCell;

use super::{
    handle::{ObjectFile, ObjectHandle, Staged},
    listing::Visit,
    names::ObjectKey,
};

/// What is staged here, in texts.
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
        /// The number of objects that this commit has already published.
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

/// Is told each step; an error is taken for the step's own.
pub(super) type Watch = Arc<dyn Fn(&ObjectStep<'_>) -> io::Result<()> + Send + Sync>;

/// The steps of a sink and who watches them.
#[derive(Clone, Default)]
pub(super) struct Steps(Option<Watch>);

impl Steps {
    pub(super) fn new(watch: Option<Watch>) -> Self {
        Self(watch)
    }

    pub(super) fn pass(&self, step: &ObjectStep<'_>) -> Result<(), SinkError> {
        self.0.as_ref().map_or(Ok(()), |watch| watch(step)).map_err(SinkError::indeterminate)
    }
}

/// A file that is to be staged.
#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) key: ObjectKey,
    pub(super) client: ClientName,
    pub(super) content_type: Arc<str>,
}

/// One kind of store.
#[async_trait]
pub(super) trait Backend: Send + Sync + 'static {
    /// Where everything of the sink is.
    fn place(&self) -> ratified_runtime::Place;

    /// How many parts of a transaction may be on their way at once, at most. With one they arrive in order.
    fn max_parallel_parts(&self) -> usize;

    /// Begins to stage a file, so that it can be found by its transaction before it holds anything.
    async fn create(&self, place: &Place) -> Result<Box<dyn Upload>, SinkError>;

    /// How what is at the key of a file compares to it. A look that fails says nothing.
    async fn look(&self, file: &ObjectFile) -> Result<Found, SinkError>;

    /// Makes a file visible that was not a moment ago; false if somebody else did.
    async fn reveal(&self, txn: &TxnContext, file: &ObjectFile, index: usize) -> Result<bool, SinkError>;

    /// All files of a commit are visible: makes that last, and removes what is left in the staging area.
    async fn settle(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<(), SinkError>;

    /// Removes all that is staged under this id, known by the handle or not.
    async fn discard(&self, txn: &TxnContext, handle: Option<&ObjectHandle>) -> Result<(), SinkError>;

    /// Visits the keys that may be published objects. False if a foreign key made the listing incomplete.
    async fn visit_keys(&self, visit: Visit<'_>) -> Result<bool, SinkError>;

    /// Where manifests are kept. A `put` is atomic and durable.
    fn store(&self) -> &dyn ObjectStore;

    /// The transactions of a client that have something staged.
    async fn staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError>;

    /// The client's claim records. They are in the staging area, which readers already skip.
    fn claims(&self, client: &ClientName) -> Claims;

    /// Adds the state store that lies beside the output.
    fn with_state_store(&self, capabilities: Capabilities) -> Capabilities;
}

/// A file being staged.
#[async_trait]
pub(super) trait Upload: Send + Sync {
    /// Stages a part. All but the last have one length.
    async fn put(&self, part: usize, data: Bytes) -> Result<(), SinkError>;

    /// Called after the last part's `put`, to release a file descriptor early.
    async fn close(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// All parts were put: makes them last.
    async fn seal(&self, crc32: u32) -> Result<Staged, SinkError>;
}

/// An upload that is begun by its first part, whichever task brings it.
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

    pub(super) async fn put(&self, part: usize, data: Bytes) -> Result<(), SinkError> {
        self.begun().await?.put(part, data).await
    }

    pub(super) async fn close(&self) -> Result<(), SinkError> {
        self.begun().await?.close().await
    }

    pub(super) async fn seal(&self, crc32: u32) -> Result<Staged, SinkError> {
        self.begun().await?.seal(crc32).await
    }

    async fn begun(&self) -> Result<&dyn Upload, SinkError> {
        self.upload.get_or_try_init(|| self.backend.create(&self.place)).await.map(|upload| &**upload)
    }
}

pub(super) fn staged_elsewhere(key: &ObjectKey) -> SinkError {
    SinkError::rejected(format!("{key} was staged in another kind of store; configure the original store"))
}
