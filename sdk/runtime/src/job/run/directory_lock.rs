//! The file locks by which processes that share a state directory notice each other.
//!
//! The process that runs the embedded coordinator locks the file `lock`. A process that waits for that lock holds a
//! shared lock on the file `url`.

use std::{
    fs::{File, TryLockError},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Well below the two seconds for which a starting job waits for the directory.
const POLL_PERIOD: Duration = Duration::from_millis(100);

fn is_locked(file: &Path) -> bool {
    File::open(file).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

pub(super) fn is_in_use(dir: &Path) -> bool {
    is_locked(&dir.join("lock"))
}

/// Returns once another process waits for the directory while this command waits at its prompt.
pub(super) async fn wanted_during_prompt(dir: &Path, is_at_prompt: &AtomicBool) {
    while !(is_at_prompt.load(Ordering::Relaxed) && is_locked(&dir.join("url"))) {
        tokio::time::sleep(POLL_PERIOD).await;
    }
}
