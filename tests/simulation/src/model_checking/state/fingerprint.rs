//! When two states of the search are the same.

use std::hash::{Hash, Hasher};

use ratified_coordinator::store::codec;
use ratified_core::{Record, Uptime, Write};

use super::State;

/// Stands for what it was made of: two hashes, since one may be another's by chance.
pub(super) type Fingerprint = [u64; 2];

/// The form of writes that go together. It is made when they are, since most steps leave them as they are.
pub(super) fn fingerprint_of(writes: impl IntoIterator<Item = Write>) -> Fingerprint {
    let mut form = Vec::with_capacity(512);
    writes.into_iter().for_each(|write| push(&mut form, write));
    hash_of(&form)
}

impl State {
    /// Brings the canonical form up to date: all that can make a difference later. Stamps cannot, but for the deadline.
    pub fn update_fingerprint(&mut self) {
        let machine = self.machine.as_ref().map(|machine| {
            let mut form = Vec::with_capacity(512);
            machine.records().into_iter().for_each(|record| push(&mut form, Write::Put(record)));
            form.push(0xfe);
            machine.touched().for_each(|key| form.extend(codec::encode_key(key)));
            (form, machine.next_deadline().map(|d| d.as_millis() > self.now_ms))
        });
        let flight = self.in_flight.as_ref().map(|flight| (flight.fingerprint, &flight.held));
        let left = (self.crashes_left, self.ticks_left, self.evictions_left, self.violation.is_some());
        let told = (&self.held, &self.reported, &self.epochs, &self.received_decisions);
        self.fingerprint = hash_of(&(machine, self.durable_fingerprint, flight, left, told));
    }
}

fn hash_of(form: &impl Hash) -> Fingerprint {
    let mut hasher = Both([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);
    form.hash(&mut hasher);
    hasher.0
}

/// Makes both in one go. The standard library's hasher is not optimised in a build for tests, and took a fifth of the search.
struct Both(Fingerprint);

fn mixed(hash: u64, word: u64, odd: u64) -> u64 {
    let product = u128::from(hash ^ word) * u128::from(odd);
    (product as u64) ^ ((product >> 64) as u64).rotate_left(17) ^ hash.rotate_left(29)
}

impl Hasher for Both {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        let [one, other] = self.0;
        self.0 = [mixed(one, word, 0x9e37_79b9_7f4a_7c15), mixed(other, word, 0xe703_7ed1_a0b4_28db)];
    }

    fn finish(&self) -> u64 {
        self.0[0]
    }
}

fn push(form: &mut Vec<u8>, write: Write) {
    let write = if let Write::Put(record) = write { Write::Put(unstamped(record)) } else { write };
    let change = codec::encode_write(&write).unwrap();
    form.extend(change.key);
    form.push(0xfd);
    form.extend(change.value.unwrap_or_default());
}

fn unstamped(mut record: Record) -> Record {
    let zero = Uptime::default();
    match &mut record {
        Record::Client(_, client) => client.written = zero,
        Record::Transaction(_, _, header) => {
            header.begun = zero;
            header.prepared = header.prepared.map(|_| zero);
        }
        Record::Outcome(_, _, outcome) => outcome.ended = zero,
        _ => {}
    }
    record
}
