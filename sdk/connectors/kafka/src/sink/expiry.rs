//! The timeout of a job's Kafka transactions. It grows only for a checkpoint that cannot end within it.

use std::time::Duration;

/// Expiries in a row after which a transaction with the brokers' longest timeout is given up.
const MAX_EXPIRIES: u32 = 3;

/// The transactions of one owner that have outlived their timeout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Expiries {
    in_a_row: u32,
    raised_timeout: Duration,
}

impl Expiries {
    pub(super) fn timeout(self, configured: Duration) -> Duration {
        configured.max(self.raised_timeout)
    }

    /// Returns whether another attempt can succeed. One expiry changes nothing, since an outage causes that too.
    pub(super) fn expired(&mut self, age: Duration, timeout: Duration, max_timeout: Duration) -> bool {
        self.in_a_row = self.in_a_row.saturating_add(1);
        if self.in_a_row > 1 {
            self.raised_timeout = age.saturating_mul(2).min(max_timeout);
        }
        self.in_a_row < MAX_EXPIRIES || timeout < max_timeout
    }

    pub(super) fn committed(&mut self, age: Duration, configured: Duration) {
        self.in_a_row = 0;
        if age < configured / 2 {
            self.raised_timeout = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn the_timeout_grows_from_the_second_expiry_and_returns_after_a_short_transaction() {
        let mut expiries = Expiries::default();
        assert!(expiries.expired(100 * S, 60 * S, 900 * S));
        assert_eq!(expiries.timeout(60 * S), 60 * S);
        assert!(expiries.expired(100 * S, 60 * S, 900 * S));
        expiries.committed(100 * S, 60 * S);
        assert_eq!(expiries.timeout(60 * S), 200 * S);
        expiries.committed(S, 60 * S);
        assert_eq!(expiries, Expiries::default());
    }

    #[test]
    fn a_transaction_that_outlives_the_longest_timeout_is_given_up() {
        let mut expiries = Expiries::default();
        let attempts = [(); 3].map(|()| expiries.expired(1000 * S, expiries.timeout(60 * S), 900 * S));
        assert_eq!((attempts, expiries.timeout(60 * S)), ([true, true, false], 900 * S));
    }
}
