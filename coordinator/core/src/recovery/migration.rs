//! What becomes of the records of a store when it is moved: one that is whole is cut into the parts of a cluster, or the other
//! way round.
//!
//! All that is a client's stays together and as it is. What is numbered over all of them is numbered anew, in the same order.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, ParticipantName};

use crate::types::{ParticipantRecord, Record, SubjectRecord, Uptime};

/// What a store, or one part of it, holds, apart from what it says of itself.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StorePart {
    /// Its clock when it was written last: all stamps are of it.
    pub uptime: Uptime,
    /// In any order.
    pub records: Vec<Record>,
}

impl StorePart {
    /// Cuts a whole store into so many parts, each client with all that is its to the one that `home` gives. All of them know
    /// which participants are gone; an operator's act goes with the client that it was about, or to the first part.
    #[must_use]
    pub fn split(self, parts: usize, home: impl Fn(&ClientName) -> usize) -> Vec<Self> {
        if parts <= 1 {
            return vec![self];
        }
        let mut cut = vec![Self { uptime: self.uptime, records: Vec::new() }; parts];
        let mut acts = vec![BTreeMap::new(); parts];
        for record in self.records {
            let at = client_of(&record).map_or(0, &home);
            match record {
                Record::Participant(..) => cut.iter_mut().for_each(|part| part.records.push(record.clone())),
                Record::Audit(number, act) => drop(acts.get_mut(at).map(|acts| acts.insert(number, act))),
                record => drop(cut.get_mut(at).map(|part| part.records.push(record))),
            }
        }
        for (part, acts) in cut.iter_mut().zip(acts) {
            part.records.extend((1..).zip(acts.into_values()).map(|(number, act)| Record::Audit(number, act)));
        }
        cut
    }

    /// Makes a whole store of all its parts. Stamps are shifted, so that ages are what they were; a participant that one part
    /// knows to be gone is gone.
    #[must_use]
    pub fn join(parts: Vec<Self>) -> Self {
        if parts.len() <= 1 {
            return parts.into_iter().next().unwrap_or_default();
        }
        let uptime = parts.iter().map(|part| part.uptime).max().unwrap_or_default();
        let mut joining = Joining::default();
        for part in parts {
            joining.add(part.records, uptime.millis_since(part.uptime));
        }
        Self { uptime, records: joining.finish() }
    }
}

/// Whose it is, or whom it was about.
fn client_of(record: &Record) -> Option<&ClientName> {
    match record {
        Record::Client(client, _)
        | Record::Transaction(client, ..)
        | Record::Ack(client, ..)
        | Record::Payload(client, ..)
        | Record::Outcome(client, ..) => Some(client),
        Record::Participant(..) => None,
        Record::Audit(_, act) => match &act.subject {
            SubjectRecord::Transaction(client, _) | SubjectRecord::Client(client) => Some(client),
            SubjectRecord::Participant(_) | SubjectRecord::Store(_) => None,
        },
    }
}

/// Something that is numbered: its number in its part, when it was, and its place among the records.
type Numbered = (u64, Uptime, usize);

#[derive(Default)]
struct Joining {
    records: Vec<Record>,
    participants: BTreeMap<ParticipantName, ParticipantRecord>,
    /// Outcomes, decisions and acts, each in the order of their part: when, and which record.
    numbered: [Vec<(Uptime, usize)>; 3],
}

impl Joining {
    fn add(&mut self, records: Vec<Record>, later_by: u64) {
        let mut numbered: [Vec<Numbered>; 3] = Default::default();
        let [outcomes, decisions, acts] = &mut numbered;
        for mut record in records {
            shift(&mut record, later_by);
            let place = self.records.len();
            match &record {
                Record::Outcome(_, _, outcome) => outcomes.push((outcome.termination, outcome.ended, place)),
                Record::Audit(number, act) => acts.push((*number, act.at, place)),
                Record::Transaction(_, _, header) => {
                    let at = header.prepared.unwrap_or(header.begun);
                    decisions.extend(header.decision.map(|decision| (decision.number, at, place)));
                }
                Record::Participant(name, known) => {
                    let joined = self.participants.entry(name.clone()).or_insert_with(|| known.clone());
                    if known.retired && !joined.retired {
                        *joined = known.clone();
                    }
                    continue;
                }
                Record::Client(..) | Record::Ack(..) | Record::Payload(..) => {}
            }
            self.records.push(record);
        }
        for (all, mut more) in self.numbered.iter_mut().zip(numbered) {
            more.sort_unstable();
            // What came later in its part comes later in the whole, whatever its stamp.
            let mut latest = Uptime::default();
            all.extend(more.into_iter().map(|(_, at, place)| {
                latest = latest.max(at);
                (latest, place)
            }));
        }
    }

    fn finish(self) -> Vec<Record> {
        let Self { mut records, participants, numbered } = self;
        for mut places in numbered {
            places.sort_by_key(|(at, _)| *at);
            for (number, (_, place)) in (1..).zip(places) {
                match records.get_mut(place) {
                    Some(Record::Outcome(_, _, outcome)) => outcome.termination = number,
                    Some(Record::Audit(old, _)) => *old = number,
                    Some(Record::Transaction(_, _, header)) => {
                        header.decision.iter_mut().for_each(|decision| decision.number = number);
                    }
                    _ => {}
                }
            }
        }
        records.extend(participants.into_iter().map(|(name, record)| Record::Participant(name, record)));
        records
    }
}

/// Puts a record into the time of a clock that is so many milliseconds ahead of its own.
fn shift(record: &mut Record, later_by: u64) {
    let later = |at: &mut Uptime| *at = at.plus_millis(later_by);
    match record {
        Record::Client(_, client) => later(&mut client.written),
        Record::Transaction(_, _, header) => {
            later(&mut header.begun);
            header.prepared.iter_mut().for_each(later);
        }
        Record::Outcome(_, _, outcome) => later(&mut outcome.ended),
        Record::Audit(_, act) => later(&mut act.at),
        Record::Ack(..) | Record::Payload(..) | Record::Participant(..) => {}
    }
}
