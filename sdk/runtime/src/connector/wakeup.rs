//! How a job learns that an idle source has new input.

use std::sync::Arc;

use tokio::sync::Notify;

/// What ends a job's pause after a read that has found nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Polling {
    /// A read may send a request, so only time ends the pause.
    #[default]
    Remote,
    /// A read sends no request. A job that commits at once then polls every few milliseconds, and after each commit.
    Local,
    /// A read sends no request, and the source uses the [`Wakeup`].
    Woken,
}

/// Ends a wait for input, between two reads or inside one. A source signals it when input arrives. The job signals it
/// after a commit, when it needs the source and wants to know whether that has more. Clones share the signal.
#[derive(Debug, Clone, Default)]
pub struct Wakeup(Arc<Notify>);

impl Wakeup {
    /// Ends the current wait, or else the next one.
    pub fn wake(&self) {
        self.0.notify_one();
    }

    pub(crate) async fn woken(&self) {
        self.0.notified().await;
    }
}
