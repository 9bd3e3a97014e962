//! The wait for input inside a read.

use std::{pin::pin, time::Duration};

use futures_util::future::{Either, select};
use tokio::time::timeout;

use crate::connector::Wakeup;

/// A read waits no longer, because it holds the source.
pub(super) const READ_WAIT: Duration = Duration::from_millis(20);
/// The limit after a wait that has run out. Each empty read costs an idle job some CPU time.
const QUIET_READ_WAIT: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct ReadWait {
    pub(super) wakeup: Wakeup,
    is_quiet: bool,
}

impl ReadWait {
    /// Returns `None` at the limit, or when the job signals that it needs the source.
    pub(super) async fn until<T>(&mut self, input: impl Future<Output = T>) -> Option<T> {
        let limit = if self.is_quiet { QUIET_READ_WAIT } else { READ_WAIT };
        let input = match select(pin!(timeout(limit, input)), pin!(self.wakeup.woken())).await {
            Either::Left((input, _)) => input.ok(),
            Either::Right(_) => return None,
        };
        self.is_quiet = input.is_none();
        input
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_signal_ends_one_wait_and_a_quiet_source_waits_longer() {
        let mut wait = ReadWait::default();
        for _ in 0..2 {
            let start = Instant::now();
            wait.wakeup.wake();
            assert_eq!(wait.until(ready(7)).await, Some(7));
            for elapsed_ms in [0, 20, 70, 120] {
                assert_eq!(wait.until(pending::<u8>()).await, None);
                assert_eq!(start.elapsed().as_millis(), elapsed_ms);
            }
        }
    }
}
