//! The file sink's directories, and the files (*parts*) in them. Each *client*, which is a writing job or worker, has a
//! staging directory of its own. Every call here blocks.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{
    SinkError,
    author::{self, Partition, escaped},
    spi::{FailedSync, FileError, Newest, at},
};

use super::{
    names::{PartName, parse_txn_dir, txn_dir},
    synced_files::SyncedFiles,
};

const STAGING_DIR: &str = ".staged";
const PROBE_FILE: &str = ".probe";

/// A disk operation that is about to happen; see `FileSinkBuilder::on_step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileStep<'a> {
    /// Buffered bytes are written to a staged file.
    Write {
        /// The name of the file.
        file: &'a str,
    },
    /// A staged file is synced.
    SyncFile {
        /// The name of the file.
        file: &'a str,
    },
    /// A directory is synced.
    SyncDirectory {
        /// The directory.
        path: &'a Path,
    },
    /// A commit publishes a file.
    Rename {
        /// The name of the file.
        file: &'a str,
        /// The file's position among those of its transaction.
        index: usize,
    },
    /// An abort removes a staged file.
    Remove {
        /// The name of the file.
        file: &'a str,
    },
}

/// The fault injection hook. An error from it fails the operation.
pub(super) type StepHook = Arc<dyn Fn(&FileStep<'_>) -> io::Result<()> + Send + Sync>;

/// The directory of a sink, shared by its writers and committers.
pub(super) struct Disk {
    pub(super) root: PathBuf,
    step_hook: Option<StepHook>,
    failed_sync: FailedSync,
    pub(super) synced_files: SyncedFiles,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("root", &self.root).finish_non_exhaustive()
    }
}

impl Disk {
    pub(super) fn new(root: PathBuf, step_hook: Option<StepHook>) -> Self {
        Self { root, step_hook, failed_sync: FailedSync::default(), synced_files: SyncedFiles::default() }
    }

    /// Returns a client's staging directory. Every client name is a valid file name, so it needs no escaping.
    pub(super) fn staging_dir(&self, client: &ClientName) -> PathBuf {
        self.root.join(STAGING_DIR).join(client.as_str())
    }

    pub(super) fn before_step(&self, step: FileStep<'_>) -> io::Result<()> {
        self.step_hook.as_ref().map_or(Ok(()), |hook| hook(&step))
    }

    pub(super) fn sync_dir(&self, path: &Path) -> Result<(), FileError> {
        self.before_step(FileStep::SyncDirectory { path }).map_err(at("sync", path))?;
        author::sync_dir(path)
    }

    pub(super) fn check_usable(&self) -> Result<(), SinkError> {
        self.failed_sync.check()
    }

    /// Makes the renames of a commit, or the removals of an abort, durable. A failed sync makes the sink unusable: the
    /// kernel reports the failure only once, so a retry could succeed without having written anything.
    pub(super) fn sync_outcome(&self, path: &Path) -> Result<(), SinkError> {
        self.sync_dir(path).or_else(|error| self.failed_sync.classify(error))
    }

    /// Creates the root and the client's staging directory, and makes them durable.
    pub(super) fn create_dirs(&self, client: &ClientName) -> Result<(), FileError> {
        let staging = self.staging_dir(client);
        let is_missing = |dir: &&Path| fs::symlink_metadata(dir).is_err();
        let outermost_missing = self.root.ancestors().take_while(is_missing).last();
        let root_existed = outermost_missing.is_none();
        let last_to_sync = outermost_missing.unwrap_or(&self.root).parent();
        fs::create_dir_all(&staging).map_err(at("create", &staging))?;
        // An earlier process may have created any of these directories and crashed before syncing, so sync all their
        // parents, from the innermost outwards.
        for dir in staging.ancestors().skip(1) {
            // The last ancestor of a relative path is empty.
            let synced = self.sync_dir(if dir.as_os_str().is_empty() { Path::new(".") } else { dir });
            if Some(dir) == last_to_sync {
                return match synced {
                    // Without access to the root's parent, this sink cannot have created the root.
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied && root_existed => Ok(()),
                    synced => synced,
                };
            }
            synced?;
        }
        Ok(())
    }

    /// Renames an empty file from the staging directory into the root, as a commit would. This detects a missing
    /// permission or a file system boundary before anything is staged.
    pub(super) fn probe_rename(&self, client: &ClientName) -> Result<(), FileError> {
        ratified_runtime::spi::try_to_move(
            &self.staging_dir(client).join(PROBE_FILE),
            &self.root.join(format!("{PROBE_FILE}-{client}")),
        )
    }

    /// Lists a client's staged files, including those in partitions. Each name is checked for the client's checksum,
    /// because on a case-insensitive file system two clients can share a directory.
    pub(super) fn staged_parts(&self, client: &ClientName) -> Result<Vec<PartName>, FileError> {
        let dir = self.staging_dir(client);
        let mut parts = read_parts(&dir, PartName::parse_staged).map_err(at("list", &dir))?;
        for txn_id in self.partitioned_txn_ids(client)? {
            let dir = dir.join(txn_dir(client, txn_id));
            parts.extend(read_parts(&dir, PartName::parse_staged).map_err(at("list", &dir))?);
        }
        parts.retain(|part| part.belongs_to_client(client));
        Ok(parts)
    }

    pub(super) fn partitioned_txn_ids(&self, client: &ClientName) -> Result<Vec<TxnId>, FileError> {
        let dir = self.staging_dir(client);
        let mut ids = Vec::new();
        for_each_name(&dir, |name| ids.extend(parse_txn_dir(client, name))).map_err(at("list", &dir))?;
        Ok(ids)
    }

    /// Lists the client's newest transactions that have published files.
    pub(super) fn published_ids(&self, client: &ClientName) -> Result<Vec<TxnId>, FileError> {
        let mut newest = Newest::default();
        let collect_own = |part: PartName| {
            if part.belongs_to_client(client) {
                newest.extend([part.txn_id]);
            }
        };
        for_each_part(&self.root, PartName::parse, collect_own).map_err(at("list", &self.root))?;
        Ok(newest.into_ids())
    }
}

/// Lists the files in `dir` and its partitions whose names `parse` accepts, sorted. A missing directory has none.
pub(super) fn read_parts(dir: &Path, parse: impl Fn(&str) -> Option<PartName>) -> io::Result<Vec<PartName>> {
    let mut parts = Vec::new();
    for_each_part(dir, parse, |part| parts.push(part))?;
    parts.sort_unstable();
    Ok(parts)
}

/// Visits the files in `dir` and its Hive partition directories whose relative paths `parse` accepts.
fn for_each_part(
    dir: &Path,
    parse: impl Fn(&str) -> Option<PartName>,
    mut visit: impl FnMut(PartName),
) -> io::Result<()> {
    // The relative paths of the directories still to list. The empty one is `dir` itself, and the others end in `/`.
    let mut partitions = vec![String::new()];
    while let Some(partition) = partitions.pop() {
        let listed = for_each_name(&dir.join(&partition), |name| {
            let path = format!("{partition}{name}");
            match parse(&path) {
                Some(part) => visit(part),
                None if Partition::is_path(&path) && dir.join(&path).is_dir() => partitions.push(path + "/"),
                None => {}
            }
        });
        match listed {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !partition.is_empty() => {
                tracing::warn!(dir = %escaped(dir.display()), partition, error = %escaped(&error),
                    "skipping an unreadable partition");
            }
            listed => listed?,
        }
    }
    Ok(())
}

/// Visits the names in a directory, except those that are not UTF-8. A missing directory has none.
fn for_each_name(dir: &Path, mut visit: impl FnMut(&str)) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let file_name = entry?.file_name();
        if let Some(name) = file_name.to_str() {
            visit(name);
        }
    }
    Ok(())
}

/// The directories to sync for `files`, which are relative to `top`: all up to and including `top`, children first.
pub(super) fn dirs_up_to(top: &Path, files: impl Iterator<Item = String>) -> Vec<PathBuf> {
    let mut dirs = BTreeSet::new();
    for file in files {
        dirs.insert(top.to_owned());
        dirs.extend(file.match_indices('/').map(|(slash, _)| top.join(file.split_at(slash).0)));
    }
    dirs.into_iter().rev().collect()
}
