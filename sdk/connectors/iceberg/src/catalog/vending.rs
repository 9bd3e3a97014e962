//! Decides whether a load requests vended credentials. No I/O.

use std::time::{Duration, Instant};

/// A refusal may have been an outage of the catalog's token service.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vending {
    /// A client property sets the delegation header, so a load adds none.
    Configured,
    Untried,
    /// The catalog has accepted the last request.
    Accepted,
    RefusedAt(Instant),
}

impl Vending {
    pub(super) fn is_requested(self, now: Instant) -> bool {
        match self {
            Self::Configured => false,
            Self::Untried | Self::Accepted => true,
            Self::RefusedAt(at) => now.duration_since(at) >= RETRY_AFTER,
        }
    }

    /// Whether to retry a refusal with this status. A job that has had vended credentials may have no others to use.
    pub(super) fn is_outage(self, status: u16) -> bool {
        self == Self::Accepted && status != 403
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_requested_again_some_time_after_a_refusal() {
        let now = Instant::now();
        assert_eq!([now, now + RETRY_AFTER].map(|at| Vending::RefusedAt(now).is_requested(at)), [false, true]);
    }
}
