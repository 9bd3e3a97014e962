//! Appends to a client's pending file. Only a begin is synced, which also makes all earlier changes durable, so a
//! transaction costs one `fdatasync`. When the file has doubled in size, a compacted one replaces it atomically.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use ratified_protocol::ClientName;

use super::{
    Change, PendingContents, PendingError,
    file_format::{DecodeError, decode_file, encode_file, encode_record},
};
use crate::{disk::remedy, error::Cause};

/// A file is not compacted before it has reached twice this size.
const MIN_BASELINE_BYTES: u64 = 4096;

/// An open pending file, with its contents in memory. All methods block on I/O.
pub(super) struct SyncedFile {
    client: ClientName,
    path: PathBuf,
    pub(super) file: File,
    length: u64,
    /// The length of the prefix that is known to be on disk. Each new record stores it (see `file_format.rs`).
    synced_length: u64,
    /// The file is compacted when it reaches twice this length.
    baseline_length: u64,
    pub(super) contents: PendingContents,
    /// The first I/O error. Every later append returns it, until the file is loaded again.
    pub(super) failure: Option<PendingError>,
}

impl SyncedFile {
    /// Opens or creates the file, and replays its records. Upgrades an old format, and truncates a torn tail.
    pub(super) fn load(client: &ClientName, path: &Path) -> Result<Self, PendingError> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Ok(mut file) => {
                file.read_to_end(&mut bytes).map_err(io_error_at(path))?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bytes = encode_file(client, std::iter::empty());
                replace_atomically(path, &bytes).map_err(io_error_at(path))?;
            }
            Err(error) => return Err(io_error_at(path)(error)),
        }
        let decoded = decode_file(&bytes, client).map_err(|error| into_pending_error(path, client, error))?;
        let mut contents = PendingContents::default();
        for change in decoded.changes {
            contents.apply(change);
        }
        let mut valid_length = decoded.valid_length;
        if decoded.is_old_version {
            bytes = encode_file(client, contents.to_changes());
            replace_atomically(path, &bytes).map_err(io_error_at(path))?;
            valid_length = bytes.len();
        }
        let file = OpenOptions::new().write(true).open(path).map_err(io_error_at(path))?;
        let length = valid_length as u64;
        if valid_length < bytes.len() {
            tracing::warn!(
                path = %path.display(),
                from = valid_length,
                to = bytes.len(),
                "discarding a torn tail of the pending file"
            );
            file.set_len(length).map_err(io_error_at(path))?;
        }
        // The records may so far exist only in the page cache. They must be on disk before recovery acts on them.
        file.sync_all().map_err(io_error_at(path))?;
        Ok(Self {
            client: client.clone(),
            path: path.to_owned(),
            file,
            length,
            synced_length: length,
            baseline_length: length.max(MIN_BASELINE_BYTES),
            contents,
            failure: None,
        })
    }

    pub(super) fn append(&mut self, change: Change) -> Result<(), PendingError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        self.contents.check_limits(&change)?;
        let result = self.write(change).map_err(io_error_at(&self.path));
        // After a failed write or sync, the state on disk is unknown until the file is read again.
        if let Err(error) = &result {
            self.failure = Some(error.clone());
        }
        result
    }

    fn write(&mut self, change: Change) -> io::Result<()> {
        let record = encode_record(self.synced_length, &change);
        self.file.seek(SeekFrom::Start(self.length))?;
        self.file.write_all(&record)?;
        self.length += record.len() as u64;
        let must_be_durable = matches!(change, Change::Begin(_) | Change::BeginAtLeastOnce(_));
        self.contents.apply(change);
        if self.length >= self.baseline_length * 2 {
            match Replacement::prepare(&self.path) {
                // The new file includes this change, and is synced.
                Ok(replacement) => return self.compact(replacement),
                // The current file is intact, so keep using it. Try again when it has doubled once more.
                Err(error) => {
                    tracing::warn!(
                        path = %self.path.display(),
                        %error,
                        "cannot compact the pending file; it grows until compaction succeeds"
                    );
                    self.baseline_length = self.length;
                }
            }
        }
        if must_be_durable {
            self.file.sync_data()?;
            check_not_deleted(&self.file)?;
            self.synced_length = self.length;
        }
        Ok(())
    }

    fn compact(&mut self, replacement: Replacement) -> io::Result<()> {
        let bytes = encode_file(&self.client, self.contents.to_changes());
        self.file = replacement.install(&self.path, &bytes)?;
        self.length = bytes.len() as u64;
        self.synced_length = self.length;
        self.baseline_length = self.length.max(MIN_BASELINE_BYTES);
        Ok(())
    }
}

/// Fails if the file has been unlinked. Syncing such a file succeeds, but its data is lost when the process exits.
#[cfg(unix)]
fn check_not_deleted(file: &File) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;

    if file.metadata()?.nlink() > 0 {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "the pending file was removed while it was in use; restart the job"))
}

#[cfg(not(unix))]
fn check_not_deleted(_: &File) -> io::Result<()> {
    Ok(())
}

/// Replaces or creates the file durably. A crash leaves either the old file or the complete new one.
fn replace_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    Replacement::prepare(path)?.install(path, bytes).map(drop)
}

/// The descriptors for replacing a file. They are all opened first, so that a process that has run out of descriptors
/// fails before it has written anything.
struct Replacement {
    temporary_path: PathBuf,
    file: File,
    dir: File,
}

impl Replacement {
    fn prepare(path: &Path) -> io::Result<Self> {
        let temporary_path = path.with_extension("pending.new");
        let dir = File::open(path.parent().unwrap_or(Path::new(".")))?;
        Ok(Self { file: File::create(&temporary_path)?, temporary_path, dir })
    }

    fn install(mut self, path: &Path, bytes: &[u8]) -> io::Result<File> {
        self.file.write_all(bytes)?;
        self.file.sync_all()?;
        fs::rename(&self.temporary_path, path)?;
        self.dir.sync_all()?;
        Ok(self.file)
    }
}

pub(super) fn io_error_at(path: &Path) -> impl Fn(io::Error) -> PendingError + use<> {
    let path = path.to_owned();
    move |error| PendingError::Io { path: path.clone(), cause: Cause::new(format!("{error}{}", remedy(&error))) }
}

fn into_pending_error(path: &Path, client: &ClientName, error: DecodeError) -> PendingError {
    let path = path.to_owned();
    match error {
        DecodeError::OtherClient(owner) => PendingError::OtherClient { path, owner, client: client.clone() },
        DecodeError::Damaged(offset, what) => PendingError::Damaged { path, offset: offset as u64, what },
        DecodeError::Version(version) => PendingError::UnknownVersion { path, version },
    }
}
