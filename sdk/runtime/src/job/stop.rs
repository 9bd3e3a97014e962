//! Requests a graceful stop.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;

/// Stops a job gracefully: it commits the records it has read and returns within the sink's `close_deadline`.
#[derive(Debug, Clone, Default)]
pub struct StopHandle(Arc<watch::Sender<bool>>);

impl StopHandle {
    /// A handle that belongs to no job yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requests the stop. Idempotent.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }

    /// Waits until a stop is requested.
    pub async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|is_stopped| *is_stopped).await;
    }

    pub(super) async fn overdue(&self, timeout: Duration) {
        self.stopped().await;
        tokio::time::sleep(timeout).await;
    }

    /// Whether a stop was requested.
    pub fn is_stopped(&self) -> bool {
        *self.0.borrow()
    }
}
