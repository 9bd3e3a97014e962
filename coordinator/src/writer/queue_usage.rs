//! Counts the queued requests of the whole process. All inboxes check their limits against these totals, so memory is
//! bounded however many partitions the process serves.
//!
//! An *inbox* is the request queue of one partition. Each inbox has an `InboxUsage` with its own counts, and applies
//! every change to the shared `QueueUsage` too.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The number and total body size of the requests in all inboxes that share this value.
#[derive(Debug, Default)]
pub(crate) struct QueueUsage {
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

impl QueueUsage {
    pub(crate) fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// One inbox's part of the totals. Dropping it subtracts that part.
#[derive(Debug, Default)]
pub(super) struct InboxUsage {
    pub(super) total: Arc<QueueUsage>,
    requests: usize,
    bytes: usize,
}

impl InboxUsage {
    pub(super) fn within(total: Arc<QueueUsage>) -> Self {
        Self { total, requests: 0, bytes: 0 }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes;
        self.total.requests.fetch_add(1, Ordering::Relaxed);
        self.total.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.requests -= 1;
        self.bytes -= bytes;
        self.total.requests.fetch_sub(1, Ordering::Relaxed);
        self.total.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Resets this inbox's counts, and subtracts them from the totals.
    pub(super) fn clear(&mut self) {
        self.total.requests.fetch_sub(std::mem::take(&mut self.requests), Ordering::Relaxed);
        self.total.bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for InboxUsage {
    fn drop(&mut self) {
        self.clear();
    }
}
