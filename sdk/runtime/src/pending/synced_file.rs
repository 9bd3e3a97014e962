//! Appends to a client's pending file, and syncs each new transaction id to disk.
//!
//! Only a begin is synced. That sync also makes all earlier changes durable, so a transaction costs one `fdatasync`.
//! When the file has doubled in size, it is compacted: a new file with the current contents replaces it atomically.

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

/// A file is not rewritten before it has reached twice this many bytes.
const LEAST_BASELINE_BYTES: u64 = 4096;

pub(super) struct SyncedFile {
    client: ClientName,
    path: PathBuf,
    pub(super) file: File,
    length: u64,
    synced_length: u64,
    baseline: u64,
    pub(super) contents: PendingContents,
    pub(super) failure: Option<PendingError>,
}

impl SyncedFile {
    pub(super) fn load(client: &ClientName, path: &Path) -> Result<Self, PendingError> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Ok(mut file) => file.read_to_end(&mut bytes).map(|_| ()).map_err(io_error_at(path))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bytes = encode_file(client, std::iter::empty());
                replace(path, &bytes).map_err(io_error_at(path))?;
            }
            Err(error) => return Err(io_error_at(path)(error)),
        }
        let mut read = decode_file(&bytes, client).map_err(|refusal| refused(path, client, refusal))?;
        let mut contents = PendingContents::default();
        std::mem::take(&mut read.changes).into_iter().for_each(|change| contents.apply(change));
        if read.is_old_version {
            bytes = encode_file(client, contents.to_changes());
            replace(path, &bytes).map_err(io_error_at(path))?;
            read.valid_length = bytes.len();
        }
        let file = OpenOptions::new().write(true).open(path).map_err(io_error_at(path))?;
        let length = read.valid_length as u64;
        if read.valid_length < bytes.len() {
            tracing::warn!(path = %path.display(), from = read.valid_length, to = bytes.len(), "discarding a torn tail of the pending file");
            file.set_len(length).map_err(io_error_at(path))?;
        }
        // What was read may be in the page cache only; it must not be acted on before it is on disk.
        file.sync_all().map_err(io_error_at(path))?;
        let baseline = length.max(LEAST_BASELINE_BYTES);
        let (client, path) = (client.clone(), path.to_owned());
        Ok(Self { client, path, file, length, synced_length: length, baseline, contents, failure: None })
    }

    pub(super) fn append(&mut self, change: Change) -> Result<(), PendingError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        self.contents.check_limits(&change)?;
        let written = self.write(change).map_err(io_error_at(&self.path));
        // After a failed write or sync nobody knows what is on disk: only reading it anew tells.
        self.failure = written.as_ref().err().cloned();
        written
    }

    fn write(&mut self, change: Change) -> io::Result<()> {
        let record = encode_record(self.synced_length, &change);
        self.file.seek(SeekFrom::Start(self.length))?;
        self.file.write_all(&record)?;
        self.length += record.len() as u64;
        let must_be_durable = matches!(change, Change::Begin(_) | Change::BeginAtLeastOnce(_));
        self.contents.apply(change);
        if self.length >= self.baseline * 2 {
            match Replacement::prepare(&self.path) {
                Ok(replacement) => return self.compact(replacement),
                // Nothing was written: the file is as good as it was, and only longer than it would have to be.
                Err(error) => {
                    tracing::warn!(path = %self.path.display(), %error, "cannot compact the pending file; it grows until compaction succeeds");
                    self.baseline = self.length;
                }
            }
        }
        if must_be_durable {
            self.file.sync_data()?;
            still_there(&self.file)?;
            self.synced_length = self.length;
        }
        Ok(())
    }

    fn compact(&mut self, replacement: Replacement) -> io::Result<()> {
        let bytes = encode_file(&self.client, self.contents.to_changes());
        self.file = replacement.put(&self.path, &bytes)?;
        self.length = bytes.len() as u64;
        self.synced_length = self.length;
        self.baseline = self.length.max(LEAST_BASELINE_BYTES);
        Ok(())
    }
}

/// What is on disk under no name is lost with the process.
#[cfg(unix)]
fn still_there(file: &File) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;

    if file.metadata()?.nlink() > 0 {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "the pending file was removed while it was in use; restart the job"))
}

#[cfg(not(unix))]
fn still_there(_: &File) -> io::Result<()> {
    Ok(())
}

/// Puts a whole file in place: afterwards it is there durably, or the old one still is.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    Replacement::prepare(path)?.put(path, bytes).map(drop)
}

/// All that is opened to put a file in place. It is opened first: whoever has no descriptor left is told before anything
/// is written.
struct Replacement {
    temporary: PathBuf,
    file: File,
    dir: File,
}

impl Replacement {
    fn prepare(path: &Path) -> io::Result<Self> {
        let temporary = path.with_extension("pending.new");
        let dir = File::open(path.parent().unwrap_or(Path::new(".")))?;
        Ok(Self { file: File::create(&temporary)?, temporary, dir })
    }

    /// The file, which is at `path` now.
    fn put(mut self, path: &Path, bytes: &[u8]) -> io::Result<File> {
        self.file.write_all(bytes)?;
        self.file.sync_all()?;
        fs::rename(&self.temporary, path)?;
        self.dir.sync_all()?;
        Ok(self.file)
    }
}

pub(super) fn io_error_at(path: &Path) -> impl Fn(io::Error) -> PendingError + use<> {
    let path = path.to_owned();
    move |error| PendingError::Io { path: path.clone(), cause: Cause::new(format!("{error}{}", remedy(&error))) }
}

fn refused(path: &Path, client: &ClientName, refusal: DecodeError) -> PendingError {
    let path = path.to_owned();
    match refusal {
        DecodeError::OtherClient(owner) => PendingError::OtherClient { path, owner, client: client.clone() },
        DecodeError::Damaged(offset, what) => PendingError::Damaged { path, offset: offset as u64, what },
        DecodeError::Version(version) => PendingError::UnknownVersion { path, version },
    }
}
