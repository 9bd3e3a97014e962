//! Durable staging outside the destination.
//!
//! ```text
//! <directory>/<client>/<txn id>.<tag>                 all frames of a transaction
//! spool.<hash of the client>.<txn id>.<tag>.<index>   one frame, in a store
//! ```

mod file;
mod frames;

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_protocol::{ClientName, TxnId};
use siphasher::sip128::SipHasher13;

pub use self::file::SpoolFile;
pub(crate) use self::frames::{FrameReader, FrameWriter};
use super::{at, blocking, sync_dir};
use crate::{
    connector::StateStore,
    disk::if_found,
    error::{Cause, SinkError},
};

/// The storage of a [write-ahead](crate::direct::Direct::write_ahead) sink. It must survive a crash, and every process
/// that may finish a transaction must see it. Sinks and clients may share one.
#[derive(Clone)]
pub struct Spool(Storage);

#[derive(Clone)]
enum Storage {
    Directory(PathBuf),
    Store(Arc<dyn StateStore>),
}

/// Identifies the frames of one sink's transaction. The random `tag` separates sinks that share a spool.
#[derive(Debug, Clone)]
pub(crate) struct SpoolName {
    pub(crate) client: ClientName,
    pub(crate) txn: TxnId,
    pub(crate) tag: u32,
}

impl SpoolName {
    fn path(&self, root: &Path) -> PathBuf {
        root.join(self.client.as_str()).join(format!("{}.{:08x}", self.txn, self.tag))
    }

    fn object(&self, index: u32) -> String {
        format!("{}{}.{:08x}.{index}", object_prefix(&self.client), self.txn, self.tag)
    }
}

/// A store allows fewer characters than a client name has.
fn object_prefix(client: &ClientName) -> String {
    format!("spool.{:032x}.", SipHasher13::new().hash(client.as_str().as_bytes()).as_u128())
}

fn txn_and_tag(name: &str) -> Option<(TxnId, u32)> {
    let mut parts = name.split('.');
    Some((parts.next()?.parse().ok()?, u32::from_str_radix(parts.next()?, 16).ok()?))
}

fn store_error(cause: Cause) -> SinkError {
    if cause.is_temporary() { SinkError::indeterminate(cause) } else { SinkError::unusable(cause) }
}

impl Spool {
    pub(crate) fn local_directory(&self) -> Option<&Path> {
        match &self.0 {
            Storage::Directory(root) => Some(root),
            Storage::Store(store) => store.local_directory(),
        }
    }

    /// Spools to files below this directory, which is created with the first transaction.
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        Self(Storage::Directory(path.into()))
    }

    /// Spools to objects of about 2 MiB, for example in an `ObjectStateStore`.
    pub fn store(store: impl StateStore) -> Self {
        Self(Storage::Store(Arc::new(store)))
    }

    pub(crate) fn create(&self, name: SpoolName) -> FrameWriter {
        FrameWriter::new(self.0.clone(), name)
    }

    /// Reads the frames whose count and checksum a [`FrameWriter`] returned.
    pub(crate) fn open(&self, name: SpoolName, count: u32, checksum: u32) -> FrameReader {
        FrameReader::new(self.0.clone(), name, count, checksum)
    }

    pub(crate) async fn txns(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let mut txns: Vec<_> = self.list(client).await?.into_iter().map(|(_, (txn, _))| txn).collect();
        txns.sort_unstable();
        txns.dedup();
        Ok(txns)
    }

    pub(crate) async fn remove(&self, name: SpoolName, count: u32) -> Result<(), SinkError> {
        match &self.0 {
            Storage::Directory(root) => {
                let path = name.path(root);
                blocking(move || SpoolFile::remove(&path)).await
            }
            Storage::Store(store) => delete(&**store, (0..count).map(|index| name.object(index)).collect()).await,
        }
    }

    /// Removes the client's transactions whose id and tag match, and makes all earlier removals durable.
    pub(crate) async fn remove_all(
        &self,
        client: &ClientName,
        matches: impl Fn(TxnId, u32) -> bool + Send,
    ) -> Result<(), SinkError> {
        let listed = self.list(client).await?.into_iter();
        let names: Vec<_> = listed.filter(|(_, (txn, tag))| matches(*txn, *tag)).map(|(name, _)| name).collect();
        let directory = match &self.0 {
            Storage::Directory(root) => root.join(client.as_str()),
            Storage::Store(store) => return delete(&**store, names).await,
        };
        blocking(move || {
            names.iter().try_for_each(|name| SpoolFile::remove(&directory.join(name)))?;
            if directory.exists() {
                sync_dir(&directory)?;
            }
            Ok(())
        })
        .await
    }

    /// The names of the client's files or objects, each with its transaction id and tag.
    async fn list(&self, client: &ClientName) -> Result<Vec<(String, (TxnId, u32))>, SinkError> {
        let (prefix, names) = match &self.0 {
            Storage::Directory(root) => {
                let directory = root.join(client.as_str());
                (String::new(), blocking(move || file_names(&directory)).await?)
            }
            Storage::Store(store) => (object_prefix(client), store.list().await.map_err(store_error)?),
        };
        Ok(names.into_iter().filter_map(|name| txn_and_tag(name.strip_prefix(&prefix)?).map(|id| (name, id))).collect())
    }
}

fn file_names(directory: &Path) -> Result<Vec<String>, SinkError> {
    let entries = if_found(fs::read_dir(directory)).map_err(at("list", directory))?.into_iter().flatten();
    entries.map(|entry| Ok(entry.map_err(at("list", directory))?.file_name().to_string_lossy().into_owned())).collect()
}

async fn delete(store: &dyn StateStore, names: Vec<String>) -> Result<(), SinkError> {
    for name in names {
        store.delete(&name).await.map_err(store_error)?;
    }
    Ok(())
}

impl fmt::Debug for Spool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Storage::Directory(path) => f.debug_tuple("Spool").field(path).finish(),
            Storage::Store(_) => f.debug_tuple("Spool").finish_non_exhaustive(),
        }
    }
}
