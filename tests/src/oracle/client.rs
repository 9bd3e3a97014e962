//! The oracle's model of one client, and its checks of the responses to `open`.
//!
//! Each process that opens a client has its own incarnation, a number here. A new incarnation gets the next epoch, and
//! aborts the `OPEN` transactions of earlier epochs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Oracle, Outcome, Request, State, TxnModel, Violation};

/// The fields of a response to `open` that the oracle checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenResponse {
    /// The epoch of the new owner.
    pub epoch: u64,
    /// The greatest transaction id that was ever begun, if any.
    pub newest: Option<u64>,
    /// The greatest transaction id that was committed, if any.
    pub last_committed: Option<u64>,
}

/// The oracle's knowledge of one client.
#[derive(Debug, Clone, Default)]
pub(super) struct ClientModel {
    txns: BTreeMap<u64, TxnModel>,
    /// The incarnations that have sent an `open`.
    incarnations: BTreeSet<u64>,
    /// The incarnations whose `open` has no response yet. Each may fence the current owner at any moment.
    opens_in_flight: BTreeSet<u64>,
    /// The incarnation that received each epoch.
    epochs: BTreeMap<u64, u64>,
}

impl ClientModel {
    /// Returns the model of a transaction, and creates it on first use.
    pub(super) fn txn(&mut self, id: u64) -> &mut TxnModel {
        self.txns.entry(id).or_insert_with(|| TxnModel {
            furthest: State::Absent,
            exists: false,
            outcome: None,
            possible_requests: BTreeMap::new(),
            may_be_fenced: false,
            not_ended_before: None,
            ended_by: None,
        })
    }

    /// Returns the model of a transaction for a new request, and records whether an `open` in flight may abort it.
    pub(super) fn on_request(&mut self, id: u64) -> &mut TxnModel {
        let has_open_in_flight = !self.opens_in_flight.is_empty();
        let txn = self.txn(id);
        txn.may_be_fenced |= has_open_in_flight && txn.furthest < State::Prepared;
        txn
    }

    /// Returns all transactions except `id`.
    pub(super) fn others(&self, id: u64) -> impl Iterator<Item = (u64, &TxnModel)> {
        self.txns.iter().map(|(other, txn)| (*other, txn)).filter(move |(other, _)| *other != id)
    }

    pub(super) fn ids(&self) -> BTreeSet<u64> {
        self.txns.keys().copied().collect()
    }

    pub(super) fn furthest(&self, id: u64) -> State {
        self.txns.get(&id).map_or(State::Absent, |txn| txn.furthest)
    }

    /// Returns whether more than one incarnation has tried to open the client.
    pub(super) fn is_contested(&self) -> bool {
        self.incarnations.len() > 1
    }
}

/// An `open` in flight, with the values that were acknowledged before it was sent. The response must not report smaller
/// ones.
#[derive(Debug, Clone)]
pub struct SentOpen {
    client: String,
    incarnation: u64,
    greatest_epoch: Option<u64>,
    greatest_begun: Option<u64>,
    greatest_committed: Option<u64>,
}

impl Oracle {
    /// Records an `open`, which may abort any `OPEN` transaction. Call this before sending it.
    pub fn on_open_request(&mut self, name: &str, incarnation: u64) -> SentOpen {
        self.clock += 1;
        let now = self.clock;
        let client = self.client(name);
        client.incarnations.insert(incarnation);
        client.opens_in_flight.insert(incarnation);
        // An `open` never aborts a transaction that is known to be prepared.
        for txn in client.txns.values_mut().filter(|txn| txn.furthest < State::Prepared) {
            txn.may_be_fenced = true;
            txn.not_ended_before.get_or_insert(now);
        }
        let greatest = |predicate: fn(&TxnModel) -> bool| {
            client.txns.iter().rev().find(|(_, txn)| predicate(txn)).map(|(id, _)| *id)
        };
        SentOpen {
            client: name.to_owned(),
            incarnation,
            greatest_epoch: client.epochs.last_key_value().map(|(epoch, _)| *epoch),
            greatest_begun: greatest(|txn| txn.furthest > State::Absent),
            greatest_committed: greatest(|txn| txn.outcome == Some(Outcome::Committed)),
        }
    }

    /// Records that an `open` was rejected because a newer incarnation owns the client.
    pub fn on_open_fenced(&mut self, sent: &SentOpen) {
        self.counts.fenced += 1;
        self.client(&sent.client).opens_in_flight.remove(&sent.incarnation);
    }

    /// Records and checks a 2xx response to an `open`.
    ///
    /// # Errors
    /// The response contradicts the model.
    pub fn on_open_response(&mut self, sent: &SentOpen, response: &OpenResponse) -> Result<(), Violation> {
        self.clock += 1;
        self.counts.acknowledged += 1;
        let violation = |reason: &str| Violation(format!("{sent:?} got the response {response:?}: {reason}"));
        let client = self.client(&sent.client);
        client.opens_in_flight.remove(&sent.incarnation);
        match client.epochs.insert(response.epoch, sent.incarnation) {
            Some(owner) if owner != sent.incarnation => {
                return Err(violation("two incarnations received the same epoch"));
            }
            Some(_) => {}
            None if sent.greatest_epoch.is_some_and(|greatest| response.epoch <= greatest) => {
                return Err(violation("the epoch did not increase"));
            }
            None => {}
        }
        if response.epoch > client.incarnations.len() as u64 {
            return Err(violation("the epoch exceeds the number of incarnations"));
        }
        if response.newest < sent.greatest_begun {
            return Err(violation("an acknowledged begin was lost"));
        }
        if response.last_committed < sent.greatest_committed {
            return Err(violation("an acknowledged commit was lost"));
        }
        let was_possible = |id: u64, request| client.txns.get(&id).is_some_and(|txn| txn.is_possible(request));
        if response.newest.is_some_and(|id| !was_possible(id, Request::Begin)) {
            return Err(violation("the newest id was never begun"));
        }
        if let Some(id) = response.last_committed {
            if !client.txn(id).may_be(Outcome::Committed) {
                return Err(violation("the last commit was never committed"));
            }
            client.txn(id).outcome = Some(Outcome::Committed);
        }
        Ok(())
    }
}
