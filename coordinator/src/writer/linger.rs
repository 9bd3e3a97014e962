//! Delays a batch for callers that have just received a response, because most send their next request at once.
//!
//! On a replicated store, each write has a high fixed cost, and the delay halves the number of writes. After responding to 16 or
//! more callers, the writer waits for three fifths as many new requests. It waits for at most 10 ms or the last write's duration.

use std::time::{Duration, Instant};

use ratified_core::Request;

/// For fewer that were answered together nobody waits.
const WORTH_WAITING: usize = 16;
/// The longest wait, however long a write takes.
const LONGEST: Duration = Duration::from_millis(10);

/// Who is expected back, and until when.
#[derive(Debug, Default)]
pub(super) struct Linger {
    /// Callers in the batch that is gathered.
    staged: usize,
    /// Callers in the one that is on its way.
    on_the_way: usize,
    /// How many of those who were answered are still waited for.
    pub(super) expected: usize,
    until: Option<Instant>,
}

impl Linger {
    /// A request has joined the batch that is gathered.
    pub(super) fn on_request_staged(&mut self, callers: usize) {
        self.staged += callers;
        self.expected = self.expected.saturating_sub(callers);
    }

    /// What was gathered is on its way.
    pub(super) fn on_batch_sent(&mut self) {
        *self = Self { on_the_way: self.staged, ..Self::default() };
    }

    /// Everybody on the way was answered just now, after so long. Three fifths of them are enough to go on with: callers who share
    /// requests come in two halves, of which one alone is not, and some wait for an answer before they leave.
    pub(super) fn on_batch_synced(&mut self, took: Duration, now: Instant) {
        let answered = std::mem::take(&mut self.on_the_way);
        if answered >= WORTH_WAITING {
            self.expected = answered * 3 / 5;
            self.until = now.checked_add(took.min(LONGEST));
        }
    }

    /// How long the batch that is gathered waits from now on, if it does.
    pub(super) fn remaining_delay(&self, now: Instant) -> Option<Duration> {
        let until = self.until.filter(|_| self.expected > 0)?;
        until.checked_duration_since(now).filter(|wait| !wait.is_zero())
    }
}

/// How many callers wait for the answer to a request.
pub(super) fn caller_count(request: &Request) -> usize {
    if let Request::Many { items } = request { items.len() } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn answered(callers: usize, took: Duration, now: Instant) -> Linger {
        let mut returning = Linger::default();
        returning.on_request_staged(callers);
        returning.on_batch_sent();
        returning.on_batch_synced(took, now);
        returning
    }

    #[test]
    fn a_batch_waits_until_three_fifths_are_back_and_no_longer_than_a_write_takes() {
        let now = Instant::now();
        let mut returning = answered(20, 4 * MS, now);
        assert_eq!(
            [0, 3, 4, 5].map(|ms| returning.remaining_delay(now + ms * MS)),
            [Some(4 * MS), Some(MS), None, None]
        );
        returning.on_request_staged(11);
        assert_eq!(returning.remaining_delay(now), Some(4 * MS));
        returning.on_request_staged(1);
        assert_eq!(returning.remaining_delay(now), None);
        assert_eq!(answered(20, 400 * MS, now).remaining_delay(now), Some(10 * MS), "etcd is slow");
    }

    #[test]
    fn nobody_waits_for_a_few_or_for_those_of_an_earlier_batch() {
        let now = Instant::now();
        assert_eq!(answered(15, MS, now).remaining_delay(now), None);
        let mut returning = answered(16, MS, now);
        assert_eq!(returning.remaining_delay(now), Some(MS));
        returning.on_batch_sent();
        assert_eq!(returning.remaining_delay(now), None);
        returning.on_batch_synced(MS, now);
        assert_eq!(returning.remaining_delay(now), None, "nobody was in it");
    }
}
