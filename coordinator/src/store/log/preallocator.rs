//! The next segment, made before it is needed by a thread that has nothing else to do but to remove old ones.

use std::{
    fs::File,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use super::{locked_dir::Dir, segment};
use crate::store::StoreStatus;

/// The name of a segment that is not yet in use.
pub(super) const NEXT: &str = "next";
/// How long it waits before it tries again to make a segment.
const RETRY: Duration = Duration::from_secs(1);

/// A segment made ahead, and how long it is.
#[derive(Debug)]
pub(super) struct PreallocatedSegment {
    pub(super) file: File,
    pub(super) bytes: u64,
}

#[derive(Default)]
struct State {
    wanted: Option<u64>,
    ready: Option<PreallocatedSegment>,
    failed: Option<io::Error>,
    old: Vec<String>,
    stop: bool,
}

struct Shared {
    dir: Arc<Dir>,
    status: Arc<StoreStatus>,
    state: Mutex<State>,
    changed: Condvar,
}

/// The thread. It ends with this.
pub(super) struct Preallocator {
    shared: Arc<Shared>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Preallocator {
    /// Starts the thread for this directory of segments, with a first one to be made.
    pub(super) fn start(dir: Arc<Dir>, status: Arc<StoreStatus>, bytes: u64) -> io::Result<Self> {
        let state = Mutex::new(State { wanted: Some(bytes), ..State::default() });
        let shared = Arc::new(Shared { dir, status, state, changed: Condvar::new() });
        let worker = shared.clone();
        let thread = thread::Builder::new().name("ratified-ahead".to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Asks for another segment; the caller has taken the one before.
    pub(super) fn request(&self, bytes: u64) {
        self.shared.lock().wanted = Some(bytes);
        self.shared.changed.notify_all();
    }

    /// The segment, waited for if it is being made.
    ///
    /// # Errors
    /// It could not be made; what was held in reserve is used up.
    pub(super) fn take(&self) -> io::Result<PreallocatedSegment> {
        let waits = |state: &mut State| state.ready.is_none() && state.failed.is_none();
        let guard = self.shared.changed.wait_while(self.shared.lock(), waits);
        let mut state = guard.unwrap_or_else(PoisonError::into_inner);
        match (state.ready.take(), &state.failed) {
            (Some(ready), _) => Ok(ready),
            (None, Some(failed)) => Err(copy_of(failed)),
            (None, None) => Err(io::ErrorKind::Other.into()),
        }
    }

    /// Removes segments that nothing needs any more, in this order.
    pub(super) fn remove_segments(&self, old: Vec<String>) {
        self.shared.lock().old.extend(old);
        self.shared.changed.notify_all();
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self) {
        loop {
            let mut state = self.lock();
            while !state.stop && state.wanted.is_none() && state.old.is_empty() {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            let old = std::mem::take(&mut state.old);
            let (wanted, stop) = (state.wanted, state.stop);
            drop(state);
            self.remove(old);
            match wanted {
                _ if stop => return,
                Some(bytes) => self.make(bytes),
                None => {}
            }
        }
    }

    fn make(&self, bytes: u64) {
        let path = self.dir.path_of(NEXT);
        let made = self.dir.create(NEXT).and_then(|file| segment::allocate(file, bytes, || self.lock().stop));
        let mut state = self.lock();
        match made {
            Ok(file) => {
                if self.status.set_low_on_space(false) {
                    tracing::info!(path = %path.display(), bytes, "disk space is available again; allocated the next segment");
                }
                (state.ready, state.failed, state.wanted) = (Some(PreallocatedSegment { file, bytes }), None, None);
                self.changed.notify_all();
            }
            Err(_) if state.stop => {}
            Err(error) => {
                // What was written of it would only take room from others.
                let _ = self.dir.remove(NEXT);
                if !self.status.set_low_on_space(true) {
                    tracing::error!(path = %path.display(), bytes, %error, "cannot allocate the next segment; new transactions \
                         are rejected until disk space or file descriptors are freed");
                }
                state.failed = Some(error);
                self.changed.notify_all();
                let idle = |state: &mut State| !state.stop && state.old.is_empty();
                drop(self.changed.wait_timeout_while(state, RETRY, idle));
            }
        }
    }

    // Oldest first: were a later one gone before an earlier one, what it removed would be there again.
    fn remove(&self, old: Vec<String>) {
        let count = old.len();
        for name in old {
            if let Err(error) = self.dir.remove(&name) {
                let path = self.dir.path_of(&name);
                tracing::warn!(path = %path.display(), %error, "cannot remove an old segment; the next start retries");
                return;
            }
        }
        if count > 0
            && let Err(error) = self.dir.sync()
        {
            tracing::warn!(%error, "cannot sync the segment directory; removed segments may reappear after a crash");
        }
    }

    // A panic elsewhere leaves the state as it was before or after one whole change.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn copy_of(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error)
}
