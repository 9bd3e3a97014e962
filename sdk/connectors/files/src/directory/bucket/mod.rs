//! A bucket as the backend of a directory source.
//!
//! An object is complete when it is listed, and is never renamed or appended to. So its whole key identifies it, under
//! any glob, and its ETag shows a change. Each is downloaded to a temporary file, which the decoders read like any
//! other.

pub(crate) mod client;
mod downloads;
mod keys;
pub(crate) mod listing;
pub(crate) mod objects;
mod tables;

use std::{fs::File, time::SystemTime};

use async_trait::async_trait;
use ratified_runtime::Cause;

/// The most objects that the glob of a [`DirectorySource`](crate::DirectorySource) may match in a bucket at one time.
pub const MAX_BUCKET_OBJECTS: usize = 1_000_000;

/// The requests of a directory source to a bucket. Mark an outage or throttling with [`Cause::temporary`].
#[async_trait]
pub trait Bucket: Send + Sync + 'static {
    /// Visits the objects at any depth below a folder, until `visit` returns `false`. Returns the keys that the client
    /// lists without their metadata, such as `a//b`.
    async fn list(
        &self,
        folder: &str,
        visit: &mut (dyn FnMut(BucketObject) -> bool + Send),
    ) -> Result<Vec<String>, Cause>;

    /// The object with this key. `None` also if the client cannot request the key.
    async fn find(&self, key: &str) -> Result<Option<BucketObject>, Cause>;

    /// Writes an object to an empty file. `None` if it is gone, has another ETag, or cannot be requested.
    ///
    /// Mark an object that only its own state makes unreadable, such as an archived one, with
    /// [`Cause::invalid_record`]. Report a denial as an `io::Error` of the kind `PermissionDenied`.
    async fn download(&self, key: &str, etag: Option<&str>, file: &File) -> Result<Option<BucketObject>, Cause>;

    /// Whether the client has the permissions to download this object.
    async fn may_download(&self, _key: &str) -> Result<bool, Cause> {
        Ok(false)
    }
}

/// An object as a listing shows it.
#[derive(Debug, Clone)]
pub struct BucketObject {
    /// The whole key.
    pub key: String,
    /// In bytes.
    pub size: u64,
    /// The time of the upload.
    pub modified: SystemTime,
    /// With or without quotes.
    pub etag: Option<String>,
}
