//! Records outside the destination how far a job without a disk has come.
//!
//! Such a job goes back with a restored destination. A file source would then skip, without a trace, the files that
//! were removed after the restored commit. So each commit is also noted in a hidden file beside the input. If that is
//! not writable, only a job that is running during the restore can note it, in the destination.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use ratified_protocol::TxnId;
use uuid::Uuid;

use crate::{commit::Notes, connector::erased::Position, error::Cause, job::StateStore, redact::escaped};

const VERSION: u8 = 1;

/// A commit that was visible, and its encoded source position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) struct Reached {
    pub(in crate::job) txn: TxnId,
    pub(in crate::job) position: Vec<u8>,
}

impl Reached {
    /// `version u8  txnId (16 bytes)  position`
    fn encode(&self) -> Vec<u8> {
        [&[VERSION], &self.txn.as_bytes()[..], &self.position].concat()
    }

    /// `None` for a file that a crash has cut short.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (id, position) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        Some(Self { txn: TxnId::from_bytes(*id).ok()?, position: position.to_vec() })
    }
}

pub(in crate::job) struct Witness {
    dir: PathBuf,
    /// The job's prefix in a state store, which is also a valid file name.
    prefix: String,
    store: Option<Arc<dyn StateStore>>,
    seen: Mutex<Seen>,
    has_warned: AtomicBool,
}

#[derive(Default)]
struct Seen {
    /// A random id in the job's commits. It separates jobs of one name that share the input but not the destination.
    deployment: u32,
    reached: Option<Reached>,
}

impl Witness {
    pub(in crate::job) fn new(dir: PathBuf, prefix: String, store: Option<Arc<dyn StateStore>>) -> Self {
        Self { dir, prefix, store, seen: Mutex::default(), has_warned: AtomicBool::new(false) }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, deployment: u32) -> PathBuf {
        self.dir.join(format!(".{}.{deployment:08x}", self.prefix))
    }

    fn name_in_store(&self) -> String {
        format!("{}.restored", self.prefix)
    }

    pub(in crate::job) fn identify(&self, notes: &mut Notes) {
        self.seen().deployment = *notes.deployment.get_or_insert_with(|| Uuid::new_v4().as_fields().0);
    }

    pub(in crate::job) async fn record(&self, txn: TxnId, position: &Position) {
        let Ok(position) = position.encode() else { return };
        let reached = Reached { txn, position };
        let content = reached.encode();
        self.seen().reached = Some(reached);
        let dir = self.dir.clone();
        let path = self.path(self.seen().deployment);
        let written = tokio::task::spawn_blocking(move || replace(&dir, &path, &content)).await;
        if let Err(error) = written.map_err(io::Error::other).flatten()
            && !self.has_warned.swap(true, Relaxed)
        {
            tracing::warn!(
                dir = %escaped(self.dir.display()), error = %escaped(&error),
                "cannot note commits beside the input, so a restore of the destination goes unnoticed while the job is \
                 stopped; make that directory writable, or give a DirectorySource an index_dir that every host of the \
                 job has"
            );
        }
    }

    /// Called when a running job finds that its destination was restored.
    pub(in crate::job) async fn record_restore(&self) {
        let reached = self.seen().reached.clone();
        let Some((store, reached)) = self.store.as_ref().zip(reached) else { return };
        if let Err(error) = store.put(&self.name_in_store(), reached.encode()).await {
            tracing::error!(
                error = %escaped(&error),
                "cannot record the restore; restore any removed input files before the next start"
            );
        }
    }

    /// The newest commit that any copy of this deployment has noted.
    pub(in crate::job) async fn newest(&self, notes: &Notes) -> Result<Option<Reached>, Cause> {
        let stored = match &self.store {
            Some(store) => store.get(&self.name_in_store()).await?,
            None => None,
        };
        let path = notes.deployment.map(|deployment| self.path(deployment));
        let local = tokio::task::spawn_blocking(move || fs::read(path?).ok()).await.map_err(Cause::new)?;
        let noted = [stored, local].into_iter().flatten().filter_map(|bytes| Reached::decode(&bytes));
        Ok(noted.max_by_key(|reached| reached.txn))
    }
}

/// Nothing is synced: an older note only notices fewer restores.
fn replace(dir: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = tempfile::Builder::new().make_in(dir, |path: &Path| fs::File::create_new(path))?;
    file.write_all(content)?;
    file.persist(path).map(drop).map_err(|failed| failed.error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_these_bytes() {
        let reached = Reached { txn: "01920000-0000-7000-8000-000000000001".parse().unwrap(), position: vec![7] };
        let bytes = [1, 1, 0x92, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 1, 7];
        assert_eq!((reached.encode(), Reached::decode(&bytes)), (bytes.to_vec(), Some(reached)));
        assert_eq!(Reached::decode(&bytes[..9]), None);
    }
}
