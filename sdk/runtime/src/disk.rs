//! File system helpers for sinks that write to a disk, and their errors, which are retryable or permanent.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use ratified_protocol::looks_like_url;
use thiserror::Error;

use crate::{
    error::{Cause, ErrorScope, SinkError, is_permanent},
    span::traced_blocking,
};

const READ_BYTES: usize = 64 * 1024;
const SYNC: &str = "sync";

/// A failed file operation and its path. Converts into an indeterminate, retryable [`SinkError`], so a decided commit
/// waits for the disk. From a writer, a wrong permission or path stops the job instead.
#[derive(Debug, Error)]
#[error("cannot {action} {}{}", path.display(), remedy(source))]
pub struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Adds the action and path to an I/O error: `file.sync_all().map_err(at("sync", path))`.
pub fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    move |source| FileError { action, path: path.to_owned(), source }
}

impl FileError {
    /// The kind of the underlying I/O error.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// Converts an error before the commit decision. A wrong path, permission or mount is permanent; anything else is
    /// passed to `retry`.
    pub fn permanent_or(self, retry: impl FnOnce(Self) -> SinkError) -> SinkError {
        if is_permanent(self.kind()) || self.kind() == io::ErrorKind::AlreadyExists {
            SinkError::unusable(self)
        } else {
            retry(self)
        }
    }

    /// Converts the error of one atomic change into a retryable error, which is determinate if the change certainly did
    /// not happen.
    pub fn of_one_change(self) -> SinkError {
        use io::ErrorKind as Kind;
        match self.kind() {
            Kind::PermissionDenied
            | Kind::ReadOnlyFilesystem
            | Kind::StorageFull
            | Kind::QuotaExceeded
            | Kind::CrossesDevices => SinkError::determinate(self),
            _ if lacks_descriptors(&self.source) => SinkError::determinate(self),
            _ => SinkError::indeterminate(self),
        }
    }
}

#[cfg(unix)]
const PROCESS_HAS_TOO_MANY_FILES: i32 = 24;
#[cfg(unix)]
const SYSTEM_HAS_TOO_MANY_FILES: i32 = 23;

#[cfg(unix)]
fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(PROCESS_HAS_TOO_MANY_FILES | SYSTEM_HAS_TOO_MANY_FILES))
}

#[cfg(not(unix))]
fn lacks_descriptors(_: &io::Error) -> bool {
    false
}

pub(crate) fn remedy(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::CrossesDevices {
        return " (the staging and output directories must be on one file system)";
    }
    if !lacks_descriptors(error) {
        return "";
    }
    #[cfg(unix)]
    if error.raw_os_error() == Some(SYSTEM_HAS_TOO_MANY_FILES) {
        return " (raise the system's open file limit, fs.file-max)";
    }
    " (raise the open file limit with ulimit -n or LimitNOFILE=)"
}

/// Rejects a URL in place of a directory. The file system would treat `s3://bucket` as a folder named `s3:`.
///
/// # Errors
/// The path contains `://`. The error's kind is `InvalidInput`.
pub fn check_local(dir: &Path) -> io::Result<()> {
    if looks_like_url(dir) {
        let why =
            "it is a URL, not a local directory. Pass a path, or use the object store connector for an s3:// bucket";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    Ok(())
}

/// Creates a directory for state or spooled records with mode 700, unless it exists. Its missing parents follow the
/// umask, because they may also hold output. Blocks.
///
/// # Errors
/// A directory cannot be created.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    if let Some(parent) = dir.parent().filter(|parent| !parent.exists()) {
        fs::create_dir_all(parent)?;
    }
    private_dirs().recursive(true).create(dir)
}

pub(crate) fn private_dirs() -> fs::DirBuilder {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Makes renames and removals in a directory durable. Blocks.
///
/// # Errors
/// Pass the error to [`FailedSync::classify`].
pub fn sync_dir(path: &Path) -> Result<(), FileError> {
    File::open(path).map_err(at("open", path))?.sync_all().map_err(at(SYNC, path))
}

/// Creates an empty file at `from`, renames it to `to` and removes it. This finds missing permissions and mount
/// boundaries before a commit is decided. Concurrent calls may use the same paths. Blocks.
///
/// # Errors
/// One of the three steps failed.
pub fn try_to_move(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::write(from, "").map_err(at("create", from))?;
    if let Err(error) = if_found(fs::rename(from, to)) {
        let _ = fs::remove_file(from);
        return Err(at("move files from the staging directory to", to)(error));
    }
    if_found(fs::remove_file(to)).map(drop).map_err(at("remove", to))
}

/// On a case-insensitive file system, returns the directory's actual name if it differs from the path's. Blocks.
///
/// # Errors
/// The parent directory is unreadable.
pub fn other_name(dir: &Path) -> Result<Option<String>, FileError> {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name().and_then(OsStr::to_str)) else { return Ok(None) };
    let Some(metadata) = if_found(fs::metadata(dir)).map_err(at("inspect", dir))? else { return Ok(None) };
    let ours = identity(&metadata);
    for entry in fs::read_dir(parent).map_err(at("list", parent))? {
        let entry = entry.map_err(at("list", parent))?;
        let Ok(other) = entry.file_name().into_string() else { continue };
        let is_alike = other != name && other.eq_ignore_ascii_case(name);
        if is_alike && fs::metadata(entry.path()).is_ok_and(|there| identity(&there) == ours) {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

#[cfg(unix)]
fn identity(metadata: &fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt as _;

    (metadata.dev(), metadata.ino())
}

/// On a system without inode numbers, all files get the same identity, so similar names count as one file.
#[cfg(not(unix))]
fn identity(_: &fs::Metadata) -> (u64, u64) {
    (0, 0)
}

impl From<FileError> for SinkError {
    fn from(error: FileError) -> Self {
        Self::indeterminate(error)
    }
}

pub(crate) fn of_writer(error: SinkError) -> SinkError {
    let is_misconfigured =
        |cause: &Cause| cause.as_error().downcast_ref::<FileError>().is_some_and(|error| is_permanent(error.kind()));
    match error {
        SinkError::Retry { cause, .. } if is_misconfigured(&cause) => {
            SinkError::Rejected(cause).with_scope(ErrorScope::Sink)
        }
        error => error,
    }
}

/// Remembers a failed `fsync`. The kernel reports the failure once and then treats the data as clean, so a retry would
/// prove nothing. The sink must be reopened.
#[derive(Debug, Default)]
pub struct FailedSync(OnceLock<String>);

impl FailedSync {
    /// Call this before every commit or abort.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if a sync has failed.
    pub fn check(&self) -> Result<(), SinkError> {
        match self.0.get() {
            None => Ok(()),
            Some(why) => Err(SinkError::unusable(format!("check the storage, then open the sink again: {why}"))),
        }
    }

    /// Classifies an error of [`sync_dir`]. A failure before the sync itself, such as running out of file descriptors,
    /// may be retried.
    ///
    /// # Errors
    /// Always: permanent for a failed sync, otherwise indeterminate.
    pub fn classify(&self, error: FileError) -> Result<(), SinkError> {
        if error.action == SYNC { self.note(error) } else { Err(error.into()) }
    }

    /// Records a failed sync.
    ///
    /// # Errors
    /// Always: the error that [`check`](Self::check) returns from now on.
    pub fn note(&self, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Result<(), SinkError> {
        let _ = self.0.set(Cause::new(error).to_string());
        self.check()
    }
}

/// The result of comparing a file or object with its handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// It does not exist.
    Missing,
    /// It matches.
    Same,
    /// It differs, as described.
    Different(String),
}

/// Compares a file with a length and checksum. Blocks.
///
/// # Errors
/// The file is unreadable, so the result is unknown.
pub fn compare_file(path: &Path, bytes: u64, crc32: u32) -> Result<Found, FileError> {
    // Only `NotFound` proves that the file is missing.
    Ok(if_found(compare_io(path, bytes, crc32)).map_err(at("read", path))?.unwrap_or(Found::Missing))
}

fn compare_io(path: &Path, bytes: u64, crc32: u32) -> io::Result<Found> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_file() {
        return Ok(Found::Different("it is not a regular file".to_owned()));
    }
    if metadata.len() != bytes {
        return Ok(Found::Different(format!("it has {} bytes, not {bytes}", metadata.len())));
    }
    let found = checksum(path)?;
    if found == crc32 {
        return Ok(Found::Same);
    }
    Ok(Found::Different(format!("its checksum is {found:08x}, not {crc32:08x}")))
}

/// The CRC-32 of a file. Blocks.
pub fn checksum(path: &Path) -> io::Result<u32> {
    let mut file = File::open(path)?;
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(hasher.finalize()),
            Ok(read) => hasher.update(buffer.get(..read).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Runs blocking work on Tokio's blocking pool. Dropping the future does not stop the work.
///
/// # Errors
/// The work's error, or an indeterminate one if it panicked.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SinkError> + Send + 'static,
) -> Result<T, SinkError> {
    tokio::task::spawn_blocking(traced_blocking(work)).await.map_err(SinkError::indeterminate)?
}

/// The permanent error of a commit that finds different content. `kind` is a noun such as "file" or "object".
pub fn not_as_staged(what: &impl std::fmt::Display, kind: &str, why: &str) -> SinkError {
    SinkError::lost(format!(
        "{what} is not the {kind} that was staged: {why}. Restore it, or move the foreign {kind} away"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_to_open_a_directory_is_retryable_and_a_failed_sync_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let failed = FailedSync::default();
        let missing = dir.path().join("missing");
        let error = failed.classify(sync_dir(&missing).unwrap_err()).unwrap_err();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
        failed.check().unwrap();

        let error = failed.classify(at(SYNC, &missing)(io::Error::other("EIO"))).unwrap_err();
        assert!(matches!(error, SinkError::Rejected(_)), "{error}");
        assert!(failed.check().unwrap_err().to_string().contains("check the storage, then open the sink again"));
    }
}
