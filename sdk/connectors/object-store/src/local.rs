//! The backend for a local directory. A directory has no uploads that another process could complete, so files are
//! staged under other names and a commit renames them.

use std::{
    fs, io,
    path::{Path as FsPath, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{
    Error as StoreError, MultipartUpload, ObjectStore, PutMultipartOptions, local::LocalFileSystem, path::Path,
};
use ratified_runtime::{
    ClientName, SinkError, TxnContext, TxnId,
    author::{Capabilities, Claims, blocking, claims_in_directory, lost, sync_dir},
    spi::{
        CapabilitiesExt as _, FailedSync, FileError, Found, at, compare_file, not_as_staged, other_name, try_to_move,
    },
};
use tokio::sync::Mutex;

use super::{
    backend::{Backend, OBJECT, ObjectStep, Place, Steps, Upload, staged_elsewhere},
    errors::failed,
    handle::{ObjectFile, ObjectHandle, Staged},
    listing::Visit,
    names::{Folder, Layout, ObjectKey},
};

/// The name of an empty file that is renamed to test whether a commit's rename can succeed.
const PROBE: &str = "_ratified-probe";

/// A directory that outlives the process, shared by writers and committers.
pub(super) struct Local {
    disk: Arc<Disk>,
    layout: Layout,
    steps: Steps, // `pass` calls a hook, if one is set, which can fail the step.
}

struct Disk {
    store: LocalFileSystem,
    root: PathBuf,
    failed_sync: FailedSync,
}

impl Disk {
    /// Fails once a sync has failed. The kernel reports that only once, so a later sync would prove nothing.
    fn check_usable(&self) -> Result<(), SinkError> {
        self.failed_sync.check()
    }

    fn path(&self, path: &Path) -> Result<PathBuf, SinkError> {
        self.store.path_to_filesystem(path).map_err(failed("find", path))
    }

    /// Syncs a directory and its ancestors up to the root, because an earlier process may have created any of them and
    /// died before syncing. Skips missing directories.
    fn sync_up(&self, from: &FsPath) -> Result<(), FileError> {
        for dir in from.ancestors().take_while(|dir| dir.starts_with(&self.root)) {
            match sync_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Makes a commit or an abort durable. A failed sync makes this sink unusable.
    fn sync_outcome(&self, from: &FsPath) -> Result<(), SinkError> {
        self.sync_up(from).or_else(|error| self.failed_sync.classify(error))
    }

    /// Checks that a staged file can be renamed into the deepest existing folder of `key`.
    fn try_to_move(&self, layout: &Layout, client: &ClientName, key: &Path) -> Result<(), SinkError> {
        let staging = self.path(&layout.client_folder(client))?;
        let target = self.path(key)?;
        fs::create_dir_all(&staging).map_err(at("create", &staging)).map_err(permanent_or_retry)?;
        let Some(folder) = target.ancestors().skip(1).find(|folder| folder.is_dir()) else { return Ok(()) };
        try_to_move(&staging.join(PROBE), &folder.join(format!("{PROBE}-{client}"))).map_err(permanent_or_retry)
    }

    fn remove_folder(&self, folder: &FsPath) -> Result<(), SinkError> {
        match fs::remove_dir_all(folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at("remove", folder)(error).into()),
            _ => {}
        }
        // Sync even if the folder was missing: the process that removed it may have died before syncing.
        folder.parent().map_or(Ok(()), |parent| self.sync_outcome(parent))
    }
}

impl Local {
    pub(super) fn new(root: &FsPath, layout: Layout, steps: Steps) -> Result<Self, StoreError> {
        let store = LocalFileSystem::new_with_prefix(root)?.with_fsync(true);
        // The store resolves its root but does not expose it. `sync_up` compares paths with that resolved form.
        let root = store.path_to_filesystem(&Path::from("x"))?.parent().unwrap_or(root).to_owned();
        Ok(Self { disk: Arc::new(Disk { store, root, failed_sync: FailedSync::default() }), layout, steps })
    }

    /// The result of `reveal` for a staged file that is gone: another committer has renamed it, or it is lost.
    async fn published_by_another(&self, file: &ObjectFile) -> Result<bool, SinkError> {
        match self.inspect(file).await? {
            Found::Same => Ok(false),
            Found::Missing => Err(lost(&file.key)),
            Found::Different(why) => Err(not_as_staged(&file.key, OBJECT, &why)),
        }
    }
}

#[async_trait]
impl Backend for Local {
    fn place(&self) -> ratified_runtime::author::Place {
        ratified_runtime::author::Place::directory(&self.disk.root.join(self.layout.root().as_ref()))
    }

    fn max_parallel_parts(&self) -> usize {
        1
    }

    async fn create(&self, place: &Place) -> Result<Box<dyn Upload>, SinkError> {
        let key = &place.key;
        self.disk.check_usable()?;
        self.steps.pass(&ObjectStep::Create { key: &key.to_string() })?;
        let staged = key.staged(&place.client);
        let disk = self.disk.clone();
        let layout = self.layout.clone();
        let client = place.client.clone();
        let target = key.path();
        blocking(move || disk.try_to_move(&layout, &client, &target)).await?;
        let begun = self.disk.store.put_multipart_opts(&staged, PutMultipartOptions::default()).await;
        let upload = begun.map_err(failed("begin", &staged))?;
        let state = Mutex::new(Progress { next_part: 0, upload: Some(upload) });
        Ok(Box::new(LocalUpload {
            disk: self.disk.clone(),
            steps: self.steps.clone(),
            key: key.clone(),
            staged,
            state,
        }))
    }

    async fn inspect(&self, file: &ObjectFile) -> Result<Found, SinkError> {
        let Staged::File { crc32 } = file.staged else { return Err(staged_elsewhere(&file.key)) };
        let path = self.disk.path(&file.key.path())?;
        let bytes = file.bytes;
        blocking(move || Ok(compare_file(&path, bytes, crc32)?)).await
    }

    /// Publishes the file. Returns false if another committer has renamed it first.
    async fn reveal(&self, txn: &TxnContext, file: &ObjectFile, index: usize) -> Result<bool, SinkError> {
        let ObjectFile { key, bytes, staged: Staged::File { crc32 } } = file else {
            return Err(staged_elsewhere(&file.key));
        };
        let bytes = *bytes;
        let crc32 = *crc32;
        self.disk.check_usable()?;
        // A rename overwrites its target, so check for a foreign file as late as possible.
        match self.inspect(file).await? {
            Found::Missing => {}
            Found::Same => return Ok(false),
            Found::Different(why) => return Err(not_as_staged(key, OBJECT, &why)),
        }
        let staged = self.disk.path(&key.staged(&txn.client))?;
        let path = staged.clone();
        match blocking(move || Ok(compare_file(&path, bytes, crc32)?)).await? {
            Found::Same => {}
            Found::Different(why) => return Err(not_as_staged(key, OBJECT, &why)),
            Found::Missing => return self.published_by_another(file).await,
        }
        self.steps.pass(&ObjectStep::Reveal { key: &key.to_string(), index })?;
        let target = self.disk.path(&key.path())?;
        let is_first = index == 0;
        match blocking(move || put_in_place(&staged, &target, is_first)).await? {
            Moved::Now => Ok(true),
            Moved::NothingThere => self.published_by_another(file).await,
        }
    }

    async fn settle(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<(), SinkError> {
        self.steps.pass(&ObjectStep::Settle { txn_id: txn.txn_id })?;
        let mut folders = Vec::new();
        for file in &handle.files {
            let path = self.disk.path(&file.key.path())?;
            let folder = self.disk.path(&file.key.layout().txn_folder(&txn.client, txn.txn_id))?;
            folders.push((path, folder));
        }
        let disk = self.disk.clone();
        blocking(move || {
            disk.check_usable()?;
            // Sync even if all files were in place: the process that renamed them may have died before syncing.
            folders.sort_unstable_by(|a, b| a.0.parent().cmp(&b.0.parent()));
            folders.dedup_by(|a, b| a.0.parent() == b.0.parent());
            for (path, _) in &folders {
                path.parent().map_or(Ok(()), |target| disk.sync_outcome(target))?;
            }
            folders.first().map_or(Ok(()), |(_, folder)| disk.remove_folder(folder))
        })
        .await
    }

    async fn discard(&self, txn: &TxnContext, _: Option<&ObjectHandle>) -> Result<(), SinkError> {
        self.steps.pass(&ObjectStep::Discard { txn_id: txn.txn_id })?;
        // Ignore the handle and remove the whole folder. A crash may have left files that the handle does not list.
        let folder = self.disk.path(&self.layout.txn_folder(&txn.client, txn.txn_id))?;
        let disk = self.disk.clone();
        blocking(move || {
            disk.check_usable()?;
            disk.remove_folder(&folder)
        })
        .await
    }

    /// Enters only the folders of targets and partitions, so that foreign trees cannot fail or slow the listing.
    async fn visit_keys(&self, visit: Visit<'_>) -> Result<bool, SinkError> {
        let root = self.disk.root.join(self.layout.root().as_ref());
        let top = entries(root.clone()).await?.map_err(permanent_or_retry)?;
        let mut folders: Vec<_> = top.into_iter().filter(|(_, found)| found.is_dir()).map(|(name, _)| name).collect();
        while let Some(folder) = folders.pop() {
            let Some(("", _)) = Folder::parse(&folder) else { continue }; // It must be a target or its partition.
            let files = match entries(root.join(&folder)).await? {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    let error = crate::shown::excerpt(error);
                    tracing::warn!(%error, "skipping an unreadable folder in the check for existing output");
                    continue;
                }
                files => files?,
            };
            let key = self.layout.path(&folder);
            for (name, found) in files {
                if found.is_dir() {
                    folders.push(format!("{folder}/{name}"));
                } else if found.is_file() {
                    visit(&format!("{key}/{name}"), found.len());
                }
            }
        }
        Ok(true) // The listing is complete.
    }

    fn store(&self) -> &dyn ObjectStore {
        &self.disk.store
    }

    fn with_state_store(&self, capabilities: Capabilities) -> Capabilities {
        let dir = self.disk.root.join(self.layout.state_folder().as_ref());
        capabilities.state_store(move || ratified_runtime::job::StateDirectory::new(&dir))
    }

    fn claims(&self, client: &ClientName) -> Claims {
        claims_in_directory(&self.disk.root.join(self.layout.staging().as_ref()), client)
    }

    async fn staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let folder = self.disk.path(&self.layout.client_folder(client))?;
        let client = client.clone();
        blocking(move || {
            if let Some(owner) = other_name(&folder).map_err(permanent_or_retry)? {
                let folder = folder.display();
                return Err(SinkError::rejected(format!(
                    "{folder} belongs to client {owner}, not {client}, because the file system ignores case; rename \
                     one client or use different prefixes"
                )));
            }
            let entries = match fs::read_dir(&folder) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries.map_err(at("list", &folder)).map_err(permanent_or_retry)?,
            };
            let mut ids = Vec::new();
            for entry in entries {
                let name = entry.map_err(at("list", &folder))?.file_name();
                ids.extend(name.to_str().and_then(|name| name.parse::<TxnId>().ok()));
            }
            ids.sort_unstable();
            Ok(ids)
        })
        .await
    }
}

fn permanent_or_retry(error: FileError) -> SinkError {
    error.permanent_or(SinkError::indeterminate)
}

/// The names and metadata of a directory's entries. Broken links and names that are not UTF-8 are not ours.
async fn entries(dir: PathBuf) -> Result<Result<Vec<(String, fs::Metadata)>, FileError>, SinkError> {
    let describe = move |entry: fs::DirEntry| {
        let metadata = fs::metadata(entry.path()).ok()?;
        Some((entry.file_name().into_string().ok()?, metadata))
    };
    blocking(move || {
        let listed = match fs::read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.and_then(|listed| listed.filter_map(|entry| entry.map(describe).transpose()).collect()),
        };
        Ok(listed.map_err(at("list", &dir)))
    })
    .await
}

enum Moved {
    Now,
    NothingThere,
}

/// Renames a staged file to its target, and creates missing folders. It syncs nothing and so needs no file descriptor.
/// [`Local::settle`](Backend::settle) makes the rename durable.
fn put_in_place(staged: &FsPath, target: &FsPath, is_first: bool) -> Result<Moved, SinkError> {
    let missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let renamed = match fs::rename(staged, target) {
        Err(error) if missing(&error) => {
            target.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::rename(staged, target))
        }
        renamed => renamed,
    };
    match renamed {
        Ok(()) => Ok(Moved::Now),
        Err(error) if missing(&error) => Ok(Moved::NothingThere),
        Err(error) => {
            let error = at("rename", staged)(error);
            // After the first file, the commit has partly happened, so the error is indeterminate.
            Err(if is_first { error.of_one_change() } else { error.into() })
        }
    }
}

struct LocalUpload {
    disk: Arc<Disk>,
    steps: Steps,
    key: ObjectKey,
    staged: Path,
    state: Mutex<Progress>,
}

struct Progress {
    next_part: usize,
    /// `None` once the file is closed.
    upload: Option<Box<dyn MultipartUpload>>,
}

#[async_trait]
impl Upload for LocalUpload {
    async fn put(&self, part: usize, data: Bytes) -> Result<(), SinkError> {
        self.steps.pass(&ObjectStep::PutPart { key: &self.key.to_string(), part })?;
        let mut state = self.state.lock().await;
        let Progress { next_part, upload } = &mut *state;
        let upload = match upload {
            Some(upload) if *next_part == part => upload,
            _ => return Err(SinkError::indeterminate(format!("part {part} of {} is out of order", self.key))),
        };
        *next_part = part.saturating_add(1);
        upload.put_part(data.into()).await.map_err(failed("write", &self.staged))
    }

    async fn close(&self) -> Result<(), SinkError> {
        let Some(mut upload) = self.state.lock().await.upload.take() else { return Ok(()) };
        upload.complete().await.map(drop).map_err(failed("sync", &self.staged))
    }

    async fn seal(&self, crc32: u32) -> Result<Staged, SinkError> {
        self.steps.pass(&ObjectStep::Seal { key: &self.key.to_string() })?;
        let disk = self.disk.clone();
        let path = self.disk.path(&self.staged)?;
        // Unlike in a commit, a failed sync leaves the sink usable, because this transaction will never commit.
        blocking(move || Ok(path.parent().map_or(Ok(()), |folder| disk.sync_up(folder))?)).await?;
        Ok(Staged::File { crc32 })
    }
}
