//! Rewriting: everything that is there is put again, client by client, so that a store that is a log may give up what it
//! wrote before the round began. What is new meanwhile is put by its own step, what is removed meanwhile is not put.

use std::ops::Bound::{Excluded, Unbounded};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::State;
use crate::types::Key;

/// What was put last in this round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CompactionCursor {
    /// A client.
    Client(ClientName),
    /// A live transaction, its payload and its acknowledgements.
    Transaction(ClientName, TxnId),
    /// A preserved outcome.
    Outcome(ClientName, TxnId),
    /// The payload of a client's last commit. Behind its transactions: one that ends before the round comes to it leaves its
    /// payload here, unwritten since it was prepared.
    LastPayload(ClientName),
    /// A participant; the clients are through.
    Participant(ParticipantName),
    /// An operator's act; the participants are through.
    Audit(u64),
}

impl State {
    /// What follows a place; `None` ends the round.
    fn place_behind(&self, place: Option<&CompactionCursor>) -> Option<CompactionCursor> {
        match place {
            None => self.client_behind(None),
            Some(CompactionCursor::Client(name)) => self.transaction_behind(name, None),
            Some(CompactionCursor::Transaction(name, id)) => self.transaction_behind(name, Some(*id)),
            Some(CompactionCursor::Outcome(name, id)) => self.outcome_behind(name, Some(*id)),
            Some(CompactionCursor::LastPayload(name)) => self.client_behind(Some(name)),
            Some(CompactionCursor::Participant(name)) => self.participant_behind(Some(name)),
            Some(CompactionCursor::Audit(number)) => self.act_behind(*number),
        }
    }

    fn client_behind(&self, name: Option<&ClientName>) -> Option<CompactionCursor> {
        let next = self.clients.range::<ClientName, _>((name.map_or(Unbounded, Excluded), Unbounded)).next();
        next.map(|(name, _)| CompactionCursor::Client(name.clone())).or_else(|| self.participant_behind(None))
    }

    fn transaction_behind(&self, name: &ClientName, id: Option<TxnId>) -> Option<CompactionCursor> {
        let txns = self.clients.get(name).map(|client| &client.unfinished);
        let next = txns.and_then(|txns| txns.range((id.map_or(Unbounded, Excluded), Unbounded)).next());
        next.map(|(id, _)| CompactionCursor::Transaction(name.clone(), *id)).or_else(|| self.outcome_behind(name, None))
    }

    fn outcome_behind(&self, name: &ClientName, id: Option<TxnId>) -> Option<CompactionCursor> {
        let next = self.preserver.first_id(name, (id.map_or(Unbounded, Excluded), Unbounded));
        let has_payload = self.clients.get(name).is_some_and(|client| client.last_payload.is_some());
        let payload = || {
            if has_payload { Some(CompactionCursor::LastPayload(name.clone())) } else { self.client_behind(Some(name)) }
        };
        next.map(|id| CompactionCursor::Outcome(name.clone(), id)).or_else(payload)
    }

    fn participant_behind(&self, name: Option<&ParticipantName>) -> Option<CompactionCursor> {
        let next = self.participants.name_after(name).map(|name| CompactionCursor::Participant(name.clone()));
        next.or_else(|| self.act_behind(0))
    }

    fn act_behind(&self, number: u64) -> Option<CompactionCursor> {
        self.audit_records_from(number + 1).next().map(|(number, _)| CompactionCursor::Audit(number))
    }

    fn keys_at(&self, place: &CompactionCursor) -> Vec<Key> {
        match place {
            CompactionCursor::Client(name) => vec![Key::Client(name.clone())],
            CompactionCursor::LastPayload(name) => {
                let last = self.clients.get(name).and_then(|client| client.record.last_committed);
                last.map(|last| Key::Payload(name.clone(), last.txn_id)).into_iter().collect()
            }
            CompactionCursor::Transaction(name, id) => {
                let acks = self.clients.get(name).and_then(|client| client.unfinished.get(id)).map(|txn| &txn.acks);
                let acks =
                    acks.into_iter().flatten().map(|participant| Key::Ack(name.clone(), *id, participant.clone()));
                let own = [Key::Transaction(name.clone(), *id), Key::Payload(name.clone(), *id)];
                own.into_iter().chain(acks).collect()
            }
            CompactionCursor::Outcome(name, id) => vec![Key::Outcome(name.clone(), *id)],
            CompactionCursor::Participant(name) => vec![Key::Participant(name.clone())],
            CompactionCursor::Audit(number) => vec![Key::Audit(*number)],
        }
    }

    /// Puts what follows in this round; `false`: the round is done, and the next call begins another one. Nothing
    /// changes by it, so that no reply has to wait for it.
    pub(crate) fn compact_next(&mut self) -> bool {
        let place = self.place_behind(self.compaction_cursor.as_ref());
        let keys = place.as_ref().map(|place| self.keys_at(place));
        for key in keys.into_iter().flatten() {
            if self.record_at(&key).is_some() {
                self.dirty.add(key, true);
            }
        }
        self.compaction_cursor = place;
        self.compaction_cursor.is_some()
    }
}
