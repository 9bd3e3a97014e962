//! A store's size and health. Other threads read them without waiting for a write or sync in progress.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

/// Statistics that a store updates. The coordinator uses them to schedule compaction of the store's log, and to reject
/// requests when space is low.
#[derive(Debug, Default)]
pub struct StoreStatus {
    is_low_on_space: AtomicBool,
    log_bytes: AtomicU64,
    old_bytes: AtomicU64,
    slack_bytes: AtomicU64,
    outage: Mutex<Option<String>>,
}

impl StoreStatus {
    /// Returns whether the store is low on space. If so, only requests that finish transactions should be accepted.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.is_low_on_space.load(Ordering::Relaxed)
    }

    /// Sets the low-space flag and returns its previous value.
    pub fn set_low_on_space(&self, is_low_on_space: bool) -> bool {
        self.is_low_on_space.swap(is_low_on_space, Ordering::Relaxed)
    }

    /// Returns why the store is unreachable, or `None` if there is no outage.
    pub fn outage(&self) -> Option<String> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only that store calls it"))]
    pub(crate) fn set_outage(&self, cause: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.outage.lock().unwrap_or_else(PoisonError::into_inner), cause)
    }

    /// Returns the size of the log in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// Returns the extra space that the log may use. Compaction keeps the log below four times the live data plus this
    /// many bytes. 0 means that the coordinator does not compact this store.
    pub fn slack_bytes(&self) -> u64 {
        self.slack_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`slack_bytes`](Self::slack_bytes).
    pub fn set_slack_bytes(&self, bytes: u64) {
        self.slack_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes that a compaction would free if it started now.
    pub(crate) fn old_bytes(&self) -> u64 {
        self.old_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`log_bytes`](Self::log_bytes) and `old_bytes`.
    pub fn set_log_bytes(&self, bytes: u64, old_bytes: u64) {
        self.log_bytes.store(bytes, Ordering::Relaxed);
        self.old_bytes.store(old_bytes, Ordering::Relaxed);
    }
}
