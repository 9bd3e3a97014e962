//! Storage for state that does not fit in a commit.

use std::path::Path;

use async_trait::async_trait;

use crate::error::Cause;

/// Holds state snapshots and the index of finished files as immutable, named objects.
/// Names consist of `A-Z a-z 0-9 . _ -`.
///
/// Jobs with different names may share a store. Mark an outage with [`Cause::temporary`].
#[async_trait]
pub trait StateStore: Send + Sync + 'static {
    /// Stores an object durably, replacing any of that name atomically.
    ///
    /// # Errors
    /// The checkpoint is not committed.
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause>;

    /// Like [`put`](Self::put), for an object that is needed only if this client's next commit succeeds. A store may
    /// write it in the transaction that decides that commit. The default calls `put`.
    ///
    /// # Errors
    /// As for `put`.
    async fn put_for_commit(&self, client: &str, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let _ = client;
        self.put(name, bytes).await
    }

    /// Reads an object. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// The job does not start.
    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause>;

    /// Lists the names of all objects, in any order.
    ///
    /// # Errors
    /// Errors are logged, and the cleanup is repeated after the next snapshot.
    async fn list(&self) -> Result<Vec<String>, Cause>;

    /// Removes an object, if it exists.
    ///
    /// # Errors
    /// As for `list`.
    async fn delete(&self, name: &str) -> Result<(), Cause>;

    /// The directory that holds the objects, if they are local files.
    fn local_directory(&self) -> Option<&Path> {
        None
    }

    /// Whether the output can be restored without this store. The job then keeps some superseded snapshots, because a
    /// restored commit may refer to one. This is asked only of a
    /// [sink's own store](crate::spi::CapabilitiesExt::state_store), and assumed for any other. Default: `false`.
    fn outlives_restores(&self) -> bool {
        false
    }
}
