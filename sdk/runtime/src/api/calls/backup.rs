//! Downloads a backup of the coordinator's store (its durable state), and verifies it while it streams.

use std::{
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use ratified_protocol::{BackupProblem, BackupReader, BackupSummary};
use thiserror::Error;

use crate::{
    api::{
        CoordinatorApi,
        classify::not_the_coordinator,
        connection::{
            credential::Authorization,
            response,
            send::{self, CallerHeaders},
        },
    },
    disk::{FileError, at as failed_to, sync_dir},
    error::{ApiError, Cause},
};

const CALL: &str = "backup";
/// How long to wait for the next chunk. The coordinator reads its whole log before it sends the first record.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// A backup failed. The coordinator's store is unaffected, so it is safe to try again.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup request failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The stream was cut off: the connection failed, or the coordinator ended it early.
    #[error("the backup was interrupted: {0}; check the coordinator's log and try again")]
    Cut(Cause),
    /// The received data is corrupt or truncated.
    #[error("the backup failed verification: {0}; take another backup")]
    Damaged(#[from] BackupProblem),
    /// The file cannot be written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A job's state cannot be copied. An earlier backup of the same name is still complete.
    #[error("cannot back up the jobs' state: {0}")]
    State(Cause),
}

/// A backup stream. Its data is valid only if [`Backup::finish`] succeeds.
#[derive(Debug)]
pub struct Backup {
    response: reqwest::Response,
    reader: BackupReader,
}

impl Backup {
    /// Returns the next chunk, or `None` at the end of the stream.
    ///
    /// # Errors
    /// See [`BackupError`]. Discard all chunks after an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let timed_out = |_| BackupError::Cut(Cause::new(format!("no data received for {} s", CHUNK_TIMEOUT.as_secs())));
        let received = tokio::time::timeout(CHUNK_TIMEOUT, self.response.chunk()).await.map_err(timed_out)?;
        let chunk = received.map_err(|e| BackupError::Cut(Cause::new(e)))?;
        if let Some(bytes) = &chunk {
            // The reader only verifies here, so the callback ignores the records.
            self.reader.feed(bytes, &mut |_, _| {})?;
        }
        Ok(chunk)
    }

    /// Verifies that the backup is complete.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if it is truncated. Discard the received data.
    pub fn finish(self) -> Result<BackupSummary, BackupError> {
        Ok(self.reader.finish()?)
    }
}

impl CoordinatorApi {
    /// Starts an online backup of the coordinator's store. The request is not retried.
    ///
    /// # Errors
    /// See [`ApiError`]. `OVERLOADED` means that another backup is running.
    pub async fn backup(&self) -> Result<Backup, ApiError> {
        let no_response = |cause| ApiError::Unavailable { call: CALL, attempts: 1, cause };
        let candidates = self.endpoints.candidates(None);
        let endpoint =
            candidates.endpoints.first().ok_or_else(|| no_response(Cause::new("no coordinator URL is configured")))?;
        let authorization = self.authorization.as_ref().map(Authorization::header);
        let headers = CallerHeaders { known_store: None, authorization, trace: self.current_trace() };
        let request = send::build_post(endpoint.url("/v1/backup", &[]), &headers, b"{}".to_vec());
        let sent = tokio::time::timeout(self.options.call_deadline, self.endpoints.transport().execute(request)).await;
        let response = sent.map_err(|_| no_response(Cause::new("the request timed out")))?.map_err(no_response)?;
        if response.status().as_u16() == 200 {
            return Ok(Backup { response, reader: BackupReader::new() });
        }
        let rejection = response::read(response).await.map_err(no_response)?;
        match rejection.body.problem() {
            Some(problem) if problem.status == rejection.status => Err(ApiError::Rejected(Box::new(problem))),
            _ => Err(not_the_coordinator(CALL, &rejection)),
        }
    }

    /// Writes a verified backup to `file`, replacing it atomically and durably.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn backup_to(&self, file: &Path) -> Result<BackupSummary, BackupError> {
        let backup = self.backup().await?;
        let temporary = TemporaryFile::create(file)?;
        temporary.download(backup).await
    }
}

/// A temporary file next to the destination. It is deleted on drop, unless it has been renamed.
struct TemporaryFile {
    destination: PathBuf,
    path: PathBuf,
    /// `None` while a blocking task owns the file.
    file: Option<File>,
}

impl TemporaryFile {
    fn create(destination: &Path) -> Result<Self, FileError> {
        let mut name = destination.file_name().unwrap_or_default().to_owned();
        name.push(".unfinished");
        let path = destination.with_file_name(name);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        // A backup contains the jobs' payloads, so only its owner may read it.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.open(&path).map_err(failed_to("make", &path))?;
        Ok(Self { destination: destination.to_owned(), path, file: Some(file) })
    }

    async fn download(mut self, mut backup: Backup) -> Result<BackupSummary, BackupError> {
        let mut buffer = BytesMut::new();
        while let Some(bytes) = backup.next().await? {
            buffer.extend_from_slice(&bytes);
            if buffer.len() >= WRITE_BUFFER_BYTES {
                self.write(buffer.split().freeze()).await?;
            }
        }
        self.write(buffer.freeze()).await?;
        let summary = backup.finish()?;
        self.sync_and_rename().await?;
        Ok(summary)
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        let path = self.path.clone();
        let written = run_blocking(move || {
            file.write_all(&bytes).map_err(failed_to("write", &path))?;
            Ok(file)
        });
        self.file = Some(written.await?);
        Ok(())
    }

    async fn sync_and_rename(&mut self) -> Result<(), BackupError> {
        let Some(file) = self.file.take() else { return Ok(()) };
        let destination = self.destination.clone();
        let path = self.path.clone();
        run_blocking(move || {
            file.sync_all().map_err(failed_to("sync", &path))?;
            fs::rename(&path, &destination).map_err(failed_to("rename to", &destination))?;
            // The parent of a bare file name is the empty path.
            let directory = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
            sync_dir(directory.unwrap_or(Path::new(".")))
        })
        .await
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // After the rename, this fails harmlessly.
        let _ = fs::remove_file(&self.path);
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, BackupError> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(|e| BackupError::Cut(Cause::new(e)))??)
}
