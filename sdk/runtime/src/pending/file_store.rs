//! [`FileStore`] opens and locks one log for each client, `<client>.pending`, which `synced_file.rs` writes. The lock
//! is on a separate file, `<client>.lock`, because compaction replaces the log.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions, TryLockError},
    io::{Read as _, Write},
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak},
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};

use super::{
    Change, PendingContents, PendingError, PendingLog, PendingStore,
    synced_file::{SyncedFile, io_error_at},
};
use crate::{error::Cause, ids::this_process, span::traced_blocking, store_identity::StoreIdentity};

/// How much of a lock file's contents, the holder's host and process id, an error quotes.
const MAX_HOLDER_BYTES: u64 = 200;

/// Keeps pending transactions in a directory, one file per client.
///
/// Beginning a transaction costs one `fdatasync`, which also syncs earlier changes. A file is compacted atomically when
/// its size has doubled. A tail torn by a crash is discarded; any other damage is an error. A file lock excludes other
/// processes.
///
/// ```no_run
/// use ratified::{JobSinkBuilder, client::pending::FileStore, protocol::CoordinatorApi, sinks::file::FileSink};
///
/// # async fn run(api: CoordinatorApi, sink: FileSink<u64>) -> Result<(), ratified::BoxError> {
/// let sink = JobSinkBuilder::new(sink, api).pending(FileStore::new("orders.pending")).open("orders".parse()?).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct FileStore {
    dir: PathBuf,
}

impl FileStore {
    /// Uses `dir`, which must be on a local disk. The directory is created when the first client opens.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }
}

#[async_trait]
impl PendingStore for FileStore {
    async fn open(&self, client: &ClientName) -> Result<Arc<dyn PendingLog>, PendingError> {
        let dir = self.dir.clone();
        let client = client.clone();
        let log = run_blocking(self.dir.clone(), move || FileLog::open_shared(&dir, &client)).await?;
        Ok(log)
    }
}

/// The logs that this process has open, by path. A second `open` in the same process shares the first one's log. The
/// file lock only excludes other processes: within one, the coordinator's epoch fences the earlier user.
static OPEN_LOGS: Mutex<BTreeMap<PathBuf, Weak<FileLog>>> = Mutex::new(BTreeMap::new());

/// Notified when a log has been closed. Between the drop of its last reference and the release of its file lock, a log
/// can be neither shared nor opened again, so `open` waits for this.
static LOG_CLOSED: Condvar = Condvar::new();

struct FileLog {
    path: PathBuf,
    state: Arc<Mutex<SyncedFile>>,
    /// `None` only during `drop`.
    lock_file: Option<File>,
}

impl Drop for FileLog {
    fn drop(&mut self) {
        let mut open_logs = OPEN_LOGS.lock().unwrap_or_else(PoisonError::into_inner);
        // Closing the file may not release the lock: a forked child shares the descriptor until it calls `exec`.
        if let Some(file) = self.lock_file.take()
            && let Err(error) = file.unlock()
        {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot unlock the pending file; the lock is held until the process exits"
            );
        }
        open_logs.remove(&self.path);
        LOG_CLOSED.notify_all();
    }
}

impl FileLog {
    fn open_shared(dir: &Path, client: &ClientName) -> Result<Arc<Self>, PendingError> {
        crate::disk::check_local(dir).map_err(io_error_at(dir))?;
        crate::disk::create_private_dir(dir).map_err(io_error_at(dir))?;
        let dir = dir.canonicalize().map_err(io_error_at(dir))?;
        let path = dir.join(format!("{client}.pending"));
        let mut open_logs = OPEN_LOGS.lock().unwrap_or_else(PoisonError::into_inner);
        // An entry whose log cannot be upgraded is being closed. Wait until it is gone.
        while let Some(entry) = open_logs.get(&path) {
            if let Some(log) = entry.upgrade() {
                // `log` may become the last reference, and dropping that locks the registry. Unlock it first.
                drop(open_logs);
                let mut state = log.lock();
                // Opening a log again is how a caller recovers from an I/O error.
                if state.failure.is_some() {
                    *state = SyncedFile::load(client, &path)?;
                }
                drop(state);
                return Ok(log);
            }
            open_logs = LOG_CLOSED.wait(open_logs).unwrap_or_else(PoisonError::into_inner);
        }
        let lock_file = acquire_file_lock(&dir.join(format!("{client}.lock")))?;
        let state = Arc::new(Mutex::new(SyncedFile::load(client, &path)?));
        let log = Arc::new(Self { path: path.clone(), state, lock_file: Some(lock_file) });
        open_logs.insert(path, Arc::downgrade(&log));
        Ok(log)
    }

    fn lock(&self) -> MutexGuard<'_, SyncedFile> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn append(&self, change: Change) -> Result<(), PendingError> {
        let state = self.state.clone();
        run_blocking(self.path.clone(), move || {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            state.append(change)
        })
        .await
    }
}

#[async_trait]
impl PendingLog for FileLog {
    fn contents(&self) -> PendingContents {
        self.lock().contents.clone()
    }

    async fn begin(&self, id: TxnId) -> Result<(), PendingError> {
        self.append(Change::Begin(id)).await
    }

    async fn begin_at_least_once(&self, id: TxnId) -> Result<(), PendingError> {
        self.append(Change::BeginAtLeastOnce(id)).await
    }

    async fn attach(&self, id: TxnId, handle: Vec<u8>) -> Result<(), PendingError> {
        self.append(Change::Handle(id, handle)).await
    }

    async fn remove(&self, id: TxnId) -> Result<(), PendingError> {
        self.append(Change::Remove(id)).await
    }

    async fn note_store(&self, store: StoreIdentity) -> Result<(), PendingError> {
        self.append(Change::Store(store)).await
    }
}

fn acquire_file_lock(path: &Path) -> Result<File, PendingError> {
    let options = OpenOptions::new().create(true).truncate(false).read(true).write(true).to_owned();
    let mut file = options.open(path).map_err(io_error_at(path))?;
    let this = this_process();
    match file.try_lock() {
        Ok(()) => {
            // The contents only serve another process's error message, so a failure is ignored. If the disk is
            // unwritable, the next write to the log reports that.
            let _ = file.set_len(0).and_then(|()| file.write_all(this.as_bytes()));
            Ok(file)
        }
        Err(TryLockError::WouldBlock) => {
            let mut holder = Vec::new();
            // The file is empty if the holder has only just locked it, or is another program.
            let _ = file.take(MAX_HOLDER_BYTES).read_to_end(&mut holder);
            let holder = String::from_utf8_lossy(&holder).escape_debug().to_string();
            let holder = if holder.is_empty() { "unknown".to_owned() } else { holder };
            Err(PendingError::Locked { path: path.to_owned(), holder, this })
        }
        Err(TryLockError::Error(error)) => Err(io_error_at(path)(error)),
    }
}

async fn run_blocking<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce() -> Result<T, PendingError> + Send + 'static,
) -> Result<T, PendingError> {
    match tokio::task::spawn_blocking(traced_blocking(work)).await {
        Ok(result) => result,
        Err(error) => Err(PendingError::Io { path, cause: Cause::new(error) }),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use std::process::{Command, Stdio};

    use super::*;
    use crate::ids::IdSource;

    fn client() -> ClientName {
        "job.0".parse().unwrap()
    }

    async fn open(dir: &Path) -> Result<Arc<dyn PendingLog>, PendingError> {
        FileStore::new(dir).open(&client()).await
    }

    #[tokio::test]
    async fn contents_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        // `draw` generates a new transaction id. The empty list means that there are no earlier ids to exceed.
        let mut ids = IdSource::above([]);
        let a = ids.draw().unwrap();
        let b = ids.draw().unwrap();
        let c = ids.draw().unwrap();
        let store: StoreIdentity = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.12".parse().unwrap();
        let log = open(dir.path()).await.unwrap();
        log.note_store(store.clone()).await.unwrap();
        for id in [a, b, c] {
            log.begin(id).await.unwrap();
        }
        log.attach(b, b"handle".to_vec()).await.unwrap();
        log.remove(a).await.unwrap();
        let before = log.contents();
        drop(log);
        let after = open(dir.path()).await.unwrap().contents();
        assert_eq!(after, before);
        assert_eq!(after.store, Some(store));
        assert_eq!(after.entries, BTreeMap::from([(b, Some(b"handle".to_vec())), (c, None)]));
    }

    #[tokio::test]
    async fn torn_tail_is_truncated_and_appends_continue() {
        let dir = tempfile::tempdir().unwrap();
        let mut ids = IdSource::above([]);
        let kept = ids.draw().unwrap();
        let log = open(dir.path()).await.unwrap();
        log.begin(kept).await.unwrap();
        drop(log);
        let path = dir.path().join("job.0.pending");
        let intact = fs::read(&path).unwrap();
        // Append the first five bytes of a record, as a crash during a write would leave them.
        fs::write(&path, [&intact[..], &[45, 0, 0, 0, 210]].concat()).unwrap();
        let next = ids.draw().unwrap();
        let log = open(dir.path()).await.unwrap();
        log.begin(next).await.unwrap();
        drop(log);
        let entries = open(dir.path()).await.unwrap().contents().entries;
        assert_eq!(entries.into_keys().collect::<Vec<_>>(), [kept, next]);
    }

    #[tokio::test]
    async fn damage_is_reported_with_file_and_offset() {
        let dir = tempfile::tempdir().unwrap();
        let mut ids = IdSource::above([]);
        let log = open(dir.path()).await.unwrap();
        for _ in 0..3 {
            log.begin(ids.draw().unwrap()).await.unwrap();
        }
        drop(log);
        let path = dir.path().join("job.0.pending");
        let mut bytes = fs::read(&path).unwrap();
        // Flip a bit in the first record, which starts after the header of 27 bytes.
        bytes[50] ^= 0x10;
        fs::write(&path, bytes).unwrap();
        let Err(PendingError::Damaged { path: reported_path, offset, .. }) = open(dir.path()).await else {
            panic!("the corruption was not reported")
        };
        assert_eq!((reported_path.file_name(), offset), (path.file_name(), 27));
    }

    #[tokio::test]
    async fn compaction_bounds_the_file_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut ids = IdSource::above([]);
        let log = open(dir.path()).await.unwrap();
        let kept = ids.draw().unwrap();
        log.begin(kept).await.unwrap();
        for _ in 0..1000 {
            let id = ids.draw().unwrap();
            log.begin(id).await.unwrap();
            log.attach(id, vec![7; 100]).await.unwrap();
            log.remove(id).await.unwrap();
        }
        drop(log);
        let length = fs::metadata(dir.path().join("job.0.pending")).unwrap().len();
        // A small file is compacted at 8 KiB, and one more record may have been appended.
        assert!(length < 8192 + 200, "{length}");
        assert_eq!(open(dir.path()).await.unwrap().contents().entries, BTreeMap::from([(kept, None)]));
    }

    #[tokio::test]
    async fn a_second_open_in_one_process_shares_the_first_ones_file() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).await.unwrap();
        let second = open(dir.path()).await.unwrap();
        first.begin(IdSource::above([]).draw().unwrap()).await.unwrap();
        assert_eq!(second.contents().entries.len(), 1);
    }

    #[test]
    fn open_waits_for_a_log_that_is_being_closed() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..300 {
            let log = FileLog::open_shared(dir.path(), &client()).unwrap();
            let closing = std::thread::spawn(move || drop(log));
            let reopened = FileLog::open_shared(dir.path(), &client());
            assert!(reopened.is_ok(), "{:?}", reopened.err());
            closing.join().unwrap();
        }
    }

    #[tokio::test]
    async fn appends_continue_if_compaction_fails() {
        let dir = tempfile::tempdir().unwrap();
        let mut ids = IdSource::above([]);
        let log = open(dir.path()).await.unwrap();
        // A directory at the temporary file's path makes compaction fail.
        let obstacle = dir.path().join("job.0.pending.new");
        fs::create_dir(&obstacle).unwrap();
        let mut begun = Vec::new();
        for _ in 0..100 {
            let id = ids.draw().unwrap();
            log.begin(id).await.unwrap();
            log.attach(id, vec![7; 200]).await.unwrap();
            begun.push(id);
        }
        fs::remove_dir(&obstacle).unwrap();
        log.begin(ids.draw().unwrap()).await.unwrap();
        drop(log);
        let entries = open(dir.path()).await.unwrap().contents().entries;
        assert!(begun.iter().all(|id| entries[id] == Some(vec![7; 200])));
    }

    #[tokio::test]
    async fn io_error_fails_all_appends_until_the_log_is_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let mut ids = IdSource::above([]);
        let kept = ids.draw().unwrap();
        let next = ids.draw().unwrap();
        let log = FileLog::open_shared(dir.path(), &client()).unwrap();
        log.begin(kept).await.unwrap();
        // Swapping in a read-only descriptor makes one write fail. The error must persist after it is swapped back.
        let read_only = File::open(dir.path().join("job.0.pending")).unwrap();
        let writable = std::mem::replace(&mut log.lock().file, read_only);
        assert!(matches!(log.begin(next).await, Err(PendingError::Io { .. })));
        log.lock().file = writable;
        assert!(matches!(log.begin(next).await, Err(PendingError::Io { .. })));
        let reopened = open(dir.path()).await.unwrap();
        assert_eq!(reopened.contents().entries, BTreeMap::from([(kept, None)]));
        reopened.begin(next).await.unwrap();
        log.remove(kept).await.unwrap();
    }

    #[tokio::test]
    async fn handle_is_stored_up_to_the_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let id = IdSource::above([]).draw().unwrap();
        let log = open(dir.path()).await.unwrap();
        log.begin(id).await.unwrap();
        log.attach(id, vec![7; 65_536]).await.unwrap();
        assert!(matches!(log.attach(id, vec![7; 65_537]).await, Err(PendingError::HandleTooLarge { .. })));
        drop(log);
        assert_eq!(open(dir.path()).await.unwrap().contents().entries, BTreeMap::from([(id, Some(vec![7; 65_536]))]));
    }

    #[tokio::test]
    async fn lock_excludes_a_second_process_until_the_first_exits() {
        let dir = tempfile::tempdir().unwrap();
        let lock_path = dir.path().join("job.0.lock");
        fs::write(&lock_path, "").unwrap();
        // The child prints a line once it holds the lock, and holds it until its input is closed.
        let mut holder = Command::new("flock")
            .arg(&lock_path)
            .args(["sh", "-c", "echo held; cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = [0; 5];
        holder.stdout.as_mut().unwrap().read_exact(&mut line).unwrap();
        let message = open(dir.path()).await.map(drop).unwrap_err().to_string();
        let path = lock_path.canonicalize().unwrap();
        let this = this_process();
        let locked_message = |holder: &str| {
            format!(
                "{} is held by another process: {holder}; this is {this}. Stop the other process, or use another \
                 client name",
                path.display()
            )
        };
        assert_eq!(message, locked_message("unknown"));
        fs::write(&lock_path, "elsewhere:7\n").unwrap();
        assert_eq!(open(dir.path()).await.map(drop).unwrap_err().to_string(), locked_message("elsewhere:7\\n"));
        drop(holder.stdin.take());
        holder.wait().unwrap();
        let log = open(dir.path()).await.unwrap();
        assert_eq!(fs::read_to_string(&lock_path).unwrap(), this);
        drop(log);
    }

    /// A symlink imitates a case-insensitive file system, on which both names lead to one file.
    #[tokio::test]
    async fn file_of_another_client_is_rejected_with_both_names() {
        let dir = tempfile::tempdir().unwrap();
        let id = IdSource::above([]).draw().unwrap();
        let log = open(dir.path()).await.unwrap();
        log.begin(id).await.unwrap();
        std::os::unix::fs::symlink(dir.path().join("job.0.pending"), dir.path().join("JOB.0.pending")).unwrap();
        let other = FileStore::new(dir.path()).open(&"JOB.0".parse().unwrap()).await.map(drop).unwrap_err();
        let expected = format!(
            "{} is the file of job.0, not of JOB.0: this file system treats the two names as equal; rename one of \
             them, or keep them in different directories",
            dir.path().canonicalize().unwrap().join("JOB.0.pending").display()
        );
        assert_eq!(other.to_string(), expected);
        log.remove(id).await.unwrap();
    }

    #[tokio::test]
    async fn deleted_file_fails_the_next_begin_and_is_recreated_by_open() {
        let dir = tempfile::tempdir().unwrap();
        let pending = dir.path().join("pending");
        let mut ids = IdSource::above([]);
        let log = open(&pending).await.unwrap();
        let path = pending.canonicalize().unwrap().join("job.0.pending");
        fs::remove_dir_all(&pending).unwrap();
        let id = ids.draw().unwrap();
        let message = log.begin(id).await.unwrap_err().to_string();
        assert_eq!(
            message,
            format!("{}: the pending file was removed while it was in use; restart the job", path.display())
        );
        let reopened = open(&pending).await.unwrap();
        assert_eq!(reopened.contents(), PendingContents::default());
        reopened.begin(id).await.unwrap();
        drop((log, reopened));
        assert_eq!(open(&pending).await.unwrap().contents().entries, BTreeMap::from([(id, None)]));
        assert!(path.exists());
    }

    #[tokio::test]
    async fn full_disk_error_names_the_file_and_earlier_ids_survive() {
        let disk = ratified_servers::SmallDisk::mount(256 << 10);
        let mut ids = IdSource::above([]);
        let filler = disk.path().join("filler");
        let fill = || drop(fs::write(&filler, vec![7; 1 << 20]));
        fill();
        let message = open(&disk.path()).await.map(drop).unwrap_err().to_string();
        assert!(message.contains("job.0.pending: No space left on device"), "{message}");
        fs::remove_file(&filler).unwrap();
        let log = open(&disk.path()).await.unwrap();
        let kept = ids.draw().unwrap();
        log.begin(kept).await.unwrap();
        fill();
        let mut error = None;
        // Appends succeed until the file's last page is full.
        for _ in 0..200 {
            error = log.begin(ids.draw().unwrap()).await.err();
            if error.is_some() {
                break;
            }
        }
        let message = error.unwrap().to_string();
        assert!(message.contains("job.0.pending: No space left on device"), "{message}");
        fs::remove_file(&filler).unwrap();
        let reopened = open(&disk.path()).await.unwrap();
        assert!(reopened.contents().entries.contains_key(&kept));
        reopened.begin(ids.draw().unwrap()).await.unwrap();
    }

    #[tokio::test]
    async fn error_names_a_directory_that_cannot_be_created() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let dangling_link = dir.path().join("link");
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(dir.path().join("gone"), &dangling_link).unwrap();
        for (path, reason) in [
            (file.join("pending"), "Not a directory"),
            (dangling_link, "File exists"),
            (dir.path().join("d".repeat(256)), "File name too long"),
        ] {
            let message = open(&path).await.map(drop).unwrap_err().to_string();
            assert!(message.starts_with(&format!("{}: {reason}", path.display())), "{message}");
        }
        let unusual_path = dir.path().join("two\nlines");
        open(&unusual_path).await.unwrap().begin(IdSource::above([]).draw().unwrap()).await.unwrap();
    }
}
