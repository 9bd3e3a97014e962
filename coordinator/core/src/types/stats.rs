//! Numbers for the metrics endpoint. Counters only ever grow; no label has unbounded values.

use ratified_protocol::{EndReason, Outcome};

/// Counters since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Transactions begun.
    pub begun: u64,
    /// Transactions decided, by outcome (`Outcome::ALL` order), then by reason (`EndReason::ALL` order).
    pub decided: [[u64; EndReason::ALL.len()]; 2],
    /// Requests answered `replayed: true`.
    pub replays: u64,
    /// Outcomes found for a caller that asked about a decided transaction.
    pub lookup_hits: u64,
    /// Callers told that a transaction never began here.
    pub lookup_misses: u64,
    /// Callers told that an outcome is no longer kept.
    pub lookup_expired: u64,
    /// Calls refused because a newer owner has opened the client.
    pub fenced_calls: u64,
    /// Checks told to groups (PIP-31).
    pub checks_told: u64,
    /// Checks answered UNKNOWN.
    pub checks_unknown: u64,
    /// Outcomes appended to the preserver (PIP-255).
    pub preserver_appends: u64,
    /// Flushes of a client's outcomes that wrote something (PIP-255: appends per write is the coalescing).
    pub preserver_flush_writes: u64,
    /// Outcomes dropped by count.
    pub evicted_by_count: u64,
    /// Outcomes dropped because `max_outcomes_per_client` was reached before their retention was over.
    pub evicted_by_limit: u64,
    /// Outcomes dropped by age.
    pub expired: u64,
    /// Index entries that named nothing; always 0 unless there is a defect.
    pub stray_index_entries: u64,
}

impl Stats {
    /// The same counters of another state machine, counted together with these.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        let own = self.decided.iter_mut().flatten();
        own.zip(other.decided.iter().flatten()).for_each(|(own, other)| *own += other);
        Self {
            begun: self.begun + other.begun,
            decided: self.decided,
            replays: self.replays + other.replays,
            lookup_hits: self.lookup_hits + other.lookup_hits,
            lookup_misses: self.lookup_misses + other.lookup_misses,
            lookup_expired: self.lookup_expired + other.lookup_expired,
            fenced_calls: self.fenced_calls + other.fenced_calls,
            checks_told: self.checks_told + other.checks_told,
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
        let by_outcome = Outcome::ALL.iter().position(|one| *one == outcome);
        let by_reason = EndReason::ALL.iter().position(|one| *one == reason);
        let (Some(outcome), Some(reason)) = (by_outcome, by_reason) else { return };
        if let Some(count) = self.decided.get_mut(outcome).and_then(|counts| counts.get_mut(reason)) {
            *count += 1;
        }
    }
}

/// What is there now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Clients, without tombstones.
    pub clients: u64,
    /// Tombstones of forgotten clients.
    pub tombstones: u64,
    /// Live transactions: OPEN, PREPARED, COMMITTING, ABORTING.
    pub live: [u64; 4],
    /// Outcomes in the preserver: COMMITTED, ABORTED.
    pub preserved: [u64; 2],
    /// Acknowledgements that are missing.
    pub pending_acks: u64,
    /// PREPARED transactions whose group is asked for the outcome.
    pub checks: u64,
    /// Requests parked by `waitMs`.
    pub waiting: u64,
    /// Payload bytes held in memory.
    pub payload_bytes: u64,
    /// Bytes that outcomes take in memory.
    pub outcome_bytes: u64,
    /// Bytes that live transactions take in memory, without their texts and payloads.
    pub transaction_bytes: u64,
    /// Bytes that clients take in memory, without their texts and payloads.
    pub client_bytes: u64,
    /// Age of the oldest OPEN transaction, in milliseconds; 0 without one.
    pub oldest_open_ms: u64,
    /// Age of the oldest PREPARED transaction, in milliseconds; 0 without one.
    pub oldest_prepared_ms: u64,
    /// How long the oldest decision has waited for acknowledgements, in milliseconds, at most since the load; 0 without one.
    pub oldest_ending_ms: u64,
}

impl Gauges {
    /// What is there in two state machines together; of two ages the greater one.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        self.live.iter_mut().zip(other.live).for_each(|(own, other)| *own += other);
        self.preserved.iter_mut().zip(other.preserved).for_each(|(own, other)| *own += other);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_state_machines_count_is_added_and_the_older_age_stays() {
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
