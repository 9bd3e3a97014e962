//! Retains and removes the outcomes of finished transactions.
//!
//! The preserver chooses which outcome to remove (`preserver/expiry.rs`), for one of three reasons:
//!
//! - *Expiry*: the outcome is too old.
//! - *Eviction*: its client has enough newer outcomes, and a grace period has passed.
//! - *Trimming*: its client has more outcomes than the hard limit allows.
//!
//! This file then updates the rest of the state, and schedules the delete of the stored record.

use ratified_protocol::{ClientName, Outcome, TxnId};

use super::State;
use crate::{
    preserver::RemovedOutcome,
    types::{Key, Now},
};

impl State {
    /// Starts the retention of an outcome whose transaction has just finished. The current batch writes the outcome.
    /// Its end time is `self.uptime`, which never decreases, so outcomes stay in order of end time.
    pub(super) fn mark_outcome_terminal(&mut self, name: &ClientName, id: TxnId) {
        let now = Now { uptime: self.uptime, wall: self.now.wall };
        let trimmed = self.preserver.mark_terminal(name, id, now, self.revision);
        self.delete_trimmed_outcomes(&trimmed);
    }

    /// Removes every client's outcomes beyond `max_outcomes_per_client`. This runs at startup, because the limit may
    /// have been lowered since the outcomes were stored.
    pub(super) fn trim_all_outcomes(&mut self) {
        for name in self.preserver.clients_over_limit() {
            for outcome in Outcome::ALL {
                let trimmed = self.preserver.trim(&name, outcome);
                self.delete_trimmed_outcomes(&trimmed);
            }
        }
    }

    fn delete_trimmed_outcomes(&mut self, trimmed: &[RemovedOutcome]) {
        self.stats.evicted_by_limit += trimmed.len() as u64;
        for removed in trimmed {
            self.delete_outcome(removed);
        }
    }

    /// Removes one outcome that is older than `persist_time_ms`. Returns false if there is none.
    pub(crate) fn expire_next_outcome(&mut self) -> bool {
        let Some(removed) = self.preserver.expire_next(self.now.uptime) else { return false };
        self.stats.expired += 1;
        self.delete_outcome(&removed);
        true
    }

    /// Removes one outcome that is beyond its client's newest `persist_count` and older than `gc_retention_ms`. Returns
    /// false if there is none.
    pub(crate) fn evict_next_outcome(&mut self) -> bool {
        let Some(removed) = self.preserver.evict_next(self.now.uptime) else { return false };
        self.stats.evicted_by_count += 1;
        self.delete_outcome(&removed);
        true
    }

    fn delete_outcome(&mut self, removed: &RemovedOutcome) {
        // Schedule the delete. It is needed only if the outcome was flushed (written to the store).
        self.mark_dirty(Key::Outcome(removed.client.clone(), removed.txn_id), removed.flushed);
        // Remember the greatest removed id, so that a later lookup reports "expired" instead of "not found".
        self.advance_evicted_through(&removed.client, removed.txn_id);
        self.mark_client_changed(&removed.client);
    }
}
