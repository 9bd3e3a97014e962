//! Makes staged files visible, or removes them.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};

use super::{
    disk::{Disk, FileStep, dirs_up_to, read_parts},
    handle::{FileHandle, Part, Summary},
    names::{PartName, txn_dir},
};
use crate::{
    connector::{
        Claims, Committed, SinkCommitter, TxnContext,
        author::{FileError, Found, at, blocking, checksum, claims_in_directory, compare_file, lost, not_as_staged},
    },
    error::SinkError,
};

/// Publishes or removes staged files. After a failed directory sync it rejects every call: check the storage and reopen
/// the sink.
#[derive(Debug, Clone)]
pub struct FileCommitter {
    disk: Arc<Disk>,
}

#[async_trait]
impl SinkCommitter for FileCommitter {
    type Handle = FileHandle;

    /// Returns [`Committed::Already`] only if every file is published with the right length and checksum. Staged files
    /// are verified too, unless this process wrote them and they are untouched.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] names a missing or altered file, and nothing is published. I/O errors are retried.
    async fn commit(&self, txn: &TxnContext, handle: &FileHandle) -> Result<Committed, SinkError> {
        let commit = Commit { disk: self.disk.clone(), txn: txn.clone(), handle: handle.clone() };
        blocking(move || commit.run()).await
    }

    async fn abort(&self, txn: &TxnContext, _: Option<&FileHandle>) -> Result<(), SinkError> {
        // The handle names at most what is found: a crash may have left files it does not know.
        let (disk, client, txn_id) = (self.disk.clone(), txn.client.clone(), txn.txn_id);
        blocking(move || abort(&disk, &client, txn_id)).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let (disk, client) = (self.disk.clone(), client.clone());
        let list = move || {
            let mut ids = BTreeSet::from_iter(disk.partitioned_ids(&client)?);
            ids.extend(disk.staged_parts(&client)?.into_iter().map(|part| part.txn_id));
            Ok(ids.into_iter().collect())
        };
        blocking(move || list().map_err(|error: FileError| error.permanent_or(SinkError::determinate))).await
    }

    /// Clients are identified by the checksum in the file names, so two clients with equal checksums count as one.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let (disk, client) = (self.disk.clone(), client.clone());
        blocking(move || {
            disk.visible_ids(&client).map(Some).map_err(|error| error.permanent_or(SinkError::determinate))
        })
        .await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        vec![claims_in_directory(self.disk.root(), client)]
    }
}

impl FileCommitter {
    pub(super) fn new(disk: Arc<Disk>) -> Self {
        Self { disk }
    }
}

struct Commit {
    disk: Arc<Disk>,
    txn: TxnContext,
    handle: FileHandle,
}

impl Commit {
    fn run(mut self) -> Result<Committed, SinkError> {
        self.disk.check_usable()?;
        if let Some(summary) = self.handle.summary {
            self.handle.parts = self.find_parts(summary)?;
        }
        // Everything is looked at before anything is moved: a transaction with a hole stays invisible as a whole.
        let mut visible = Vec::with_capacity(self.handle.parts.len());
        for part in &self.handle.parts {
            visible.push(self.is_visible(part)?);
        }
        let mut committed = Committed::Already;
        for (index, (part, visible)) in self.handle.parts.iter().zip(visible).enumerate() {
            if !visible && self.reveal(part, index)? {
                committed = Committed::Now;
            }
        }
        if !self.handle.parts.is_empty() {
            self.make_durable()?;
        }
        self.handle.parts.iter().for_each(|part| self.disk.sealed().forget(&part.file));
        Ok(committed)
    }

    /// Looks in the staging directory first, so that a file that another committer moves meanwhile is still found.
    fn find_parts(&self, summary: Summary) -> Result<Vec<Part>, SinkError> {
        let (root, txn_id, is_ours) = (self.disk.root(), self.txn.txn_id, |name: &PartName| name.belongs_to(&self.txn));
        let mut names: BTreeSet<_> = self.disk.staged_parts(&self.txn.client)?.into_iter().filter(is_ours).collect();
        if names.len() < summary.files {
            names.extend(read_parts(root, |name| PartName::parse(name).filter(is_ours)).map_err(at("list", root))?);
        }
        let (found, files, root) = (names.len(), summary.files, root.display());
        if found < files {
            return Err(lost(&format!("a file of {txn_id} in {root} ({found} of {files} found)")));
        }
        let measure = |path: &Path| Ok::<_, io::Error>((fs::metadata(path)?.len(), checksum(path)?));
        let mut parts = Vec::with_capacity(found);
        for file in names {
            let (target, staged) = self.paths(&file);
            let (bytes, crc32) = match measure(&staged) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    measure(&target).map_err(at("read", &target))?
                }
                measured => measured.map_err(at("read", &staged))?,
            };
            parts.push(Part { file, bytes, crc32 });
        }
        if Summary::of(&parts) != summary {
            return Err(not_as_staged(
                &format!("a file of {txn_id} in {root}"),
                "file",
                "the combined checksum differs",
            ));
        }
        Ok(parts)
    }

    /// Whether the file is in place, and if not, whether it can be put there.
    fn is_visible(&self, part: &Part) -> Result<bool, SinkError> {
        let (target, staged) = self.paths(&part.file);
        if !part.file.belongs_to(&self.txn) {
            return Err(SinkError::rejected(format!("{} is not a file of {}", part.file, self.txn.txn_id)));
        }
        if self.found(&target, part)? {
            // Left by a file system that renames in two steps.
            remove(&staged)?;
            return Ok(true);
        }
        if self.disk.sealed().has(part, &staged) || self.found(&staged, part)? {
            return Ok(false);
        }
        // Another committer may have moved it between the two looks.
        if self.found(&target, part)? { Ok(true) } else { Err(lost(&part.file)) }
    }

    fn found(&self, path: &Path, part: &Part) -> Result<bool, SinkError> {
        match compare_file(path, part.bytes, part.crc32)? {
            Found::Missing => Ok(false),
            Found::Same => Ok(true),
            Found::Different(why) => Err(not_as_staged(&path.display(), "file", &why)),
        }
    }

    /// Renames one file; false if another committer did.
    fn reveal(&self, part: &Part, index: usize) -> Result<bool, SinkError> {
        let (target, staged) = self.paths(&part.file);
        let failed = |error| {
            let error = at("rename", &staged)(error);
            // With files moved before it the commit has happened in part.
            if index == 0 { error.of_one_change() } else { error.into() }
        };
        self.disk.step(FileStep::Rename { file: &part.file.to_string(), index }).map_err(failed)?;
        // A rename replaces what is there. Only this transaction's committers make this name, and all from one staged
        // file, which only one of them can move; a stranger's file is looked for up to the last moment.
        if self.found(&target, part)? {
            return Ok(false);
        }
        if let Some(dir) = target.parent().filter(|_| !part.file.partition.is_empty()) {
            fs::create_dir_all(dir).map_err(at("create", dir))?;
        }
        match fs::rename(&staged, &target) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if self.found(&target, part)? {
                    Ok(false)
                } else {
                    Err(lost(&part.file))
                }
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Also when all was in place: whoever put it there may have died before it synced.
    fn make_durable(&self) -> Result<(), SinkError> {
        for dir in dirs_up_to(self.disk.root(), self.handle.parts.iter().map(|part| part.file.to_string())) {
            self.disk.sync_outcome(&dir)?;
        }
        remove_partitions(&self.disk, &self.txn.client, self.txn.txn_id)?;
        sync_if_there(&self.disk, &self.disk.staging_dir(&self.txn.client))
    }

    fn paths(&self, part: &PartName) -> (PathBuf, PathBuf) {
        let staged = self.disk.staging_dir(&self.txn.client).join(self.handle.staged_name(part));
        (self.disk.visible_path(part), staged)
    }
}

fn abort(disk: &Disk, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
    disk.check_usable()?;
    let dir = disk.staging_dir(client);
    for part in disk.staged_parts(client)?.into_iter().filter(|part| part.txn_id == txn_id) {
        let (name, path) = (part.to_string(), dir.join(part.staged()));
        disk.step(FileStep::Remove { file: &name }).map_err(at("remove", &path))?;
        remove(&path)?;
        // Earlier releases staged files under their published names.
        remove(&dir.join(name))?;
        disk.sealed().forget(&part);
    }
    remove_partitions(disk, client, txn_id)?;
    // Also when nothing was found: whoever removed it may have died before it synced.
    sync_if_there(disk, &dir)
}

fn remove_partitions(disk: &Disk, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
    let dir = disk.staging_dir(client).join(txn_dir(client, txn_id));
    match fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", &dir)(error).into()),
        _ => Ok(()),
    }
}

fn remove(path: &Path) -> Result<(), SinkError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", path)(error).into()),
        _ => Ok(()),
    }
}

fn sync_if_there(disk: &Disk, dir: &Path) -> Result<(), SinkError> {
    match dir.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => disk.sync_outcome(dir),
        Err(error) => Err(at("inspect", dir)(error).into()),
    }
}
