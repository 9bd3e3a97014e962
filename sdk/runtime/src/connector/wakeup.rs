//! How a job learns that an idle source has new input.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::{Either, select};
use tokio::{sync::Notify, time::timeout};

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

    /// Waits for `input`, and returns `None` after `limit` or a signal.
    pub(crate) async fn wait_for<T>(&self, limit: Duration, input: impl Future<Output = T>) -> Option<T> {
        match select(pin!(timeout(limit, input)), pin!(self.woken())).await {
            Either::Left((input, _)) => input.ok(),
            Either::Right(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_signal_ends_one_wait_and_does_not_hide_ready_input() {
        let wakeup = Wakeup::default();
        let limit = Duration::from_millis(20);
        let start = Instant::now();
        wakeup.wake();
        assert_eq!(wakeup.wait_for(limit, ready(7)).await, Some(7));
        for elapsed in [Duration::ZERO, limit] {
            assert_eq!(wakeup.wait_for(limit, pending::<u8>()).await, None);
            assert_eq!(start.elapsed(), elapsed);
        }
    }
}
