//! Removes index entries that match no transaction.
//!
//! Only a bug leaves such an entry. It is counted and dropped, so that it cannot block the entries after it.

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::{
    State,
    timers::{Deadline, TimedTxn},
};

impl State {
    /// Removes a passed deadline whose transaction is missing or has not timed out.
    pub(crate) fn drop_stray_deadline(&mut self, deadline: &Deadline) {
        self.stats.stray_index_entries += 1;
        self.timers.remove_deadline(deadline);
    }

    /// Removes a scheduled check-back whose transaction is missing. A check-back asks a group of producers for the
    /// outcome of a PREPARED transaction.
    pub(crate) fn drop_stray_check(&mut self, group: &ParticipantName, (due, client, id): &TimedTxn) {
        self.stats.stray_index_entries += 1;
        self.checks.remove(&(group.clone(), *due), client, *id);
    }

    /// Removes a participant's index entry for a transaction that is missing.
    pub(crate) fn drop_stray_membership(&mut self, participant: &ParticipantName, client: &ClientName, id: TxnId) {
        self.stats.stray_index_entries += 1;
        self.participants.leave(participant, client, id);
    }
}
