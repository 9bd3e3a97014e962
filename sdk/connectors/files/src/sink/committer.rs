//! Commits or aborts a transaction of the file sink. Any process may do either, repeatedly or concurrently.
//!
//! The handle lists the transaction's files (*parts*) with their lengths and checksums. A commit verifies each one,
//! staged or already published. It then renames the staged ones into the output directory, and syncs the directories.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{
    Committed, SinkCommitter, SinkError, TxnContext,
    author::{Claims, blocking, claims_in_directory, lost},
    spi::{FileError, Found, at, checksum, compare_file, not_as_staged},
};

use super::{
    disk::{Disk, FileStep, dirs_up_to, read_parts},
    handle::{FileHandle, Part, Summary},
    names::{PartName, txn_dir},
};

/// Publishes or removes staged files. After a failed directory sync it rejects every call: check the storage and reopen
/// the sink.
#[derive(Debug, Clone)]
pub struct FileCommitter {
    pub(super) disk: Arc<Disk>,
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
        // The files are found by listing, because a crash may have left some that the handle does not have.
        let disk = self.disk.clone();
        let client = txn.client.clone();
        let txn_id = txn.txn_id;
        blocking(move || abort(&disk, &client, txn_id)).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let disk = self.disk.clone();
        let client = client.clone();
        let list = move || {
            let mut ids = BTreeSet::from_iter(disk.partitioned_txn_ids(&client)?);
            ids.extend(disk.staged_parts(&client)?.into_iter().map(|part| part.txn_id));
            Ok(ids.into_iter().collect())
        };
        blocking(move || list().map_err(|error: FileError| error.permanent_or(SinkError::determinate))).await
    }

    /// Clients are identified by the checksum in the file names, so two clients with equal checksums count as one.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let disk = self.disk.clone();
        let client = client.clone();
        blocking(move || {
            disk.published_ids(&client).map(Some).map_err(|error| error.permanent_or(SinkError::determinate))
        })
        .await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        vec![claims_in_directory(&self.disk.root, client)]
    }
}

/// One attempt to commit a transaction. Its methods block.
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
        // Verify every file before the first rename, so that a transaction with a lost file stays entirely invisible.
        let already_published: Vec<_> =
            self.handle.parts.iter().map(|part| self.is_published(part)).collect::<Result<_, _>>()?;
        let mut committed = Committed::Already;
        for (index, (part, is_published)) in self.handle.parts.iter().zip(already_published).enumerate() {
            if !is_published && self.publish(part, index)? {
                committed = Committed::Now;
            }
        }
        if !self.handle.parts.is_empty() {
            self.make_durable()?;
        }
        for part in &self.handle.parts {
            self.disk.synced_files.remove(&part.file);
        }
        Ok(committed)
    }

    /// Rebuilds the list of files for a handle that has only a summary, and verifies the list against it.
    ///
    /// The staging directory is read first, so that a file that another committer renames meanwhile is still found.
    fn find_parts(&self, summary: Summary) -> Result<Vec<Part>, SinkError> {
        let root = &self.disk.root;
        let txn_id = self.txn.txn_id;
        let is_of_txn = |name: &PartName| name.belongs_to(&self.txn);
        let mut names: BTreeSet<_> = self.disk.staged_parts(&self.txn.client)?.into_iter().filter(is_of_txn).collect();
        if names.len() < summary.files {
            names.extend(read_parts(root, |name| PartName::parse(name).filter(is_of_txn)).map_err(at("list", root))?);
        }
        let found = names.len();
        let expected = summary.files;
        let root = root.display();
        if found < expected {
            return Err(lost(&format!("a file of {txn_id} in {root} ({found} of {expected} found)")));
        }
        let length_and_checksum = |path: &Path| Ok::<_, io::Error>((fs::metadata(path)?.len(), checksum(path)?));
        let mut parts = Vec::with_capacity(found);
        for file in names {
            let (published, staged) = self.paths(&file);
            let (bytes, crc32) = match length_and_checksum(&staged) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    length_and_checksum(&published).map_err(at("read", &published))?
                }
                measured => measured.map_err(at("read", &staged))?,
            };
            parts.push(Part { file, bytes, crc32 });
        }
        if Summary::of(&parts) != summary {
            let file = format!("a file of {txn_id} in {root}");
            return Err(not_as_staged(&file, "file", "the combined checksum differs"));
        }
        Ok(parts)
    }

    /// Returns `true` if the file is published and `false` if it is staged. Fails if it is missing or altered.
    fn is_published(&self, part: &Part) -> Result<bool, SinkError> {
        let (published, staged) = self.paths(&part.file);
        if !part.file.belongs_to(&self.txn) {
            return Err(SinkError::rejected(format!("{} is not a file of {}", part.file, self.txn.txn_id)));
        }
        if self.exists_intact(&published, part)? {
            // A file system that renames in two steps may have left the staged name behind.
            remove_if_exists(&staged)?;
            return Ok(true);
        }
        // The cache saves reading a file that this process has synced itself.
        if self.disk.synced_files.is_unchanged(part, &staged) || self.exists_intact(&staged, part)? {
            return Ok(false);
        }
        // Another committer may have renamed the file between the two checks.
        if self.exists_intact(&published, part)? { Ok(true) } else { Err(lost(&part.file)) }
    }

    fn exists_intact(&self, path: &Path, part: &Part) -> Result<bool, SinkError> {
        match compare_file(path, part.bytes, part.crc32)? {
            Found::Missing => Ok(false),
            Found::Same => Ok(true),
            Found::Different(why) => Err(not_as_staged(&path.display(), "file", &why)),
        }
    }

    /// Renames the handle's file number `index` into the output directory. Returns `false` if another committer did.
    fn publish(&self, part: &Part, index: usize) -> Result<bool, SinkError> {
        let (published, staged) = self.paths(&part.file);
        let rename_error = |error| {
            let error = at("rename", &staged)(error);
            // Only a failure at the first file can prove that nothing was published. Later ones are indeterminate.
            if index == 0 { error.of_one_change() } else { error.into() }
        };
        self.disk.before_step(FileStep::Rename { file: &part.file.to_string(), index }).map_err(rename_error)?;
        // A rename replaces an existing file. That is safe among this transaction's committers, because only one of
        // them can move the staged file. A foreign file must not be replaced, so check for one as late as possible.
        if self.exists_intact(&published, part)? {
            return Ok(false);
        }
        if !part.file.partition.is_empty()
            && let Some(dir) = published.parent()
        {
            fs::create_dir_all(dir).map_err(at("create", dir))?;
        }
        match fs::rename(&staged, &published) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(rename_error(error)),
            // Either another committer has just renamed the file, or it is lost.
            Err(_) if self.exists_intact(&published, part)? => Ok(false),
            Err(_) => Err(lost(&part.file)),
        }
    }

    /// Syncs the directories that the renames changed. This also runs if every file was already published, because the
    /// process that renamed them may have crashed before it synced.
    fn make_durable(&self) -> Result<(), SinkError> {
        for dir in dirs_up_to(&self.disk.root, self.handle.parts.iter().map(|part| part.file.to_string())) {
            self.disk.sync_outcome(&dir)?;
        }
        remove_staged_partitions(&self.disk, &self.txn.client, self.txn.txn_id)?;
        sync_if_exists(&self.disk, &self.disk.staging_dir(&self.txn.client))
    }

    fn paths(&self, part: &PartName) -> (PathBuf, PathBuf) {
        let staged = self.disk.staging_dir(&self.txn.client).join(self.handle.staged_name(part));
        (self.disk.root.join(part.to_string()), staged)
    }
}

fn abort(disk: &Disk, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
    disk.check_usable()?;
    let dir = disk.staging_dir(client);
    for part in disk.staged_parts(client)?.into_iter().filter(|part| part.txn_id == txn_id) {
        let name = part.to_string();
        let path = dir.join(part.staged_path());
        disk.before_step(FileStep::Remove { file: &name }).map_err(at("remove", &path))?;
        remove_if_exists(&path)?;
        // Earlier releases staged files under their published names.
        remove_if_exists(&dir.join(name))?;
        disk.synced_files.remove(&part);
    }
    remove_staged_partitions(disk, client, txn_id)?;
    // Sync even if no file was found, because the process that removed them may have crashed before it synced.
    sync_if_exists(disk, &dir)
}

fn remove_staged_partitions(disk: &Disk, client: &ClientName, txn_id: TxnId) -> Result<(), SinkError> {
    let dir = disk.staging_dir(client).join(txn_dir(client, txn_id));
    match fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", &dir)(error).into()),
        _ => Ok(()),
    }
}

fn remove_if_exists(path: &Path) -> Result<(), SinkError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", path)(error).into()),
        _ => Ok(()),
    }
}

fn sync_if_exists(disk: &Disk, dir: &Path) -> Result<(), SinkError> {
    match dir.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => disk.sync_outcome(dir),
        Err(error) => Err(at("inspect", dir)(error).into()),
    }
}
