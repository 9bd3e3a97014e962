//! Removes outcomes from the preserver, the table that keeps them for retried commits and aborts.
//!
//! Once every participant has acknowledged an outcome, it is *terminal* and enters one of its client's two queues, or
//! *rings*: one for commits and one for aborts. Only terminal outcomes are removed. Three rules apply to each ring
//! separately, and each removes the oldest outcome first:
//!
//! - Expiry removes an outcome after `persist_time_ms`. It spares the newest `min_committed_per_client` commits.
//! - Eviction removes outcomes beyond the newest `persist_count`, once they are older than `gc_retention_ms`.
//! - Trimming removes outcomes beyond `max_outcomes_per_client` at once, whatever their age.

use ratified_protocol::{ClientName, Outcome, TxnId};

use super::{ClientOutcomes, OutcomeEntry, TransactionMetadataPreserver, ring::OutcomeRing};
use crate::types::Uptime;

/// An outcome that was removed from memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemovedOutcome {
    pub(crate) client: ClientName,
    pub(crate) txn_id: TxnId,
    /// Whether the store holds the outcome, in which case the caller must delete it there too.
    pub(crate) flushed: bool,
}

impl TransactionMetadataPreserver {
    pub(crate) fn expire_next(&mut self, now: Uptime) -> Option<RemovedOutcome> {
        // The first index entry names the ring whose oldest outcome ended earliest. `outcome` is the ring's kind.
        let (ended, client, outcome) = self.expiry_index.first()?.clone();
        if now.millis_since(ended) < self.limits.persist_time_ms {
            return None;
        }
        self.remove_oldest(&client, outcome)
    }

    pub(crate) fn evict_next(&mut self, now: Uptime) -> Option<RemovedOutcome> {
        let (ended, client, outcome) = self.eviction_index.first()?.clone();
        if now.millis_since(ended) < self.limits.gc_retention_ms {
            return None;
        }
        self.remove_oldest(&client, outcome)
    }

    /// Removes the client's oldest outcomes of this kind until it is within `max_outcomes_per_client`.
    pub(crate) fn trim(&mut self, client: &ClientName, outcome: Outcome) -> Vec<RemovedOutcome> {
        let limit = self.max_outcomes();
        let mut removed = Vec::new();
        while self.terminal_count(client, outcome) > limit {
            removed.extend(self.remove_oldest(client, outcome));
        }
        removed
    }

    pub(crate) fn clients_over_limit(&self) -> Vec<ClientName> {
        let limit = self.max_outcomes();
        let is_over_limit = |outcomes: &ClientOutcomes| outcomes.committed.len().max(outcomes.aborted.len()) > limit;
        self.clients.iter().filter(|(_, outcomes)| is_over_limit(outcomes)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the hard limit on one client's outcomes of one kind. It is never below `persist_count`.
    fn max_outcomes(&self) -> usize {
        self.limits.max_outcomes_per_client.max(self.limits.persist_count)
    }

    /// Returns how much longer the outcome is safe from expiry and eviction.
    ///
    /// This assumes that eviction applies as soon as `gc_retention_ms` allows, because `persist_count` newer outcomes
    /// may arrive at any time.
    pub(super) fn remaining_retention_ms(&self, entry: OutcomeEntry, now: Uptime) -> u64 {
        let age_ms = entry.terminal.map_or(0, |record| now.millis_since(record.ended));
        self.limits.persist_time_ms.min(self.limits.gc_retention_ms).saturating_sub(age_ms)
    }

    /// Returns how many of a client's newest outcomes of this kind expiry spares, however old they are.
    pub(super) const fn min_retained(&self, outcome: Outcome) -> usize {
        match outcome {
            Outcome::Committed => self.limits.min_committed_per_client,
            Outcome::Aborted => 0,
        }
    }

    /// Pauses or resumes expiry and eviction for a client. They are paused while a client that was restored from a
    /// backup is read-only.
    pub(crate) fn set_expiry_paused(&mut self, client: &ClientName, is_paused: bool) {
        for outcome in Outcome::ALL {
            self.update_ring(client, outcome, |ring| ring.set_expiry_paused(is_paused));
        }
    }

    /// Removes all outcomes of a client. The client must have no unfinished transactions.
    pub(crate) fn remove_client(&mut self, client: &ClientName) -> Vec<RemovedOutcome> {
        let mut removed = Vec::new();
        for outcome in Outcome::ALL {
            while let Some(oldest) = self.remove_oldest(client, outcome) {
                removed.push(oldest);
            }
        }
        removed
    }

    fn remove_oldest(&mut self, client: &ClientName, outcome: Outcome) -> Option<RemovedOutcome> {
        let (id, entry) = self.update_ring(client, outcome, OutcomeRing::pop_oldest).flatten()?;
        if let Some(outcomes) = self.clients.get(client).filter(|outcomes| outcomes.is_empty()) {
            // That was the client's last outcome. Its empty rings may still have capacity, so subtract that memory too.
            self.bytes -= (outcomes.committed.bytes() + outcomes.aborted.bytes()) as u64;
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
