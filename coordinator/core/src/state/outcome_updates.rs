//! The door to the preserver: what it drops leaves the store, and maybe the watermark behind.

use ratified_protocol::{ClientName, Outcome, TxnId};

use super::State;
use crate::{
    preserver::RemovedOutcome,
    types::{Key, Now},
};

impl State {
    /// A header is gone: its outcome takes its place.
    pub(super) fn mark_outcome_terminal(&mut self, name: &ClientName, id: TxnId) {
        let now = Now { uptime: self.uptime, wall: self.now.wall };
        let dropped = self.preserver.mark_terminal(name, id, now, self.revision);
        self.drop_surplus(&dropped);
    }

    /// Drops what is beyond `max_outcomes_per_client`: the bound may be lower than when these outcomes were kept.
    pub(super) fn trim_all_outcomes(&mut self) {
        for name in self.preserver.clients_over_limit() {
            for outcome in Outcome::ALL {
                let dropped = self.preserver.trim(&name, outcome);
                self.drop_surplus(&dropped);
            }
        }
    }

    fn drop_surplus(&mut self, dropped: &[RemovedOutcome]) {
        self.stats.evicted_by_limit += dropped.len() as u64;
        for one in dropped {
            self.outcome_dropped(one);
        }
    }

    /// Drops one outcome that is older than the persist time; `false` when there is none.
    pub(crate) fn expire_next_outcome(&mut self) -> bool {
        let Some(one) = self.preserver.expire_next(self.now.uptime) else { return false };
        self.stats.expired += 1;
        self.outcome_dropped(&one);
        true
    }

    /// Drops one outcome beyond N that is older than the retention; `false` when there is none.
    pub(crate) fn evict_next_outcome(&mut self) -> bool {
        let Some(one) = self.preserver.evict_next(self.now.uptime) else { return false };
        self.stats.evicted_by_count += 1;
        self.outcome_dropped(&one);
        true
    }

    /// The preserver has dropped an outcome.
    fn outcome_dropped(&mut self, one: &RemovedOutcome) {
        self.mark_dirty(Key::Outcome(one.client.clone(), one.txn_id), one.flushed);
        self.advance_evicted_through(&one.client, one.txn_id);
        self.mark_client_changed(&one.client);
    }
}
