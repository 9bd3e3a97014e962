//! What waits in all queues of a process: its memory is bounded, however many partitions it serves.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// Requests and bytes of their bodies. Several queues may share one.
#[derive(Debug, Default)]
pub struct QueueUsage {
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

impl QueueUsage {
    /// How many requests wait.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// How many bytes their bodies have.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// What one queue has of it; given back when the queue is gone.
#[derive(Debug, Default)]
pub(super) struct InboxUsage {
    pub(super) total: Arc<QueueUsage>,
    requests: usize,
    bytes: usize,
}

impl InboxUsage {
    /// Nothing, beside what other queues have.
    pub(super) fn within(all: Arc<QueueUsage>) -> Self {
        Self { total: all, requests: 0, bytes: 0 }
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
