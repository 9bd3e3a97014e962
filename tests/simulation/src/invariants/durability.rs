//! Durability invariants, checked when the simulated coordinator writes a batch and when it recovers from a crash.
//!
//! 1. A batch contains every change that the state machine has made since the previous batch.
//! 2. A crash loses at most the batch *in flight*, which is written but not synced. It loses that batch completely or
//!    not at all.
//! 3. The recovered coordinator still has every transaction, outcome and epoch that a response has reported.
//!
//! The checks use the `Oracle`, the simulation's reference model. It keeps three copies of the records: `memory`
//! mirrors the state machine, `durable` is what is synced, and `after_sync` is `durable` plus the batch in flight.

use std::collections::BTreeMap;

use ratified_coordinator::spi::store::{
    Batch,
    codec::{self, Entry, Meta},
};
use ratified_core::{Key, Now, Record, Recovery, StateMachine, Uptime};
use ratified_protocol::{Outcome, TxnState};

use super::{CheckResult, Oracle, ReportedTxn, TxnKey, as_outcome, ensure};
use crate::{
    coverage::probes::{Probe, Probes},
    model::disk::Disk,
};

type Records = BTreeMap<Key, Record>;
/// The changes of one batch. A record of `None` is a deletion.
type Writes = Vec<(Key, Option<Record>)>;

impl Oracle {
    /// Checks a batch that is about to be written. With this batch, the disk must hold exactly the state machine's
    /// records, including the outcome of each transaction that ends in it.
    ///
    /// # Errors
    /// Describes the first violated invariant.
    pub fn check_batch(&mut self, batch: &Batch, machine: &StateMachine) -> CheckResult {
        // Every batch is compared with the oracle's records. Only one in four is also fully decoded and compared with
        // all of the state machine's records, because that is slow.
        let is_full_check = batch.number.is_multiple_of(4);
        let (writes, stored_uptime) = self.decode_batch(batch, machine, is_full_check)?;
        apply_writes(&mut self.after_sync, &writes);
        ensure(are_equal(&self.after_sync, &self.memory), || {
            format!("a batch contains every change of its steps: {}", first_difference(&self.after_sync, &self.memory))
        })?;
        if is_full_check {
            // The oracle copies only the records that the state machine marks as changed. A difference here therefore
            // means that a change was not marked, and would never be written.
            let actual = records_of(machine);
            ensure(are_equal(&self.memory, &actual), || {
                format!("a step marks every record that it changes: {}", first_difference(&self.memory, &actual))
            })?;
        }
        self.check_outcomes_written(&writes)?;
        // Uptime is the coordinator's monotonic clock. Each batch stores it, so that it continues after a restart.
        ensure(stored_uptime >= machine.uptime(), || "no stored timestamp exceeds the stored uptime".to_owned())?;
        self.in_flight_writes = Some(writes);
        Ok(())
    }

    /// Returns a batch's changes and the uptime that it stores. Without `decode_all`, it saves time: if a key was
    /// written before, its record is copied from `machine` instead of being decoded from the batch.
    fn decode_batch(
        &mut self,
        batch: &Batch,
        machine: &StateMachine,
        decode_all: bool,
    ) -> Result<(Writes, Uptime), String> {
        let mut writes = Vec::new();
        let mut uptime = Uptime::default();
        for change in &batch.changes {
            // A change without a value is a deletion. The codec decodes only a key together with its value, so
            // `decoded_keys` remembers each key from an earlier write.
            let known_key = self.decoded_keys.get(&change.key).cloned();
            match (&change.value, known_key) {
                (None, Some(key)) => writes.push((key, None)),
                // The record was deleted before it was ever written.
                (None, None) => {}
                (Some(_), Some(key)) if !decode_all => {
                    let record = machine.record_at(&key);
                    writes.push((key, record));
                }
                (Some(value), _) => match codec::decode(&change.key, value).map_err(|error| error.to_string())? {
                    Entry::Record(record) => {
                        let key = self.decoded_keys.entry(change.key.clone()).or_insert_with(|| record.key()).clone();
                        writes.push((key, Some(record)));
                    }
                    Entry::Meta(Meta::Uptime(stored)) => uptime = stored,
                    Entry::Meta(_) => {}
                },
            }
        }
        Ok((writes, uptime))
    }

    /// Checks that a batch which ends a transaction also writes its outcome.
    ///
    /// When a transaction ends, the coordinator replaces its record with a small outcome record, so that a retried
    /// commit gets the same result. If the deletion and the outcome were in separate batches, a crash between them
    /// would lose that result.
    fn check_outcomes_written(&self, writes: &[(Key, Option<Record>)]) -> CheckResult {
        for (key, record) in writes {
            let (Key::Transaction(client, id), None) = (key, record) else { continue };
            // Skip a transaction whose record was never synced.
            if !self.durable.contains_key(key) {
                continue;
            }
            let outcome_key = Key::Outcome(client.clone(), *id);
            let is_written = writes.iter().any(|(key, record)| record.is_some() && *key == outcome_key);
            // The coordinator removes (*evicts*) old outcomes, and may have evicted this one before the batch was
            // written. The client's record must then cover the id: either the id is at most the greatest evicted id
            // (`evicted_through`), or it is the client's greatest commit.
            let is_accounted_for =
                self.was_evicted(&(client.clone(), *id)) || self.last_committed_id(client) == Some(*id);
            ensure(is_written || is_accounted_for, || {
                format!("the batch that ends a transaction also writes its outcome: {client}/{id}")
            })?;
        }
        Ok(())
    }

    /// Records that the batch in flight has been synced.
    pub fn record_sync(&mut self) {
        let writes = self.in_flight_writes.take().unwrap_or_default();
        apply_writes(&mut self.durable, &writes);
    }

    /// Records that the coordinator has crashed. `probes`, the coverage counters, count the decided transactions that
    /// the crash interrupted.
    pub fn record_crash(&mut self, probes: &mut Probes) {
        // An operator's request to delete (*forget*) a client can take several steps, and does not survive a crash.
        self.forget_requested.clear();
        // Count each decided transaction by whether any participant has acknowledged it. `C03` and `C05` are crash
        // points in `tests/failure-cases.md`.
        for (client, id, txn) in self.unfinished_txns().filter(|(_, _, txn)| txn.decision.is_some()) {
            let has_acks = txn
                .participants
                .iter()
                .any(|participant| self.memory.contains_key(&Key::Ack(client.clone(), id, participant.name.clone())));
            probes.hit(if has_acks { Probe::C05SomeAcked } else { Probe::C03NoneAcked });
        }
    }

    /// Checks a state machine that has just been loaded from `disk`, and resets the model's records to it.
    ///
    /// # Errors
    /// Describes the first violated invariant.
    pub fn check_recovery(
        &mut self,
        machine: &StateMachine,
        disk: &Disk,
        now: Now,
        probes: &mut Probes,
    ) -> CheckResult {
        let on_disk = DiskContents::decode(&disk.readable_entries())?;
        let recovered = records_of(machine);
        ensure(are_equal(&on_disk.records, &recovered), || {
            format!("the recovered state matches the disk: {}", first_difference(&on_disk.records, &recovered))
        })?;
        self.check_synced_records_survive(&recovered)?;
        // The uptime must not fall behind the stored one. Either the clock has resumed from it, or the state machine
        // has taken it as its own current time.
        ensure(now.uptime >= on_disk.uptime || on_disk.uptime == machine.uptime(), || {
            "uptime never decreases across a restart".to_owned()
        })?;
        self.check_recovery_is_idempotent(&on_disk, &recovered, now)?;
        // The model continues from the recovered records.
        self.memory = recovered;
        self.durable = self.memory.clone();
        self.after_sync = self.memory.clone();
        self.in_flight_writes = None;
        self.loaded_at = now.uptime;
        self.check_reported_state_survives()?;
        self.restart_timeouts(now, probes);
        Ok(())
    }

    /// The recovered records must be the synced ones, either with or without the whole batch in flight.
    fn check_synced_records_survive(&self, recovered: &Records) -> CheckResult {
        if are_equal(&self.durable, recovered) {
            return Ok(());
        }
        let mut with_unsynced = self.durable.clone();
        apply_writes(&mut with_unsynced, self.in_flight_writes.as_deref().unwrap_or_default());
        ensure(are_equal(&with_unsynced, recovered), || {
            format!(
                "synced data survives a crash, and a batch is atomic: {} (without the unsynced batch); {} (with it)",
                first_difference(&self.durable, recovered),
                first_difference(&with_unsynced, recovered)
            )
        })
    }

    /// Recovers a second state machine from the same disk contents, as the next start would. Its records must be equal.
    fn check_recovery_is_idempotent(&self, on_disk: &DiskContents, recovered: &Records, now: Now) -> CheckResult {
        let mut recovery = Recovery::new(self.limits, on_disk.load_count + 1);
        for record in on_disk.records.values() {
            recovery.add(record.clone()).map_err(|error| error.to_string())?;
        }
        let (machine, _) = recovery.finish(now).map_err(|error| error.to_string())?;
        let recovered_again = records_of(&machine);
        ensure(are_equal(&recovered_again, recovered), || {
            format!("recovery is idempotent: {}", first_difference(&recovered_again, recovered))
        })
    }

    /// Checks rule 3: first for every reported transaction, and then for the epoch and `evicted_through` that each
    /// client's `open` responses reported.
    fn check_reported_state_survives(&self) -> CheckResult {
        for (key, reported) in &self.reported_txns {
            if reported.exists || reported.expired {
                self.check_reported_txn_survives(key, reported)?;
            }
        }
        for (name, reported) in &self.reported_clients {
            let client = self.client(name);
            let newest_epoch = reported.epochs.keys().max().copied();
            let is_kept = client.is_some_and(|client| {
                Some(client.epoch) >= newest_epoch && client.evicted_through >= reported.evicted_through
            });
            ensure(is_kept, || {
                format!("a successful open survives a crash: {name} had {newest_epoch:?}, is {client:?}")
            })?;
        }
        Ok(())
    }

    /// Checks rule 3 for one transaction. `reported` sums up all responses about it. The rule has one exception: the
    /// coordinator may have evicted the outcome, as its retention limits allow.
    fn check_reported_txn_survives(&self, key: &TxnKey, reported: &ReportedTxn) -> CheckResult {
        let describe = |found: &str| format!("reported state survives a crash: {key:?} was {reported:?}, is {found}");
        let (client, id) = key;
        let unfinished = self.unfinished_txn(client, *id);
        // Case 1: the outcome is evicted, so there is nothing to compare.
        if self.was_evicted(key) && unfinished.is_none() {
            return Ok(());
        }
        // The outcome is not evicted. If a response has reported it as evicted (`expired`), the crash has undone that.
        ensure(!reported.expired, || describe("not evicted"))?;
        // Case 2: the transaction is unfinished. Its state must not be earlier than the reported one.
        if let Some(txn) = unfinished {
            let keeps_outcome = reported.outcome.is_none() || reported.outcome == txn.state.outcome();
            let keeps_prepare = !reported.prepared || txn.state != TxnState::Open;
            return ensure(keeps_outcome && keeps_prepare && !reported.terminal, || describe(txn.state.as_str()));
        }
        // Case 3: the transaction has ended. Its outcome must be stored, and must match any reported one.
        // Without an outcome record, the client's record still proves its greatest commit.
        let outcome = match as_outcome(self.memory.get(&Key::Outcome(client.clone(), *id))) {
            Some(preserved) => Some(preserved.outcome),
            None => (self.last_committed_id(client) == Some(*id)).then_some(Outcome::Committed),
        };
        let keeps_outcome = reported.outcome.is_none() || reported.outcome == outcome;
        ensure(outcome.is_some() && keeps_outcome, || describe(&format!("{outcome:?}")))
    }

    /// After a restart, every undecided transaction gets its full timeout again.
    fn restart_timeouts(&mut self, now: Now, probes: &mut Probes) {
        self.deadlines.clear();
        let unfinished: Vec<_> =
            self.unfinished_txns().map(|(client, id, txn)| ((client.clone(), id), txn.clone())).collect();
        for (key, txn) in unfinished {
            self.set_deadline(&key, &txn, now.uptime);
            if self.deadlines.contains_key(&key) {
                probes.hit(Probe::DeadlineRenewed);
            }
        }
    }
}

/// The decoded entries of the disk.
#[derive(Default)]
struct DiskContents {
    records: Records,
    /// How often a coordinator has started on this store.
    load_count: u64,
    uptime: Uptime,
}

impl DiskContents {
    fn decode(entries: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<Self, String> {
        let mut contents = Self::default();
        for (key, value) in entries {
            match codec::decode(key, value).map_err(|error| error.to_string())? {
                Entry::Record(record) => {
                    contents.records.insert(record.key(), record);
                }
                Entry::Meta(Meta::LoadCount(load_count)) => contents.load_count = load_count,
                Entry::Meta(Meta::Uptime(uptime)) => contents.uptime = uptime,
                Entry::Meta(_) => {}
            }
        }
        Ok(contents)
    }
}

fn records_of(machine: &StateMachine) -> Records {
    machine.records().into_iter().map(|record| (record.key(), record)).collect()
}

fn apply_writes(records: &mut Records, writes: &[(Key, Option<Record>)]) {
    for (key, record) in writes {
        match record {
            Some(record) => records.insert(key.clone(), record.clone()),
            None => records.remove(key),
        };
    }
}

fn are_equal(left: &Records, right: &Records) -> bool {
    left.len() == right.len()
        && left.iter().zip(right).all(|((left_key, left_record), (right_key, right_record))| {
            left_key == right_key && is_same_record(left_record, right_record)
        })
}

/// Ignores a client's `newest_txn_id`, which may lag on disk. It is written only with the client's other changes, and
/// recovery raises it to the greatest id among the client's stored transactions and outcomes.
fn is_same_record(left: &Record, right: &Record) -> bool {
    match (left, right) {
        (Record::Client(left_name, left), Record::Client(right_name, right)) => {
            left_name == right_name
                && left.epoch == right.epoch
                && left.evicted_through == right.evicted_through
                && left.last_committed == right.last_committed
                && left.incarnations == right.incarnations
                && left.owner == right.owner
                && left.previous_owner == right.previous_owner
                && left.forgotten == right.forgotten
                && left.written == right.written
        }
        _ => left == right,
    }
}

fn first_difference(left: &Records, right: &Records) -> String {
    let differs = |key: &&Key| match (left.get(key), right.get(key)) {
        (Some(left), Some(right)) => !is_same_record(left, right),
        _ => true,
    };
    match left.keys().chain(right.keys()).find(differs) {
        Some(key) => format!("{:?} differs from {:?}", left.get(key), right.get(key)),
        None => String::new(),
    }
}
