//! Removes preserved outcomes, oldest first. Three rules apply to each client's commits, and separately to its aborts:
//!
//! - Expiry removes an outcome after `persist_time_ms`. It spares the newest `min_committed_per_client` commits.
//! - Eviction removes outcomes beyond the newest `persist_count`, once they are older than `gc_retention_ms`.
//! - Trimming removes outcomes beyond `max_outcomes_per_client` at once, whatever their age.
//!
//! An outcome that still awaits acknowledgements is never removed.

use ratified_protocol::{ClientName, Outcome, TxnId};

use super::{ClientOutcomes, OutcomeEntry, TransactionMetadataPreserver, ring::OutcomeRing};
use crate::types::Uptime;

/// An outcome that was dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemovedOutcome {
    pub(crate) client: ClientName,
    pub(crate) txn_id: TxnId,
    pub(crate) flushed: bool,
}

impl TransactionMetadataPreserver {
    /// Drops one outcome that is older than the persist time, if there is one.
    pub(crate) fn expire_next(&mut self, now: Uptime) -> Option<RemovedOutcome> {
        let (ended, client, outcome) = self.expiry_index.first()?.clone();
        if now.millis_since(ended) < self.limits.persist_time_ms {
            return None;
        }
        self.remove_oldest(&client, outcome)
    }

    /// Drops one outcome beyond N that is older than the retention, if there is one.
    pub(crate) fn evict_next(&mut self, now: Uptime) -> Option<RemovedOutcome> {
        let (ended, client, outcome) = self.eviction_index.first()?.clone();
        if now.millis_since(ended) < self.limits.gc_retention_ms {
            return None;
        }
        self.remove_oldest(&client, outcome)
    }

    /// Drops what is beyond `max_outcomes_per_client`, whatever its age.
    pub(crate) fn trim(&mut self, client: &ClientName, outcome: Outcome) -> Vec<RemovedOutcome> {
        let most = self.max_outcomes();
        let mut dropped = Vec::new();
        while self.terminal_count(client, outcome) > most {
            dropped.extend(self.remove_oldest(client, outcome));
        }
        dropped
    }

    /// The clients of which more is kept.
    pub(crate) fn clients_over_limit(&self) -> Vec<ClientName> {
        let most = self.max_outcomes();
        let is_overfull = |kept: &ClientOutcomes| kept.committed.len().max(kept.aborted.len()) > most;
        self.clients.iter().filter(|(_, kept)| is_overfull(kept)).map(|(name, _)| name.clone()).collect()
    }

    /// How many outcomes of a kind are kept of a client at most.
    fn max_outcomes(&self) -> usize {
        self.limits.max_outcomes_per_client.max(self.limits.persist_count)
    }

    /// How much longer an outcome is kept, whatever comes: eviction by count may take it once its retention is over,
    /// since N newer ones may come meanwhile.
    pub(super) fn remaining_retention_ms(&self, entry: OutcomeEntry, now: Uptime) -> u64 {
        let age = entry.terminal.map_or(0, |t| now.millis_since(t.ended));
        self.limits.persist_time_ms.min(self.limits.gc_retention_ms).saturating_sub(age)
    }

    /// How many of the newest outcomes of a client expiry leaves, however old they are.
    pub(super) const fn min_retained(&self, outcome: Outcome) -> usize {
        match outcome {
            Outcome::Committed => self.limits.min_committed_per_client,
            Outcome::Aborted => 0,
        }
    }

    /// Has sweeps pass over what is kept of a client, or look at it again.
    pub(crate) fn set_expiry_paused(&mut self, client: &ClientName, is_held: bool) {
        for outcome in Outcome::ALL {
            self.update_ring(client, outcome, |ring| ring.set_expiry_paused(is_held));
        }
    }

    /// Drops everything of a client; the caller must know that it has no live header.
    pub(crate) fn remove_client(&mut self, client: &ClientName) -> Vec<RemovedOutcome> {
        let mut dropped = Vec::new();
        for outcome in Outcome::ALL {
            while let Some(one) = self.remove_oldest(client, outcome) {
                dropped.push(one);
            }
        }
        dropped
    }

    fn remove_oldest(&mut self, client: &ClientName, outcome: Outcome) -> Option<RemovedOutcome> {
        let (id, entry) = self.update_ring(client, outcome, OutcomeRing::pop_oldest)??;
        if self.clients.get(client).is_some_and(ClientOutcomes::is_empty) {
            self.clients.remove(client);
        }
        if let Some(ids) = self.unflushed.get_mut(client) {
            ids.remove(&id);
            if ids.is_empty() {
                self.unflushed.remove(client);
            }
        }
        Some(RemovedOutcome { client: client.clone(), txn_id: id, flushed: entry.flushed })
    }
}
