//! Lets two copies of a program take turns.

use std::time::Duration;

use tokio::{sync::oneshot, time::timeout};

/// A held copy continues after this time, because the other may be waiting for its locks.
pub(super) const HOLD_LIMIT: Duration = Duration::from_secs(2);

/// A copy's one chance to let the other copy run. Dropping it wakes the other copy too.
pub(super) struct Handover {
    pub(super) wake_other: oneshot::Sender<()>,
    pub(super) own_turn: oneshot::Receiver<()>,
}

impl Handover {
    /// Returns when the other copy hands back or ends, and at once if that copy is not waiting.
    pub(super) async fn run_other(self) {
        if self.wake_other.send(()).is_ok() {
            let _ = timeout(HOLD_LIMIT, self.own_turn).await;
        }
    }
}
