//! The counters and gauges that the state machine provides for the metrics endpoint.
//!
//! Counters never decrease. No metric has a label with an unbounded set of values, such as a client name.

use ratified_protocol::{EndReason, Outcome};

/// Counters since the state machine started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Transactions begun.
    pub begun: u64,
    /// Transactions decided, by outcome (`Outcome::ALL` order), then by reason (`EndReason::ALL` order).
    pub decided: [[u64; EndReason::ALL.len()]; 2],
    /// Responses with `replayed: true`, which mark a request as a repeat of an earlier one.
    pub replays: u64,
    /// Lookups that found the outcome of a decided transaction.
    pub lookup_hits: u64,
    /// Lookups of a transaction that never began in this store.
    pub lookup_misses: u64,
    /// Lookups of a transaction whose outcome is no longer retained.
    pub lookup_expired: u64,
    /// Requests rejected because a newer owner has opened the client.
    pub fenced_calls: u64,
    /// Check-backs delivered. A check-back asks a producer group for the outcome of a PREPARED transaction.
    pub checks_delivered: u64,
    /// Check-backs to which the group responded UNKNOWN.
    pub checks_unknown: u64,
    /// Outcomes added to the preserver, the table that retains recent outcomes for retried requests.
    pub preserver_appends: u64,
    /// Flushes, each of which writes all of one client's new outcomes to the store. Appends divided by flushes shows
    /// how well writes coalesce.
    pub preserver_flush_writes: u64,
    /// Outcomes removed because their client had `transaction_meta_persist_count` newer ones.
    pub evicted_by_count: u64,
    /// Outcomes removed before the end of their retention, because their client exceeded `max_outcomes_per_client`.
    pub evicted_by_limit: u64,
    /// Outcomes removed because of their age.
    pub expired: u64,
    /// Index entries that matched no transaction or idle client. Anything but 0 indicates a bug.
    pub stray_index_entries: u64,
}

impl Stats {
    /// Adds the counters of another state machine, such as that of another partition.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        for (counts, other_counts) in self.decided.iter_mut().zip(&other.decided) {
            add_counts(counts, other_counts);
        }
        Self {
            begun: self.begun + other.begun,
            decided: self.decided,
            replays: self.replays + other.replays,
            lookup_hits: self.lookup_hits + other.lookup_hits,
            lookup_misses: self.lookup_misses + other.lookup_misses,
            lookup_expired: self.lookup_expired + other.lookup_expired,
            fenced_calls: self.fenced_calls + other.fenced_calls,
            checks_delivered: self.checks_delivered + other.checks_delivered,
            checks_unknown: self.checks_unknown + other.checks_unknown,
            preserver_appends: self.preserver_appends + other.preserver_appends,
            preserver_flush_writes: self.preserver_flush_writes + other.preserver_flush_writes,
            evicted_by_count: self.evicted_by_count + other.evicted_by_count,
            evicted_by_limit: self.evicted_by_limit + other.evicted_by_limit,
            expired: self.expired + other.expired,
            stray_index_entries: self.stray_index_entries + other.stray_index_entries,
        }
    }

    pub(crate) fn count_decision(&mut self, outcome: Outcome, reason: EndReason) {
        let Some(row) = Outcome::ALL.iter().position(|candidate| *candidate == outcome) else { return };
        let Some(column) = EndReason::ALL.iter().position(|candidate| *candidate == reason) else { return };
        if let Some(count) = self.decided.get_mut(row).and_then(|counts| counts.get_mut(column)) {
            *count += 1;
        }
    }
}

/// Measurements of the current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Clients (named writers, like Kafka's transactional ids), excluding `tombstones`.
    pub clients: u64,
    /// Removed clients, of which a tombstone remains so that no epoch or transaction id is used twice.
    pub tombstones: u64,
    /// Unfinished transactions by state: OPEN, PREPARED, COMMITTING, ABORTING.
    pub live: [u64; 4],
    /// Outcomes in the preserver: COMMITTED, ABORTED.
    pub preserved: [u64; 2],
    /// Acknowledgements that participants have yet to send.
    pub pending_acks: u64,
    /// PREPARED transactions that have a check-back scheduled.
    pub checks: u64,
    /// Long polls (requests with `waitMs`) that are waiting.
    pub waiting: u64,
    /// Payload bytes held in memory.
    pub payload_bytes: u64,
    /// Memory used by outcomes, in bytes.
    pub outcome_bytes: u64,
    /// Estimated memory of unfinished transactions, in bytes, excluding their payloads.
    pub transaction_bytes: u64,
    /// Memory used by clients, in bytes, excluding their strings and payloads.
    pub client_bytes: u64,
    /// Age of the oldest OPEN transaction in milliseconds, or 0 if there is none.
    pub oldest_open_ms: u64,
    /// Age of the oldest PREPARED transaction in milliseconds, or 0 if there is none.
    pub oldest_prepared_ms: u64,
    /// How long the oldest decision has waited for acknowledgements in milliseconds, or 0 if there is none. A restart
    /// resets it.
    pub oldest_ending_ms: u64,
}

impl Gauges {
    /// Combines the gauges of two state machines: adds the counts and sizes, and keeps the greater of two ages.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        add_counts(&mut self.live, &other.live);
        add_counts(&mut self.preserved, &other.preserved);
        Self {
            clients: self.clients + other.clients,
            tombstones: self.tombstones + other.tombstones,
            live: self.live,
            preserved: self.preserved,
            pending_acks: self.pending_acks + other.pending_acks,
            checks: self.checks + other.checks,
            waiting: self.waiting + other.waiting,
            payload_bytes: self.payload_bytes + other.payload_bytes,
            outcome_bytes: self.outcome_bytes + other.outcome_bytes,
            transaction_bytes: self.transaction_bytes + other.transaction_bytes,
            client_bytes: self.client_bytes + other.client_bytes,
            oldest_open_ms: self.oldest_open_ms.max(other.oldest_open_ms),
            oldest_prepared_ms: self.oldest_prepared_ms.max(other.oldest_prepared_ms),
            oldest_ending_ms: self.oldest_ending_ms.max(other.oldest_ending_ms),
        }
    }
}

fn add_counts(totals: &mut [u64], counts: &[u64]) {
    for (total, count) in totals.iter_mut().zip(counts) {
        *total += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_adds_counts_and_keeps_the_greater_age() {
        // In `decided`, the first row counts commits and the second aborts. Each column is one end reason.
        let one =
            Stats { begun: 2, decided: [[1, 0, 0, 0, 0, 0, 0], [0, 0, 0, 0, 5, 0, 0]], expired: 3, ..Stats::default() };
        let other = Stats { begun: 40, decided: [[2, 0, 0, 0, 0, 0, 0], [0, 0, 0, 0, 1, 0, 0]], ..Stats::default() };
        let both = Stats {
            begun: 42,
            decided: [[3, 0, 0, 0, 0, 0, 0], [0, 0, 0, 0, 6, 0, 0]],
            expired: 3,
            ..Stats::default()
        };
        assert_eq!(one.plus(&other), both);
        let one = Gauges { clients: 1, live: [1, 2, 3, 4], oldest_open_ms: 7, ..Gauges::default() };
        let other = Gauges { clients: 2, live: [1, 1, 1, 1], oldest_open_ms: 5, ..Gauges::default() };
        let both = Gauges { clients: 3, live: [2, 3, 4, 5], oldest_open_ms: 7, ..Gauges::default() };
        assert_eq!(one.plus(&other), both);
    }
}
