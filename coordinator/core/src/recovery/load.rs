//! Rebuilds the state machine from stored records at startup.
//!
//! Transactions belong to *clients*, which are named writers like Kafka's transactional ids. A transaction is
//! *unfinished* until it is decided and every participant has acknowledged. After that, only its *outcome* is stored.
//!
//! 1. [`Recovery::add`] collects the records.
//! 2. [`Recovery::finish`] validates and loads them: first clients, then outcomes, then unfinished transactions. The
//!    order is fixed, so that an old outcome can never replace the decision of an unfinished transaction.
//! 3. COMMITTING and ABORTING transactions resume waiting for their missing acknowledgements. Every timeout restarts in
//!    full, because downtime does not count against it.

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

/// The outcomes of one client, sorted by transaction id.
type Outcomes = Vec<(TxnId, OutcomeRecord)>;

/// The stored records cannot have been written by a correct coordinator. The coordinator must not start.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{place}: {problem}")]
pub struct RecoveryError {
    /// The record at fault, in a form for display.
    pub place: String,
    /// A description of the fault.
    pub problem: String,
}

fn invalid_record(kind: &str, client: &ClientName, id: TxnId, problem: impl Into<String>) -> RecoveryError {
    RecoveryError { place: format!("{kind} {client}/{id}"), problem: problem.into() }
}

/// Collects records and rebuilds a state machine from them.
#[derive(Debug)]
pub struct Recovery {
    limits: Limits,
    /// How many times a coordinator has started on this store, including this start.
    load_number: u64,
    /// The earlier stores from whose backups this store was restored.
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
    /// Starts a recovery without any records.
    ///
    /// `load_count` is the number of times that the store has been loaded, including this start. Poll cursors contain
    /// it, so that the state machine can ignore a cursor from another start.
    pub const fn new(limits: Limits, load_count: u64) -> Self {
        Self {
            limits,
            load_number: load_count,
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

    /// Sets the earlier stores from whose backups this store was restored.
    #[must_use]
    pub fn restored_from(self, lineage: Lineage) -> Self {
        Self { lineage, ..self }
    }

    /// Adds one record. Any order works, but key order is the fastest.
    ///
    /// # Errors
    /// Fails if a record with the same key was already added. The coordinator must report the error and not start.
    pub fn add(&mut self, record: Record) -> Result<(), RecoveryError> {
        let duplicate_key = match record {
            Record::Client(name, record) => {
                let is_duplicate = self.clients.insert(name.clone(), record).is_some();
                is_duplicate.then_some(Key::Client(name))
            }
            Record::Transaction(name, id, record) => {
                let is_duplicate = self.transactions.insert((name.clone(), id), record).is_some();
                is_duplicate.then_some(Key::Transaction(name, id))
            }
            Record::Ack(name, id, participant) => {
                let is_duplicate = !self.acks.entry((name.clone(), id)).or_default().insert(participant.clone());
                is_duplicate.then_some(Key::Ack(name, id, participant))
            }
            Record::Payload(name, id, bytes) => {
                let is_duplicate = self.payloads.insert((name.clone(), id), bytes).is_some();
                is_duplicate.then_some(Key::Payload(name, id))
            }
            Record::Outcome(name, id, record) => {
                let is_duplicate = !self.add_outcome(&name, id, record);
                is_duplicate.then_some(Key::Outcome(name, id))
            }
            Record::Participant(name, record) => {
                let is_duplicate = self.participants.insert(name.clone(), record).is_some();
                is_duplicate.then_some(Key::Participant(name))
            }
            Record::Audit(number, record) => {
                let is_duplicate = self.audit_records.insert(number, record).is_some();
                is_duplicate.then_some(Key::Audit(number))
            }
        };
        match duplicate_key {
            None => Ok(()),
            Some(key) => Err(RecoveryError { place: format!("{key:?}"), problem: "duplicate record".to_owned() }),
        }
    }

    fn add_outcome(&mut self, name: &ClientName, id: TxnId, record: OutcomeRecord) -> bool {
        // When records arrive in key order, the client is usually the map's last entry, which saves a search.
        if let Some(mut last) = self.outcomes.last_entry().filter(|last| last.key() == name) {
            return insert_by_id(last.get_mut(), id, record);
        }
        insert_by_id(self.outcomes.entry(name.clone()).or_default(), id, record)
    }

    /// Validates the records and builds the state machine.
    ///
    /// Also returns the effects that the coordinator must make durable before it serves requests. They finish the
    /// decided transactions that need no further acknowledgement.
    ///
    /// # Errors
    /// Fails if the records contradict each other. The coordinator must report the error and not start.
    pub fn finish(mut self, now: Now) -> Result<(StateMachine, Vec<Effect>), RecoveryError> {
        let mut state = State::empty(self.limits, self.load_number, std::mem::take(&mut self.lineage), now);
        for (name, record) in std::mem::take(&mut self.participants) {
            state.load_participant(name, record);
        }
        state.load_audit_log(std::mem::take(&mut self.audit_records)).map_err(|missing| RecoveryError {
            place: format!("audit {missing}"),
            problem: "the record is missing although later ones exist".to_owned(),
        })?;
        self.load_clients(&mut state)?;
        self.load_outcomes(&mut state)?;
        let decided = self.load_transactions(&mut state)?;
        self.check_no_orphans()?;
        let interrupted = state.finish_load(decided);
        Ok(StateMachine::resume(state, interrupted))
    }

    fn load_clients(&mut self, state: &mut State) -> Result<(), RecoveryError> {
        for (name, record) in std::mem::take(&mut self.clients) {
            check_client(&record)
                .map_err(|problem| RecoveryError { place: format!("client {name}"), problem: problem.to_owned() })?;
            // A client keeps the payload of its *last commit*: its committed transaction with the greatest id.
            let mut last_payload = None;
            let mut is_payload_shared = false;
            if let Some(last) = record.last_committed {
                let key = (name.clone(), last.txn_id);
                // If the last commit is unfinished, `load_transactions` needs the same payload, so leave it in the map.
                // Otherwise take it out, because `check_no_orphans` rejects any payload that remains there.
                is_payload_shared = self.transactions.contains_key(&key);
                last_payload =
                    if is_payload_shared { self.payloads.get(&key).cloned() } else { self.payloads.remove(&key) };
            }
            state.load_client(name, record, last_payload, is_payload_shared);
        }
        Ok(())
    }

    fn load_outcomes(&mut self, state: &mut State) -> Result<(), RecoveryError> {
        self.check_unique_termination_numbers()?;
        for (name, outcomes) in std::mem::take(&mut self.outcomes) {
            self.check_outcomes(state.client(&name), &name, &outcomes)?;
            state.load_outcomes(name, outcomes);
        }
        Ok(())
    }

    /// Checks that each outcome agrees with its client, and that its transaction is not also stored as unfinished.
    fn check_outcomes(
        &self,
        client: Option<&Client>,
        name: &ClientName,
        outcomes: &[(TxnId, OutcomeRecord)],
    ) -> Result<(), RecoveryError> {
        let txn_keys = self.transactions.range((name.clone(), TxnId::FIRST)..).map(|(key, _)| key);
        let unfinished_ids: Vec<_> =
            txn_keys.take_while(|(client_name, _)| client_name == name).map(|(_, id)| *id).collect();
        for (id, record) in outcomes {
            let Some(client) = client else {
                return Err(invalid_record("outcome", name, *id, "its client is missing"));
            };
            if unfinished_ids.binary_search(id).is_ok() {
                return Err(invalid_record("outcome", name, *id, "its transaction is still live"));
            }
            check_outcome(client, *id, record).map_err(|problem| invalid_record("outcome", name, *id, problem))?;
        }
        Ok(())
    }

    /// Checks that no two outcomes have the same termination number: the position in the order in which transactions
    /// finished. Outcomes are evicted in that order.
    fn check_unique_termination_numbers(&self) -> Result<(), RecoveryError> {
        let mut numbers: Vec<_> = self.outcomes.values().flatten().map(|(_, record)| record.termination).collect();
        numbers.sort_unstable();
        let mut neighbours = numbers.iter().zip(numbers.iter().skip(1));
        let Some((duplicate, _)) = neighbours.find(|(a, b)| a == b) else { return Ok(()) };

        for (name, outcomes) in self.outcomes.iter().rev() {
            if let Some((id, _)) = outcomes.iter().rfind(|(_, record)| record.termination == *duplicate) {
                return Err(invalid_record("outcome", name, *id, "duplicate termination sequence number"));
            }
        }
        Ok(())
    }

    /// Validates and loads the unfinished transactions. Returns those that are decided.
    fn load_transactions(&mut self, state: &mut State) -> Result<Vec<TxnKey>, RecoveryError> {
        let mut decided = Vec::new();
        let mut decision_numbers = BTreeSet::new();
        for ((name, id), record) in std::mem::take(&mut self.transactions) {
            let key = (name.clone(), id);
            let Some(client) = state.client(&name) else {
                return Err(invalid_record("transaction", &name, id, "its client is missing"));
            };
            let payload = self.payloads.remove(&key);
            let acks = self.acks.remove(&key).unwrap_or_default();
            let txn = StoredTxn { id, record: &record, acks: &acks, has_payload: payload.is_some() };
            check_transaction(client, &txn).map_err(|problem| invalid_record("transaction", &name, id, problem))?;
            if let Some(decision) = record.decision {
                let is_new = decision_numbers.insert(decision.number);
                if !is_new {
                    return Err(invalid_record("transaction", &name, id, "duplicate decision sequence number"));
                }
                decided.push(key);
            }
            state.load_transaction(&name, id, record, acks, payload);
        }
        Ok(decided)
    }

    /// Fails if any payload or acknowledgement is left after the clients and transactions have taken theirs.
    fn check_no_orphans(&self) -> Result<(), RecoveryError> {
        if let Some((name, id)) = self.payloads.keys().next() {
            return Err(invalid_record("payload", name, *id, "no other record references this one"));
        }
        if let Some((name, id)) = self.acks.keys().next() {
            return Err(invalid_record("ack", name, *id, "its transaction is missing"));
        }
        Ok(())
    }
}

/// Inserts an outcome at its sorted position. Returns false, and inserts nothing, if the id is already present.
fn insert_by_id(outcomes: &mut Outcomes, id: TxnId, record: OutcomeRecord) -> bool {
    // Records usually arrive in key order, and then need no search.
    if outcomes.last().is_none_or(|(last, _)| *last < id) {
        outcomes.push((id, record));
        return true;
    }
    match outcomes.binary_search_by_key(&id, |(id, _)| *id) {
        Ok(_) => false,
        Err(index) => {
            outcomes.insert(index, (id, record));
            true
        }
    }
}
