//! Computes the hash by which the search recognizes a state that it has already visited.
//!
//! The hash covers everything that can influence later behaviour, and omits timestamps. States that differ only in
//! timestamps are thereby merged, which keeps the state space small.

use std::hash::{Hash, Hasher};

use ratified_coordinator::spi::store::codec;
use ratified_core::{Record, Uptime, Write};

use super::State;

/// Two independent 64-bit hashes. With only one, a collision could hide a state from the search.
pub(super) type Fingerprint = [u64; 2];

/// Hashes a batch of writes, or all durable records. Callers cache the result, because most actions change neither.
pub(super) fn fingerprint_of(writes: impl IntoIterator<Item = Write>) -> Fingerprint {
    let mut bytes = Vec::with_capacity(512);
    for write in writes {
        append_write(&mut bytes, write);
    }
    hash_of(&bytes)
}

impl State {
    /// Recomputes the fingerprint. Time enters it only as whether the next deadline has passed.
    pub fn update_fingerprint(&mut self) {
        // Encode the state machine's records. The machine is `None` while the coordinator is down.
        let machine = self.machine.as_ref().map(|machine| {
            let mut bytes = Vec::with_capacity(512);
            for record in machine.records() {
                append_write(&mut bytes, Write::Put(record));
            }
            // A separator, and then the keys that the next batch will write.
            bytes.push(0xfe);
            for key in machine.dirty_keys() {
                bytes.extend(codec::encode_key(key));
            }
            let is_deadline_ahead = machine.next_deadline().map(|deadline| deadline.as_millis() > self.now_ms);
            (bytes, is_deadline_ahead)
        });
        // The batch in flight is written but not synced. `held` is the responses that wait for a sync.
        let in_flight = self.in_flight.as_ref().map(|batch| (batch.fingerprint, &batch.held));
        // The remaining bounds of the search, and whether a property is violated.
        let budgets = (self.crashes_left, self.ticks_left, self.evictions_left, self.violation.is_some());
        // The unsent responses, and what the sent ones have reported. Later responses are checked against these.
        let responses = (&self.held, &self.reported, &self.epochs, &self.received_decisions);
        self.fingerprint = hash_of(&(machine, self.durable_fingerprint, in_flight, budgets, responses));
    }
}

fn hash_of(value: &impl Hash) -> Fingerprint {
    // The initial values are arbitrary: digits of pi.
    let mut hasher = DoubleHasher([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);
    value.hash(&mut hasher);
    hasher.0
}

/// Computes both hashes in one pass. The standard library's hasher is not optimized in a test build, where it would
/// take a fifth of the search time.
struct DoubleHasher(Fingerprint);

/// Adds a word to a hash: multiplies to 128 bits, and folds the two halves together. The constants are arbitrary.
fn mix(hash: u64, word: u64, odd_multiplier: u64) -> u64 {
    let product = u128::from(hash ^ word) * u128::from(odd_multiplier);
    (product as u64) ^ ((product >> 64) as u64).rotate_left(17) ^ hash.rotate_left(29)
}

impl Hasher for DoubleHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        let [first, second] = self.0;
        self.0 = [mix(first, word, 0x9e37_79b9_7f4a_7c15), mix(second, word, 0xe703_7ed1_a0b4_28db)];
    }

    fn finish(&self) -> u64 {
        self.0[0]
    }
}

/// Appends the write's stored key, a separator and its stored value.
fn append_write(bytes: &mut Vec<u8>, write: Write) {
    let write = if let Write::Put(record) = write { Write::Put(without_timestamps(record)) } else { write };
    let change = codec::encode_write(&write).unwrap();
    bytes.extend(change.key);
    bytes.push(0xfd);
    bytes.extend(change.value.unwrap_or_default());
}

fn without_timestamps(mut record: Record) -> Record {
    let zero = Uptime::default();
    match &mut record {
        Record::Client(_, client) => client.written = zero,
        Record::Transaction(_, _, txn) => {
            txn.begun = zero;
            txn.prepared = txn.prepared.map(|_| zero);
        }
        Record::Outcome(_, _, outcome) => outcome.ended = zero,
        _ => {}
    }
    record
}
