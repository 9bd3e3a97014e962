//! The door to the preserver: what it drops leaves the store, and maybe the watermark behind.

use ratified_protocol::{ClientName, Outcome, TxnId};

use super::Book;
use crate::{
    preserver::Dropped,
    types::{Key, Now},
};

impl Book {
    /// A header is gone: its outcome takes its place.
    pub(super) fn terminate_outcome(&mut self, name: &ClientName, id: TxnId) {
        let now = Now { uptime: self.uptime, wall: self.now.wall };
        let dropped = self.preserver.terminate(name, id, now, self.revision);
        self.drop_surplus(&dropped);
    }

    /// Drops what is beyond `max_outcomes_per_client`: the bound may be lower than when these outcomes were kept.
    pub(super) fn trim_all_outcomes(&mut self) {
        for name in self.preserver.overfull() {
            for outcome in Outcome::ALL {
                let dropped = self.preserver.trim(&name, outcome);
                self.drop_surplus(&dropped);
            }
        }
    }

    fn drop_surplus(&mut self, dropped: &[Dropped]) {
        self.stats.evicted_by_limit += dropped.len() as u64;
        for one in dropped {
            self.outcome_dropped(one);
        }
    }

    /// Drops one outcome that is older than the persist time; `false` when there is none.
    pub(crate) fn expire_next(&mut self) -> bool {
        let Some(one) = self.preserver.expire_next(self.now.uptime) else { return false };
        self.stats.expired += 1;
        self.outcome_dropped(&one);
        true
    }

    /// Drops one outcome beyond N that is older than the retention; `false` when there is none.
    pub(crate) fn evict_next(&mut self) -> bool {
        let Some(one) = self.preserver.evict_next(self.now.uptime) else { return false };
        self.stats.evicted_by_count += 1;
        self.outcome_dropped(&one);
        true
    }

    /// The preserver has dropped an outcome.
    fn outcome_dropped(&mut self, one: &Dropped) {
        self.touch(Key::Outcome(one.client.clone(), one.txn_id), one.flushed);
        self.trace_removed(&one.client, one.txn_id);
        self.note_activity(&one.client);
    }
}
