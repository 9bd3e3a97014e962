//! Converts the state in memory into records for the store.
//!
//! An update only marks its keys as dirty. When the batch ends, `seal` reads the current value of each dirty key. A
//! record is therefore written once per batch, however many requests changed it.
//!
//! The outcomes of finished transactions take another route. The *preserver*, which keeps them for retried requests,
//! has its own list of those that are not written yet. Taking a client's outcomes from that list is a *flush*.

use std::collections::BTreeSet;

use super::State;
use crate::types::{Effect, Key, Record, Write};

impl State {
    /// Ends a batch, and appends its writes to `effects`. The caller must apply them atomically.
    pub(crate) fn seal(&mut self, effects: &mut Vec<Effect>) {
        // A finished transaction's outcome is written before its other records are deleted.
        self.write_new_outcomes(effects);
        self.write_dirty_keys(effects);
    }

    /// Appends a put for each unwritten outcome. As in Pulsar's PIP-255, one flush covers all of a client's.
    fn write_new_outcomes(&mut self, effects: &mut Vec<Effect>) {
        for client in self.preserver.unflushed_clients() {
            let records = self.preserver.flush(&client);
            if !records.is_empty() {
                self.stats.preserver_flush_writes += 1;
            }
            for (id, record) in records {
                // Log compaction may also have marked this outcome as dirty. Unmark it, so that it is written once.
                self.dirty.remove_outcome(&client, id);
                effects.push(Effect::Persist(Write::Put(Record::Outcome(client.clone(), id, record))));
            }
        }
    }

    /// Appends a put for each dirty key whose record is in memory, and a delete for each whose record was removed.
    fn write_dirty_keys(&mut self, effects: &mut Vec<Effect>) {
        for (key, may_be_stored) in self.dirty.take() {
            match self.record_at(&key) {
                Some(record) => effects.push(Effect::Persist(Write::Put(record))),
                None if may_be_stored => effects.push(Effect::Persist(Write::Delete(key))),
                // The record was created and removed within this batch, so the store never had it.
                None => {}
            }
        }
    }

    /// Returns every record that the store holds once the current batch is written, sorted by key.
    pub(crate) fn records(&self) -> Vec<Record> {
        let mut keys = BTreeSet::new();
        for (name, client) in self.clients.iter() {
            keys.insert(Key::Client(name.clone()));
            if let Some(last) = client.record.last_committed {
                keys.insert(Key::Payload(name.clone(), last.txn_id));
            }
            for (id, txn) in &client.unfinished {
                keys.insert(Key::Transaction(name.clone(), *id));
                keys.insert(Key::Payload(name.clone(), *id));
                keys.extend(txn.acks.iter().map(|participant| Key::Ack(name.clone(), *id, participant.clone())));
            }
            keys.extend(self.preserver.entries(name).map(|(id, _)| Key::Outcome(name.clone(), id)));
        }
        keys.extend(self.participants.names().cloned().map(Key::Participant));
        keys.extend(self.audit_numbers().map(Key::Audit));
        // Some of these keys have no record, such as the payload key of a transaction without a payload.
        keys.iter().filter_map(|key| self.record_at(key)).collect()
    }

    pub(crate) fn dirty_keys(&self) -> impl Iterator<Item = &Key> {
        self.dirty.keys()
    }

    pub(crate) fn dirty_key_count(&self) -> usize {
        self.dirty.len()
    }

    /// Builds the record for a key from the state in memory. Returns `None` if the store should have no such record.
    pub(crate) fn record_at(&self, key: &Key) -> Option<Record> {
        match key {
            Key::Client(name) => Some(Record::Client(name.clone(), self.clients.get(name)?.record.clone())),
            Key::Transaction(name, id) => {
                let txn = self.clients.get(name)?.unfinished.get(id)?;
                Some(Record::Transaction(name.clone(), *id, txn.record.clone()))
            }
            Key::Ack(name, id, participant) => {
                let acks = &self.clients.get(name)?.unfinished.get(id)?.acks;
                acks.contains(participant).then(|| Record::Ack(name.clone(), *id, participant.clone()))
            }
            Key::Payload(name, id) => {
                // A payload is stored while its transaction is unfinished or is the client's last commit (its
                // committed transaction with the greatest id).
                let client = self.clients.get(name)?;
                let txn_payload = client.unfinished.get(id).and_then(|txn| txn.payload.as_ref());
                let last_payload = if client.is_last_committed(*id) { client.last_payload.as_ref() } else { None };
                let payload = txn_payload.or(last_payload)?;
                Some(Record::Payload(name.clone(), *id, payload.clone()))
            }
            Key::Outcome(name, id) => {
                let record = self.preserver.lookup(name, *id)?.terminal?;
                Some(Record::Outcome(name.clone(), *id, record))
            }
            Key::Participant(name) => Some(Record::Participant(name.clone(), self.participants.record(name)?.clone())),
            Key::Audit(number) => Some(Record::Audit(*number, self.audit_log.get(*number)?.clone())),
        }
    }
}
