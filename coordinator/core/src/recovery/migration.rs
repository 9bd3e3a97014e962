//! Converts records for a migration: splits one store into the partitions of a cluster, or joins partitions into one.
//!
//! All records of a client stay together. However, three kinds of sequence number span clients:
//!
//! - An outcome's `termination` number is its position in the order in which transactions finished. Old outcomes are
//!   evicted in that order.
//! - A decision's number orders the delivery of decisions to participants.
//! - An audit record's number is its position in the audit log.
//!
//! A join renumbers all three, and keeps the order within each partition. A split renumbers only the audit records,
//! whose numbers must have no gaps.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, ParticipantName};

use crate::types::{ParticipantRecord, Record, SubjectRecord, Uptime};

/// The contents of a store or of one partition, without metadata such as its id and history of starts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StorePart {
    /// The part's own clock at its last write. This clock, the *uptime*, advances only while a coordinator runs on the
    /// part. All uptimes in `records` are on this clock.
    pub uptime: Uptime,
    /// The records, in any order.
    pub records: Vec<Record>,
}

impl StorePart {
    /// Splits a store into `parts` partitions. `partition_of` must map each client to an index below `parts`.
    ///
    /// Every partition gets all participant records. An audit record goes to the partition of the client that it
    /// concerns, or to the first partition if it concerns none.
    #[must_use]
    pub fn split(self, parts: usize, partition_of: impl Fn(&ClientName) -> usize) -> Vec<Self> {
        if parts <= 1 {
            return vec![self];
        }
        let mut partitions = vec![Self { uptime: self.uptime, records: Vec::new() }; parts];
        let mut audit_logs = vec![BTreeMap::new(); parts];
        for record in self.records {
            let index = client_of(&record).map_or(0, &partition_of);
            match record {
                Record::Participant(..) => {
                    for partition in &mut partitions {
                        partition.records.push(record.clone());
                    }
                }
                Record::Audit(number, action) => {
                    if let Some(audit_log) = audit_logs.get_mut(index) {
                        audit_log.insert(number, action);
                    }
                }
                record => {
                    if let Some(partition) = partitions.get_mut(index) {
                        partition.records.push(record);
                    }
                }
            }
        }
        for (partition, audit_log) in partitions.iter_mut().zip(audit_logs) {
            for (number, action) in (1..).zip(audit_log.into_values()) {
                partition.records.push(Record::Audit(number, action));
            }
        }
        partitions
    }

    /// Joins all partitions of a store into one.
    ///
    /// Each partition has its own clock. The result uses the one that is furthest ahead, and shifts the other uptimes
    /// so that all ages stay the same. A participant that is retired in any partition is retired in the result.
    #[must_use]
    pub fn join(parts: Vec<Self>) -> Self {
        if parts.len() <= 1 {
            return parts.into_iter().next().unwrap_or_default();
        }
        let uptime = parts.iter().map(|part| part.uptime).max().unwrap_or_default();
        let mut joiner = Joiner::default();
        for part in parts {
            joiner.add_partition(part.records, uptime.millis_since(part.uptime));
        }
        Self { uptime, records: joiner.finish() }
    }
}

fn client_of(record: &Record) -> Option<&ClientName> {
    match record {
        Record::Client(client, _)
        | Record::Transaction(client, ..)
        | Record::Ack(client, ..)
        | Record::Payload(client, ..)
        | Record::Outcome(client, ..) => Some(client),
        Record::Participant(..) => None,
        Record::Audit(_, action) => match &action.subject {
            SubjectRecord::Transaction(client, _) | SubjectRecord::Client(client) => Some(client),
            SubjectRecord::Participant(_) | SubjectRecord::Store(_) => None,
        },
    }
}

#[derive(Default)]
struct Joiner {
    /// All records except those of participants, which are merged by name.
    records: Vec<Record>,
    participants: BTreeMap<ParticipantName, ParticipantRecord>,
    outcomes: MergedSequence,
    decisions: MergedSequence,
    audit_log: MergedSequence,
}

impl Joiner {
    /// Adds the records of a partition whose clock is `clock_lag_ms` behind that of the joined store.
    fn add_partition(&mut self, records: Vec<Record>, clock_lag_ms: u64) {
        let mut outcomes = Vec::new();
        let mut decisions = Vec::new();
        let mut audit_log = Vec::new();
        for mut record in records {
            shift_uptimes(&mut record, clock_lag_ms);
            let index = self.records.len();
            match &record {
                Record::Outcome(_, _, outcome) => {
                    outcomes.push(NumberedRecord { number: outcome.termination, time: outcome.ended, index });
                }
                Record::Audit(number, action) => {
                    audit_log.push(NumberedRecord { number: *number, time: action.at, index });
                }
                Record::Transaction(_, _, txn) => {
                    if let Some(decision) = txn.decision {
                        // The time of a decision is not stored, so use the transaction's latest stored time.
                        let time = txn.prepared.unwrap_or(txn.begun);
                        decisions.push(NumberedRecord { number: decision.number, time, index });
                    }
                }
                Record::Participant(name, participant) => {
                    let merged = self.participants.entry(name.clone()).or_insert_with(|| participant.clone());
                    if participant.retired && !merged.retired {
                        *merged = participant.clone();
                    }
                    continue;
                }
                Record::Client(..) | Record::Ack(..) | Record::Payload(..) => {}
            }
            self.records.push(record);
        }
        self.outcomes.add_partition(outcomes);
        self.decisions.add_partition(decisions);
        self.audit_log.add_partition(audit_log);
    }

    fn finish(self) -> Vec<Record> {
        let mut records = self.records;
        self.outcomes.renumber(&mut records);
        self.decisions.renumber(&mut records);
        self.audit_log.renumber(&mut records);
        records.extend(self.participants.into_iter().map(|(name, record)| Record::Participant(name, record)));
        records
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NumberedRecord {
    /// The sequence number in the record's own partition.
    number: u64,
    time: Uptime,
    /// The record's position in `Joiner::records`.
    index: usize,
}

/// Merges one numbered sequence of all partitions by time, and keeps the order within each partition.
#[derive(Default)]
struct MergedSequence {
    /// Each record's time for sorting, and its position in `Joiner::records`.
    entries: Vec<(Uptime, usize)>,
}

impl MergedSequence {
    fn add_partition(&mut self, mut records: Vec<NumberedRecord>) {
        records.sort_unstable();
        // A record can have an earlier time than its predecessor. Sorting by the running maximum keeps it after that
        // predecessor. For example, records with the times 5, 3 and 8 are sorted as if they had 5, 5 and 8.
        let mut latest = Uptime::default();
        for record in records {
            latest = latest.max(record.time);
            self.entries.push((latest, record.index));
        }
    }

    fn renumber(mut self, records: &mut [Record]) {
        // The sort must be stable, so that records with equal times stay in their partition's order.
        self.entries.sort_by_key(|(time, _)| *time);
        for (number, (_, index)) in (1..).zip(self.entries) {
            match records.get_mut(index) {
                Some(Record::Outcome(_, _, outcome)) => outcome.termination = number,
                Some(Record::Audit(audit_number, _)) => *audit_number = number,
                Some(Record::Transaction(_, _, txn)) => {
                    if let Some(decision) = &mut txn.decision {
                        decision.number = number;
                    }
                }
                _ => {}
            }
        }
    }
}

fn shift_uptimes(record: &mut Record, millis: u64) {
    let shift = |time: &mut Uptime| *time = time.plus_millis(millis);
    match record {
        Record::Client(_, client) => shift(&mut client.written),
        Record::Transaction(_, _, txn) => {
            shift(&mut txn.begun);
            if let Some(prepared) = &mut txn.prepared {
                shift(prepared);
            }
        }
        Record::Outcome(_, _, outcome) => shift(&mut outcome.ended),
        Record::Audit(_, action) => shift(&mut action.at),
        Record::Ack(..) | Record::Payload(..) | Record::Participant(..) => {}
    }
}
