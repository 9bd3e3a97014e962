//! From records back to an book.
//!
//! The order is fixed: clients, then the preserver, then transactions; an old outcome must never displace a live
//! decision. Every COMMITTING and ABORTING header goes on where it stood, and every deadline gets one full new period,
//! since downtime counts for nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_protocol::{ClientName, ParticipantName, TxnId};
use thiserror::Error;

use super::validation::{StoredTxn, check_client, check_outcome, check_transaction};
use crate::{
    machine::StateMachine,
    state::{Client, State},
    types::{
        AuditRecord, ClientRecord, Effect, Key, Limits, Lineage, Now, OutcomeRecord, ParticipantRecord, Record,
        TransactionRecord,
    },
};

type TxnKey = (ClientName, TxnId);

/// The outcomes of a client, by id.
type Outcomes = Vec<(TxnId, OutcomeRecord)>;

/// Why records cannot be what a coordinator wrote; it must refuse to start.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{place}: {problem}")]
pub struct RecoveryError {
    /// The record's place, for people.
    pub place: String,
    /// What is wrong with it.
    pub problem: String,
}

fn damaged(place: &str, client: &ClientName, id: TxnId, problem: impl Into<String>) -> RecoveryError {
    RecoveryError { place: format!("{place} {client}/{id}"), problem: problem.into() }
}

/// Collects records and rebuilds a state machine from them.
#[derive(Debug)]
pub struct Recovery {
    limits: Limits,
    load_number: u64,
    lineage: Lineage,
    clients: BTreeMap<ClientName, ClientRecord>,
    transactions: BTreeMap<TxnKey, TransactionRecord>,
    acks: BTreeMap<TxnKey, BTreeSet<ParticipantName>>,
    payloads: BTreeMap<TxnKey, Bytes>,
    outcomes: BTreeMap<ClientName, Outcomes>,
    participants: BTreeMap<ParticipantName, ParticipantRecord>,
    audit_records: BTreeMap<u64, AuditRecord>,
}

impl Recovery {
    /// Starts with nothing. `loads` is the number of this start: cursors of other starts count as absent.
    pub const fn new(limits: Limits, loads: u64) -> Self {
        Self {
            limits,
            load_number: loads,
            lineage: Lineage::new(Vec::new(), None),
            clients: BTreeMap::new(),
            transactions: BTreeMap::new(),
            acks: BTreeMap::new(),
            payloads: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            participants: BTreeMap::new(),
            audit_records: BTreeMap::new(),
        }
    }

    /// The same for a store that was restored from backups of these.
    #[must_use]
    pub fn restored_from(self, lineage: Lineage) -> Self {
        Self { lineage, ..self }
    }

    /// Takes one record, in any order; in that of the keys it is the fastest.
    ///
    /// # Errors
    /// A key was given twice; the caller must refuse to start and show the place.
    pub fn add(&mut self, record: Record) -> Result<(), RecoveryError> {
        let twice = match record {
            Record::Client(name, record) => {
                self.clients.insert(name.clone(), record).is_some().then_some(Key::Client(name))
            }
            Record::Transaction(name, id, record) => {
                let before = self.transactions.insert((name.clone(), id), record);
                before.is_some().then_some(Key::Transaction(name, id))
            }
            Record::Ack(name, id, participant) => {
                let is_new = self.acks.entry((name.clone(), id)).or_default().insert(participant.clone());
                (!is_new).then_some(Key::Ack(name, id, participant))
            }
            Record::Payload(name, id, bytes) => {
                self.payloads.insert((name.clone(), id), bytes).is_some().then_some(Key::Payload(name, id))
            }
            Record::Outcome(name, id, record) => {
                let is_new = self.add_outcome(&name, id, record);
                (!is_new).then_some(Key::Outcome(name, id))
            }
            Record::Participant(name, record) => {
                self.participants.insert(name.clone(), record).is_some().then_some(Key::Participant(name))
            }
            Record::Audit(number, record) => {
                self.audit_records.insert(number, record).is_some().then_some(Key::Audit(number))
            }
        };
        match twice {
            None => Ok(()),
            Some(key) => Err(RecoveryError { place: format!("{key:?}"), problem: "duplicate record".to_owned() }),
        }
    }

    /// Whether there was none of this id.
    fn add_outcome(&mut self, name: &ClientName, id: TxnId, record: OutcomeRecord) -> bool {
        // In the order of keys it is the client before, whose name need not be looked for among all.
        if let Some(mut last) = self.outcomes.last_entry().filter(|last| last.key() == name) {
            return insert_by_id(last.get_mut(), id, record);
        }
        insert_by_id(self.outcomes.entry(name.clone()).or_default(), id, record)
    }

    /// The state machine, and what has to be written before anything is served: endings that wait for nobody.
    ///
    /// # Errors
    /// The records contradict each other; the caller must refuse to start and show the place.
    pub fn finish(mut self, now: Now) -> Result<(StateMachine, Vec<Effect>), RecoveryError> {
        let mut book = State::empty(self.limits, self.load_number, std::mem::take(&mut self.lineage), now);
        for (name, record) in std::mem::take(&mut self.participants) {
            book.load_participant(name, record);
        }
        book.load_audit_log(std::mem::take(&mut self.audit_records)).map_err(|missing| RecoveryError {
            place: format!("audit {missing}"),
            problem: "the record is missing although later ones exist".to_owned(),
        })?;
        self.load_clients(&mut book)?;
        self.load_outcomes(&mut book)?;
        let ending = self.load_transactions(&mut book)?;
        self.refuse_orphans()?;
        let half_done = book.finish_load(ending);
        Ok(StateMachine::resume(book, half_done))
    }

    fn load_clients(&mut self, book: &mut State) -> Result<(), RecoveryError> {
        for (name, record) in std::mem::take(&mut self.clients) {
            check_client(&record)
                .map_err(|problem| RecoveryError { place: format!("client {name}"), problem: problem.to_owned() })?;
            let mut last_payload = None;
            let mut is_payload_shared = false;
            if let Some(last) = record.last_committed {
                let key = (name.clone(), last.txn_id);
                // If the last commit is unfinished, its transaction needs the same payload record.
                is_payload_shared = self.transactions.contains_key(&key);
                last_payload =
                    if is_payload_shared { self.payloads.get(&key).cloned() } else { self.payloads.remove(&key) };
            }
            book.load_client(name, record, last_payload, is_payload_shared);
        }
        Ok(())
    }

    fn load_outcomes(&mut self, book: &mut State) -> Result<(), RecoveryError> {
        self.refuse_shared_places()?;
        for (name, outcomes) in std::mem::take(&mut self.outcomes) {
            self.check_outcomes(book.client(&name), &name, &outcomes)?;
            book.load_outcomes(name, outcomes);
        }
        Ok(())
    }

    /// What each outcome of a client says agrees with the client, and with its headers.
    fn check_outcomes(
        &self,
        client: Option<&Client>,
        name: &ClientName,
        outcomes: &[(TxnId, OutcomeRecord)],
    ) -> Result<(), RecoveryError> {
        let headers = self.transactions.range((name.clone(), TxnId::FIRST)..).map(|(key, _)| key);
        let live: Vec<_> = headers.take_while(|(of, _)| of == name).map(|(_, id)| *id).collect();
        for (id, record) in outcomes {
            let Some(client) = client else {
                return Err(damaged("outcome", name, *id, "its client is missing"));
            };
            if live.binary_search(id).is_ok() {
                return Err(damaged("outcome", name, *id, "its transaction is still live"));
            }
            check_outcome(client, *id, record).map_err(|problem| damaged("outcome", name, *id, problem))?;
        }
        Ok(())
    }

    /// The places in the order of termination are each taken once.
    fn refuse_shared_places(&self) -> Result<(), RecoveryError> {
        let all = || self.outcomes.iter().flat_map(|(name, outcomes)| outcomes.iter().map(move |one| (name, one)));
        let mut places: Vec<_> = all().map(|(_, (_, record))| record.termination).collect();
        places.sort_unstable();
        let shared = places.iter().zip(places.iter().skip(1)).find(|(a, b)| a == b).map(|(place, _)| *place);
        let Some(shared) = shared else { return Ok(()) };
        let Some((name, (id, _))) = all().rfind(|(_, (_, record))| record.termination == shared) else {
            return Ok(());
        };
        Err(damaged("outcome", name, *id, "duplicate termination sequence number"))
    }

    /// Returns the transactions that were ending.
    fn load_transactions(&mut self, book: &mut State) -> Result<Vec<TxnKey>, RecoveryError> {
        let mut ending = Vec::new();
        let mut decisions = BTreeSet::new();
        for ((name, id), record) in std::mem::take(&mut self.transactions) {
            let key = (name.clone(), id);
            let Some(client) = book.client(&name) else {
                return Err(damaged("transaction", &name, id, "its client is missing"));
            };
            let payload = self.payloads.remove(&key);
            let acks = self.acks.remove(&key).unwrap_or_default();
            let header = StoredTxn { id, record: &record, acks: &acks, has_payload: payload.is_some() };
            check_transaction(client, &header).map_err(|problem| damaged("transaction", &name, id, problem))?;
            if record.decision.is_some_and(|decision| !decisions.insert(decision.number)) {
                return Err(damaged("transaction", &name, id, "duplicate decision sequence number"));
            }
            if record.decision.is_some() {
                ending.push(key);
            }
            book.load_transaction(&name, id, record, acks, payload);
        }
        Ok(ending)
    }

    fn refuse_orphans(&self) -> Result<(), RecoveryError> {
        if let Some((name, id)) = self.payloads.keys().next() {
            return Err(damaged("payload", name, *id, "no other record references this one"));
        }
        if let Some((name, id)) = self.acks.keys().next() {
            return Err(damaged("ack", name, *id, "its transaction is missing"));
        }
        Ok(())
    }
}

/// Whether there was none of this id.
fn insert_by_id(outcomes: &mut Outcomes, id: TxnId, record: OutcomeRecord) -> bool {
    let place = match outcomes.last() {
        Some((last, _)) if *last >= id => outcomes.binary_search_by_key(&id, |(id, _)| *id),
        _ => Err(outcomes.len()),
    };
    place.map_err(|place| outcomes.insert(place, (id, record))).is_err()
}
