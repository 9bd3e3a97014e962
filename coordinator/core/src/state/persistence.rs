//! What is durable, as records: what a batch writes, and what a store would hold.

use std::collections::BTreeSet;

use super::State;
use crate::types::{Effect, Key, Record, Write};

impl State {
    /// Ends a batch: appends what has to be written. Outcomes that ended since the last call are flushed first, one
    /// flush per client whatever their number (PIP-255); in the same batch the headers go.
    pub(crate) fn seal(&mut self, out: &mut Vec<Effect>) {
        for client in self.preserver.unflushed_clients() {
            let records = self.preserver.flush(&client);
            self.stats.preserver_flush_writes += u64::from(!records.is_empty());
            for (id, record) in records {
                self.dirty.remove_outcome(&client, id);
                out.push(Effect::Persist(Write::Put(Record::Outcome(client.clone(), id, record))));
            }
        }
        for (key, existed) in self.dirty.take() {
            match self.record_at(&key) {
                Some(record) => out.push(Effect::Persist(Write::Put(record))),
                None if existed => out.push(Effect::Persist(Write::Delete(key))),
                None => {}
            }
        }
    }

    /// Everything durable, in the order of the keys.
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
                keys.extend(txn.acks.iter().map(|p| Key::Ack(name.clone(), *id, p.clone())));
            }
            keys.extend(self.preserver.entries(name).map(|(id, _)| Key::Outcome(name.clone(), id)));
        }
        keys.extend(self.participants.names().cloned().map(Key::Participant));
        keys.extend(self.audit_numbers().map(Key::Audit));
        keys.iter().filter_map(|key| self.record_at(key)).collect()
    }

    /// The keys the batch at hand has touched so far.
    pub(crate) fn dirty_keys(&self) -> impl Iterator<Item = &Key> {
        self.dirty.keys()
    }

    /// How many they are.
    pub(crate) fn dirty_key_count(&self) -> usize {
        self.dirty.len()
    }

    /// What lies at one key.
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
                let client = self.clients.get(name)?;
                let last = client.last_payload.as_ref().filter(|_| client.is_last_committed(*id));
                let payload = client.unfinished.get(id).and_then(|txn| txn.payload.as_ref()).or(last)?;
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
