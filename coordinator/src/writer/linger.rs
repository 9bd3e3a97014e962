//! Delays a write batch briefly so that more requests can join it, like Kafka's `linger.ms`.
//!
//! On a replicated store, each write has a high fixed cost. Most callers send their next request as soon as they get a
//! response, and waiting for them halves the number of writes. So after responding to 16 or more callers, the
//! coordinator holds the next (*staged*) batch until three fifths as many new calls have joined it. The delay is at
//! most 10 ms, and no longer than the last write took.

use std::time::{Duration, Instant};

use ratified_core::Request;

/// A batch with fewer callers does not delay the next one.
const MIN_CALLERS: usize = 16;
const MAX_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// The callers in the batch that is being filled.
    staged_callers: usize,
    /// The callers in the batch that is being written.
    in_flight_callers: usize,
    /// How many more callers the staged batch waits for.
    pub(super) expected_callers: usize,
    deadline: Option<Instant>,
}

impl Linger {
    pub(super) fn on_request_staged(&mut self, callers: usize) {
        self.staged_callers += callers;
        self.expected_callers = self.expected_callers.saturating_sub(callers);
    }

    /// Records that the staged batch is being written, which ends the delay.
    pub(super) fn on_batch_sent(&mut self) {
        *self = Self { in_flight_callers: self.staged_callers, ..Self::default() };
    }

    /// Starts the delay after a write that lasted `took`, and whose callers have just received their responses.
    pub(super) fn on_batch_synced(&mut self, took: Duration, now: Instant) {
        let responded = std::mem::take(&mut self.in_flight_callers);
        if responded >= MIN_CALLERS {
            // The SDK combines concurrent calls into shared requests, so its callers return in two groups. Waiting for
            // more than half lets both groups join the batch. Waiting for all would take too long, because some callers
            // need another response before they send again.
            self.expected_callers = responded * 3 / 5;
            self.deadline = now.checked_add(took.min(MAX_DELAY));
        }
    }

    /// Returns how much longer the staged batch should wait; `None` if it should be written now.
    pub(super) fn remaining_delay(&self, now: Instant) -> Option<Duration> {
        if self.expected_callers == 0 {
            return None;
        }
        self.deadline?.checked_duration_since(now).filter(|delay| !delay.is_zero())
    }
}

/// Returns how many callers wait for the response to a request. The SDK may combine several calls in one request.
pub(super) fn caller_count(request: &Request) -> usize {
    if let Request::Many { items } = request { items.len() } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after_responding_to(callers: usize, took: Duration, now: Instant) -> Linger {
        let mut linger = Linger::default();
        linger.on_request_staged(callers);
        linger.on_batch_sent();
        linger.on_batch_synced(took, now);
        linger
    }

    #[test]
    fn delay_ends_when_three_fifths_have_returned_or_after_the_duration_of_a_write() {
        let now = Instant::now();
        let mut linger = after_responding_to(20, 4 * MS, now);
        assert_eq!([0, 3, 4, 5].map(|ms| linger.remaining_delay(now + ms * MS)), [Some(4 * MS), Some(MS), None, None]);
        // Three fifths of 20 callers are 12.
        linger.on_request_staged(11);
        assert_eq!(linger.remaining_delay(now), Some(4 * MS));
        linger.on_request_staged(1);
        assert_eq!(linger.remaining_delay(now), None);
        assert_eq!(
            after_responding_to(20, 400 * MS, now).remaining_delay(now),
            Some(10 * MS),
            "a slow write does not raise the limit"
        );
    }

    #[test]
    fn no_delay_for_few_callers_or_for_those_of_an_earlier_batch() {
        let now = Instant::now();
        assert_eq!(after_responding_to(15, MS, now).remaining_delay(now), None);
        let mut linger = after_responding_to(16, MS, now);
        assert_eq!(linger.remaining_delay(now), Some(MS));
        linger.on_batch_sent();
        assert_eq!(linger.remaining_delay(now), None);
        linger.on_batch_synced(MS, now);
        assert_eq!(linger.remaining_delay(now), None, "the last batch had no callers");
    }
}
