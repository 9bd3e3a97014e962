//! Compaction for a store that is an append-only log.
//!
//! A compaction *round* writes every record again from memory, a few per step. The store can then delete all that it
//! wrote before the round began. Requests continue during a round: a record that they create is written by its own
//! step, and one that they remove is skipped.

use std::ops::Bound::{Excluded, Unbounded};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::State;
use crate::types::Key;

/// The item that the current round wrote last.
///
/// A round visits the first four kinds for each client in turn, then all participants, then the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CompactionCursor {
    Client(ClientName),
    /// An unfinished transaction, with its payload and acknowledgements.
    Transaction(ClientName, TxnId),
    Outcome(ClientName, TxnId),
    /// The payload of a client's *last commit*, which is its committed transaction with the greatest id.
    ///
    /// This must come after the client's transactions. One of them may commit and finish before the round reaches it.
    /// Its payload, which was last written by `prepare`, is then found only here.
    LastPayload(ClientName),
    Participant(ParticipantName),
    Audit(u64),
}

impl State {
    /// Marks the round's next item for writing. Returns false if the round is complete. The next call starts a new one.
    pub(crate) fn compact_next(&mut self) -> bool {
        self.compaction_cursor = self.item_after(self.compaction_cursor.as_ref());
        let Some(cursor) = &self.compaction_cursor else { return false };
        for key in self.keys_at(cursor) {
            if self.record_at(&key).is_some() {
                // Add the key to the current write batch. `true` says that the store may already hold the record. No
                // value changes, so this bypasses `mark_dirty`, which would make responses wait for the write.
                self.dirty.add(key, true);
            }
        }
        true
    }

    /// Returns the item after `cursor`, or the first item if `cursor` is `None`. Returns `None` after the last item.
    ///
    /// The `*_after` methods below each search one kind of item, and fall through to the next kind if none is left.
    fn item_after(&self, cursor: Option<&CompactionCursor>) -> Option<CompactionCursor> {
        match cursor {
            None => self.client_after(None),
            Some(CompactionCursor::Client(name)) => self.transaction_after(name, None),
            Some(CompactionCursor::Transaction(name, id)) => self.transaction_after(name, Some(*id)),
            Some(CompactionCursor::Outcome(name, id)) => self.outcome_after(name, Some(*id)),
            Some(CompactionCursor::LastPayload(name)) => self.client_after(Some(name)),
            Some(CompactionCursor::Participant(name)) => self.participant_after(Some(name)),
            Some(CompactionCursor::Audit(number)) => self.audit_record_after(*number),
        }
    }

    fn client_after(&self, previous: Option<&ClientName>) -> Option<CompactionCursor> {
        let start = previous.map_or(Unbounded, Excluded);
        match self.clients.range::<ClientName, _>((start, Unbounded)).next() {
            Some((name, _)) => Some(CompactionCursor::Client(name.clone())),
            None => self.participant_after(None),
        }
    }

    fn transaction_after(&self, name: &ClientName, previous: Option<TxnId>) -> Option<CompactionCursor> {
        let start = previous.map_or(Unbounded, Excluded);
        match self.clients.get(name).and_then(|client| client.unfinished.range((start, Unbounded)).next()) {
            Some((id, _)) => Some(CompactionCursor::Transaction(name.clone(), *id)),
            None => self.outcome_after(name, None),
        }
    }

    fn outcome_after(&self, name: &ClientName, previous: Option<TxnId>) -> Option<CompactionCursor> {
        let start = previous.map_or(Unbounded, Excluded);
        if let Some(id) = self.preserver.first_id(name, (start, Unbounded)) {
            return Some(CompactionCursor::Outcome(name.clone(), id));
        }
        if self.clients.get(name).is_some_and(|client| client.last_payload.is_some()) {
            return Some(CompactionCursor::LastPayload(name.clone()));
        }
        self.client_after(Some(name))
    }

    fn participant_after(&self, previous: Option<&ParticipantName>) -> Option<CompactionCursor> {
        match self.participants.name_after(previous) {
            Some(name) => Some(CompactionCursor::Participant(name.clone())),
            // Audit records are numbered from 1.
            None => self.audit_record_after(0),
        }
    }

    fn audit_record_after(&self, previous: u64) -> Option<CompactionCursor> {
        self.audit_records_from(previous + 1).next().map(|(number, _)| CompactionCursor::Audit(number))
    }

    /// Returns the keys that an item can have. Some may have no record, such as that of an absent payload.
    fn keys_at(&self, cursor: &CompactionCursor) -> Vec<Key> {
        match cursor {
            CompactionCursor::Client(name) => vec![Key::Client(name.clone())],
            CompactionCursor::Transaction(name, id) => {
                let mut keys = vec![Key::Transaction(name.clone(), *id), Key::Payload(name.clone(), *id)];
                if let Some(txn) = self.unfinished_txn(name, *id) {
                    keys.extend(txn.acks.iter().map(|participant| Key::Ack(name.clone(), *id, participant.clone())));
                }
                keys
            }
            CompactionCursor::Outcome(name, id) => vec![Key::Outcome(name.clone(), *id)],
            CompactionCursor::LastPayload(name) => {
                match self.client(name).and_then(|client| client.last_committed_id()) {
                    Some(id) => vec![Key::Payload(name.clone(), id)],
                    None => Vec::new(),
                }
            }
            CompactionCursor::Participant(name) => vec![Key::Participant(name.clone())],
            CompactionCursor::Audit(number) => vec![Key::Audit(*number)],
        }
    }
}
