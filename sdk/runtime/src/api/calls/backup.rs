//! A backup of the coordinator's store, checked while it comes.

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
    disk::{FileError, at, sync_dir},
    error::{ApiError, Cause},
};

const CALL: &str = "backup";
/// How long the coordinator may be silent: it reads its whole log once before it sends the first record.
const SILENCE: Duration = Duration::from_secs(600);
/// Bytes that are written to a file at once.
const WRITE_BYTES: usize = 1 << 20;

/// A backup failed. The coordinator's store is unaffected, so it is safe to try again.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup request failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The connection failed or the coordinator ended the stream early.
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
        let silent = |_| BackupError::Cut(Cause::new(format!("no data received for {} s", SILENCE.as_secs())));
        let next = tokio::time::timeout(SILENCE, self.response.chunk()).await.map_err(silent)?;
        let next = next.map_err(|e| BackupError::Cut(Cause::new(e)))?;
        if let Some(bytes) = &next {
            self.reader.feed(bytes, &mut |_, _| {})?;
        }
        Ok(next)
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
        let unanswered = |cause| ApiError::Unanswered { call: CALL, attempts: 1, cause };
        let round = self.endpoints.candidates(None);
        let endpoint =
            round.endpoints.first().ok_or_else(|| unanswered(Cause::new("no coordinator URL is configured")))?;
        let authorization = self.authorization.as_ref().map(Authorization::header);
        let says = CallerHeaders { known_store: None, authorization, trace: self.current_trace() };
        let request = send::build_post(endpoint.url("/v1/backup", &[]), &says, b"{}".to_vec());
        let asked = tokio::time::timeout(self.options.call_deadline, self.endpoints.transport().execute(request)).await;
        let response = asked.map_err(|_| unanswered(Cause::new("the request timed out")))?.map_err(unanswered)?;
        if response.status().as_u16() == 200 {
            return Ok(Backup { response, reader: BackupReader::new() });
        }
        let reply = response::read(response).await.map_err(unanswered)?;
        match reply.body.problem() {
            Some(problem) if problem.status == reply.status => Err(ApiError::Refused(Box::new(problem))),
            _ => Err(not_the_coordinator(CALL, &reply)),
        }
    }

    /// Writes a verified backup to `file`, replacing it atomically and durably.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn backup_to(&self, file: &Path) -> Result<BackupSummary, BackupError> {
        let backup = self.backup().await?;
        let unfinished = Unfinished::make(file)?;
        unfinished.fill(backup).await
    }
}

/// A file beside the one that it becomes. It is removed unless it does.
struct Unfinished {
    file: PathBuf,
    path: PathBuf,
    /// Nothing while it is written to.
    open: Option<File>,
}

impl Unfinished {
    fn make(file: &Path) -> Result<Self, FileError> {
        let mut name = file.file_name().unwrap_or_default().to_owned();
        name.push(".unfinished");
        let path = file.with_file_name(name);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        // It holds whatever jobs have given the coordinator to keep.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let open = options.open(&path).map_err(at("make", &path))?;
        Ok(Self { file: file.to_owned(), path, open: Some(open) })
    }

    async fn fill(mut self, mut backup: Backup) -> Result<BackupSummary, BackupError> {
        let mut ready = BytesMut::new();
        while let Some(bytes) = backup.next().await? {
            ready.extend_from_slice(&bytes);
            if ready.len() >= WRITE_BYTES {
                self.write(ready.split().freeze()).await?;
            }
        }
        self.write(ready.freeze()).await?;
        let summary = backup.finish()?;
        self.put_in_place().await?;
        Ok(summary)
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        let Some(mut open) = self.open.take() else { return Ok(()) };
        let path = self.path.clone();
        let written = blocking(move || {
            open.write_all(&bytes).map_err(at("write", &path))?;
            Ok(open)
        });
        self.open = Some(written.await?);
        Ok(())
    }

    async fn put_in_place(&mut self) -> Result<(), BackupError> {
        let Some(open) = self.open.take() else { return Ok(()) };
        let (file, path) = (self.file.clone(), self.path.clone());
        blocking(move || {
            open.sync_all().map_err(at("sync", &path))?;
            fs::rename(&path, &file).map_err(at("rename to", &file))?;
            let above = file.parent().filter(|above| !above.as_os_str().is_empty());
            sync_dir(above.unwrap_or(Path::new(".")))
        })
        .await
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Renamed, there is none.
        let _ = fs::remove_file(&self.path);
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, BackupError> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(|e| BackupError::Cut(Cause::new(e)))??)
}
