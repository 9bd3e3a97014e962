//! Removes index entries that match no transaction.
//!
//! Only a defect leaves such an entry. It is counted and dropped, so that it cannot block the entries after it.

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::{
    State,
    timers::{Deadline, TimedTxn},
};

impl State {
    /// Drops a deadline that names nothing that is over.
    pub(crate) fn drop_stray_deadline(&mut self, due: &Deadline) {
        self.stats.stray_index_entries += 1;
        self.timers.remove_deadline(due);
    }

    /// Drops a check that names no transaction.
    pub(crate) fn drop_stray_check(&mut self, group: &ParticipantName, (at, client, id): &TimedTxn) {
        self.stats.stray_index_entries += 1;
        self.checks.remove(&(group.clone(), *at), client, *id);
    }

    /// Drops a membership that names no transaction.
    pub(crate) fn drop_stray_membership(&mut self, participant: &ParticipantName, client: &ClientName, id: TxnId) {
        self.stats.stray_index_entries += 1;
        self.participants.leave(participant, client, id);
    }
}
