//! What a store tells of itself while another thread uses it.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

/// Statistics that a store updates and the writer reads.
#[derive(Debug, Default)]
pub struct StoreStatus {
    is_short: AtomicBool,
    log_bytes: AtomicU64,
    old_bytes: AtomicU64,
    slack_bytes: AtomicU64,
    outage: Mutex<Option<String>>,
}

impl StoreStatus {
    /// Whether the store is low on space, so that only requests that finish transactions should be accepted.
    pub fn is_low_on_space(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Sets the low-space flag and returns its previous value.
    pub fn set_low_on_space(&self, is_short: bool) -> bool {
        self.is_short.swap(is_short, Ordering::Relaxed)
    }

    /// Why the store cannot be reached, while that lasts.
    pub fn outage(&self) -> Option<String> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets [`outage`](Self::outage) and returns its previous value.
    pub fn set_outage(&self, cause: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.outage.lock().unwrap_or_else(PoisonError::into_inner), cause)
    }

    /// The size of the log in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// The bytes by which the log may exceed four times the live data; 0 if the store needs no compaction.
    pub fn slack_bytes(&self) -> u64 {
        self.slack_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`slack_bytes`](Self::slack_bytes).
    pub fn set_slack_bytes(&self, bytes: u64) {
        self.slack_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The bytes that a compaction started now would free.
    pub fn old_bytes(&self) -> u64 {
        self.old_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`log_bytes`](Self::log_bytes) and [`old_bytes`](Self::old_bytes).
    pub fn set_log_bytes(&self, bytes: u64, old_bytes: u64) {
        self.log_bytes.store(bytes, Ordering::Relaxed);
        self.old_bytes.store(old_bytes, Ordering::Relaxed);
    }
}
