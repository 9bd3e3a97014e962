//! The committer, which publishes or removes staged objects.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};
use ratified_runtime::{
    ClientName, Committed, SinkCommitter, SinkError, TxnContext, TxnId,
    author::Claims,
    spi::{Found, Newest, not_as_staged},
};

use super::{
    backend::{Backend, OBJECT},
    handle::{ObjectFile, ObjectHandle},
    names::{Layout, ObjectKey},
};

const INSPECTIONS_IN_FLIGHT: usize = 8;

/// Publishes or removes staged objects.
#[derive(Clone)]
pub struct ObjectCommitter {
    backend: Arc<dyn Backend>,
    layout: Layout,
}

impl fmt::Debug for ObjectCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectCommitter").finish_non_exhaustive()
    }
}

#[async_trait]
impl SinkCommitter for ObjectCommitter {
    type Handle = ObjectHandle;

    /// Returns [`Committed::Already`] only if every object is already published as it was staged.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] names a missing or altered object, or a permanent store error. Other errors are retried.
    async fn commit(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<Committed, SinkError> {
        let mut handle = handle.clone();
        if let Some(manifest) = handle.manifest {
            match manifest.read(&*self.backend, &self.layout, txn).await? {
                Some(files) => handle.files = files,
                // The manifest is gone, and every object is published. A crash may have left the empty staging folder.
                None => return self.backend.discard(txn, None).await.map(|()| Committed::Already),
            }
        }
        // Inspect all objects before publishing any. A foreign object at one key then stops the whole commit.
        let found = self.inspect_all(txn, &handle).await?;
        let mut committed = Committed::Already;
        for (index, (file, is_visible)) in handle.files.iter().zip(found).enumerate() {
            // `reveal` publishes the object. It returns false if another committer was first.
            if !is_visible && self.backend.reveal(txn, file, index).await? {
                committed = Committed::Now;
            }
        }
        if !handle.files.is_empty() {
            // Makes the commit durable and cleans up. An earlier attempt may have published everything and then died.
            self.backend.settle(txn, &handle).await?;
        }
        Ok(committed)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&ObjectHandle>) -> Result<(), SinkError> {
        self.backend.discard(txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.backend.staged(client).await
    }

    /// Lists the prefix. Clients are identified by the checksum in the keys, so two clients with equal checksums count
    /// as one.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let mut newest = Newest::default();
        let mut visit = |key: &str, _| {
            newest.extend(ObjectKey::parse(key).filter(|key| key.is_of(&self.layout, client)).map(|key| key.txn_id()));
            // The listing may skip ids that are too old to be among the newest.
            newest.floor()
        };
        let is_complete = self.backend.visit_keys(&mut visit).await?;
        Ok(is_complete.then(|| newest.into_ids()))
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        vec![self.backend.claims(client)]
    }
}

impl ObjectCommitter {
    pub(super) fn new(backend: Arc<dyn Backend>, layout: Layout) -> Self {
        Self { backend, layout }
    }

    async fn inspect_all(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<Vec<bool>, SinkError> {
        let inspections = handle.files.iter().map(|file| self.is_published(txn, file));
        stream::iter(inspections.collect::<Vec<_>>()).buffered(INSPECTIONS_IN_FLIGHT).try_collect().await
    }

    async fn is_published(&self, txn: &TxnContext, file: &ObjectFile) -> Result<bool, SinkError> {
        if !file.key.belongs_to(txn) {
            return Err(SinkError::rejected(format!("{} is not an object of {}", file.key, txn.txn_id)));
        }
        match self.backend.inspect(file).await? {
            Found::Missing => Ok(false),
            Found::Same => Ok(true),
            Found::Different(why) => Err(not_as_staged(&file.key, OBJECT, &why)),
        }
    }
}
