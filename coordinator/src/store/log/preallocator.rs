//! A background thread that allocates the write-ahead log's next segment file before it is needed, and deletes the
//! segments that compaction has made obsolete.
//!
//! Both are slow, and would otherwise delay a commit. If an allocation fails, the thread marks the store as low on
//! space and retries until it succeeds.

use std::{
    fs::File,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use super::{directory::NEXT, locked_dir::Dir, segment};
use crate::store::StoreStatus;

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::store::log::ahead";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A zero-filled, synced file that can become the next segment.
#[derive(Debug)]
pub(super) struct PreallocatedSegment {
    pub(super) file: File,
    pub(super) bytes: u64,
}

#[derive(Default)]
struct State {
    /// The size of the segment to allocate. It stays set until the allocation succeeds.
    requested_bytes: Option<u64>,
    ready: Option<PreallocatedSegment>,
    /// The error of the latest allocation, if it failed.
    last_error: Option<io::Error>,
    /// The names of the segments to delete, oldest first.
    obsolete: Vec<String>,
    is_stopping: bool,
}

struct Shared {
    dir: Arc<Dir>,
    status: Arc<StoreStatus>,
    state: Mutex<State>,
    changed: Condvar,
}

/// A handle to the thread. Dropping it stops the thread and waits for it.
pub(super) struct Preallocator {
    shared: Arc<Shared>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Preallocator {
    /// Starts the thread for a segment directory, and requests a first segment of `bytes`.
    pub(super) fn start(dir: Arc<Dir>, status: Arc<StoreStatus>, bytes: u64) -> io::Result<Self> {
        let state = Mutex::new(State { requested_bytes: Some(bytes), ..State::default() });
        let shared = Arc::new(Shared { dir, status, state, changed: Condvar::new() });
        let worker = shared.clone();
        let thread = thread::Builder::new().name("ratified-ahead".to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Requests another segment. The caller must have taken the previous one.
    pub(super) fn request(&self, bytes: u64) {
        self.shared.lock().requested_bytes = Some(bytes);
        self.shared.changed.notify_all();
    }

    /// Takes the preallocated segment, and waits for it if necessary. An error means that the log has no space left.
    pub(super) fn take(&self) -> io::Result<PreallocatedSegment> {
        let is_pending = |state: &mut State| state.ready.is_none() && state.last_error.is_none();
        let guard = self.shared.changed.wait_while(self.shared.lock(), is_pending);
        let mut state = guard.unwrap_or_else(PoisonError::into_inner);
        match (state.ready.take(), &state.last_error) {
            (Some(ready), _) => Ok(ready),
            (None, Some(error)) => Err(clone_error(error)),
            // Only possible if a poisoned lock ended the wait.
            (None, None) => Err(io::ErrorKind::Other.into()),
        }
    }

    /// Queues segments for deletion in the given order, which must be oldest first.
    pub(super) fn remove_segments(&self, obsolete: Vec<String>) {
        self.shared.lock().obsolete.extend(obsolete);
        self.shared.changed.notify_all();
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.lock().is_stopping = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self) {
        // The log queues segments in `state.obsolete`. The thread moves them to this list, so that it can delete them
        // without the lock. A segment whose deletion fails stays here, and is retried when the log queues another.
        let mut to_delete = Vec::new();
        loop {
            let mut state = self.lock();
            while !state.is_stopping && state.requested_bytes.is_none() && state.obsolete.is_empty() {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            let has_more_to_delete = !state.obsolete.is_empty();
            to_delete.append(&mut state.obsolete);
            let requested_bytes = state.requested_bytes;
            let is_stopping = state.is_stopping;
            drop(state);
            // Delete first: the allocation may need the space.
            if has_more_to_delete {
                remove_oldest_first(&self.dir, &mut to_delete);
            }
            if is_stopping {
                return;
            }
            if let Some(bytes) = requested_bytes {
                self.allocate_next(bytes);
            }
        }
    }

    /// Makes one attempt to allocate the next segment. After a failure, waits until a retry is due.
    fn allocate_next(&self, bytes: u64) {
        let path = self.dir.path_of(NEXT);
        let allocated =
            self.dir.create(NEXT).and_then(|file| segment::allocate(file, bytes, || self.lock().is_stopping));
        let mut state = self.lock();
        match allocated {
            Ok(file) => {
                let was_low_on_space = self.status.set_low_on_space(false);
                if was_low_on_space {
                    tracing::info!(target: LOG_TARGET, path = %path.display(), bytes,
                        "disk space is available again; allocated the next segment");
                }
                state.ready = Some(PreallocatedSegment { file, bytes });
                state.last_error = None;
                state.requested_bytes = None;
                self.changed.notify_all();
            }
            Err(_) if state.is_stopping => {}
            Err(error) => {
                // The partial file would only waste disk space.
                let _ = self.dir.remove(NEXT);
                let was_low_on_space = self.status.set_low_on_space(true);
                if !was_low_on_space {
                    tracing::error!(target: LOG_TARGET, path = %path.display(), bytes, %error, "cannot allocate the \
                        next segment; new transactions are rejected until disk space or file descriptors are freed");
                }
                state.last_error = Some(error);
                self.changed.notify_all();
                // Retry early if there are segments to delete, because that frees space.
                let is_idle = |state: &mut State| !state.is_stopping && state.obsolete.is_empty();
                drop(self.changed.wait_timeout_while(state, RETRY_INTERVAL, is_idle));
            }
        }
    }

    // Poisoning can be ignored, because a panic cannot leave the state half updated.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Deletes segments, oldest first, and takes them off the list. Stops at a failure: if an older segment outlived
/// a newer one, the log would have a gap, and the records that the newer one deleted would reappear.
fn remove_oldest_first(dir: &Dir, obsolete: &mut Vec<String>) {
    let mut removed = 0;
    for name in obsolete.iter() {
        if let Err(error) = dir.remove(name) {
            let path = dir.path_of(name);
            tracing::warn!(target: LOG_TARGET, path = %path.display(), %error,
                "cannot remove an old segment; the next start retries");
            break;
        }
        removed += 1;
    }
    obsolete.drain(..removed);
    if removed > 0
        && let Err(error) = dir.sync()
    {
        tracing::warn!(target: LOG_TARGET, %error,
            "cannot sync the segment directory; removed segments may reappear after a crash");
    }
}

/// Copies an `io::Error`, which does not implement `Clone`.
fn clone_error(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn newer_segments_stay_until_an_older_one_can_be_deleted() {
        let root = tempfile::tempdir().unwrap();
        let dir = Dir::open(root.path()).unwrap();
        let [older, newer] = ["1", "2"].map(|name| root.path().join(name));
        // Unlinking a directory fails.
        fs::create_dir(&older).unwrap();
        fs::write(&newer, "").unwrap();

        let mut obsolete = vec!["1".to_owned()];
        remove_oldest_first(&dir, &mut obsolete);
        obsolete.push("2".to_owned());
        remove_oldest_first(&dir, &mut obsolete);
        assert!(newer.exists());

        fs::remove_dir(&older).unwrap();
        remove_oldest_first(&dir, &mut obsolete);
        assert!(!newer.exists());
        assert!(obsolete.is_empty());
    }
}
