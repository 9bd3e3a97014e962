//! The oracle of the property tests. It remembers everything that responses have reported, across crashes, and checks
//! that neither a later response nor the disk contradicts it.
//!
//! For example, a transaction that was reported as committed must never be reported as aborted. It must also stay on
//! disk until it expires. The disk shows expiry through the client's *watermark*, which is the greatest transaction id
//! whose records were removed.

use std::collections::BTreeMap;

use ratified_core::Ticket;
use ratified_protocol::{ClientName, Outcome, TxnState};
use serde_json::Value;

use super::snapshot::{Snapshot, TxnKey};
use crate::support::{WireResponse, id, wire_response::id_number};

/// The parts of a request that the oracle needs to interpret its response.
#[derive(Debug, Clone)]
pub(super) struct RequestInfo {
    pub(super) client: Option<ClientName>,
    /// Set for a request about one transaction.
    pub(super) key: Option<TxnKey>,
    /// Set for an `open`. It identifies the instance of the job that sent the request.
    pub(super) incarnation: Option<u128>,
    pub(super) is_begin: bool,
}

/// The facts that responses have reported about one transaction.
#[derive(Debug, Clone, Default)]
struct ReportedFacts {
    /// The transaction exists.
    seen: bool,
    prepared: bool,
    /// The outcome, and the end reason once a response has included it.
    outcome: Option<(Outcome, Option<String>)>,
    /// The transaction is COMMITTED or ABORTED.
    terminal: bool,
    /// A request for the transaction was rejected with 410.
    expired: bool,
}

/// Everything that responses have reported, and that the disk has held, since the start of a test case.
#[derive(Debug, Clone, Default)]
pub(super) struct Oracle {
    facts: BTreeMap<TxnKey, ReportedFacts>,
    /// The instance of a job (its incarnation) to which each epoch of each client was issued.
    epoch_owners: BTreeMap<(ClientName, u64), u128>,
    /// Every decision that has been on disk.
    durable_outcomes: BTreeMap<TxnKey, Outcome>,
    durable_epochs: BTreeMap<ClientName, u64>,
    /// The requests that have had no response, by correlation id.
    pending_requests: BTreeMap<Ticket, RequestInfo>,
}

impl Oracle {
    pub(super) fn record_request(&mut self, ticket: Ticket, request: RequestInfo) {
        self.pending_requests.insert(ticket, request);
    }

    /// Checks a response that the coordinator has sent against all earlier ones, and records what it reports.
    pub(super) fn check_response(&mut self, ticket: Ticket, response: &WireResponse) {
        let request = self.pending_requests.remove(&ticket).expect("a response has no matching request");
        // A batch request, whose response has `results`, reports the state after each of its operations. A long poll
        // that the batch woke may already have reported a later state.
        let may_be_stale = response.body.get("results").is_some();
        self.check_mentioned_txns(request.client.as_ref(), &response.body, may_be_stale);
        if let Some(code) = response.body.get("code").and_then(Value::as_str) {
            self.check_rejection(&request, code);
        }
        // A successful `open` must not return an epoch that another instance has received.
        if let (200, Some(incarnation), Some(client)) = (response.status, request.incarnation, request.client) {
            let epoch = response.body["epoch"].as_u64().unwrap();
            let owner = *self.epoch_owners.entry((client.clone(), epoch)).or_insert(incarnation);
            assert_eq!(owner, incarnation, "epoch {epoch} of {client} was issued twice");
        }
    }

    fn check_rejection(&mut self, request: &RequestInfo, code: &str) {
        let Some(key) = &request.key else { return };
        let facts = self.facts.entry(key.clone()).or_default();
        match code {
            "TXN_NOT_FOUND" => {
                assert!(!facts.seen && !facts.expired, "{key:?} is not found, but was reported before: {facts:?}");
            }
            // `begin` also gets this error from a forgotten client, whose transactions may have been reported.
            "CLIENT_NOT_FOUND" => assert!(
                request.is_begin || !facts.seen,
                "{key:?} was reported before, but its client is not found: {facts:?}"
            ),
            "OUTCOME_EXPIRED" | "TXN_ID_TOO_OLD" => {
                facts.expired = true;
            }
            _ => {}
        }
    }

    /// Checks every transaction that occurs anywhere in `value`. An object without a `clientName` belongs to `client`.
    fn check_mentioned_txns(&mut self, client: Option<&ClientName>, value: &Value, may_be_stale: bool) {
        match value {
            Value::Array(items) => {
                for item in items {
                    self.check_mentioned_txns(client, item, may_be_stale);
                }
            }
            Value::Object(fields) => {
                let named_client = fields.get("clientName").map(|name| name.as_str().unwrap().parse().unwrap());
                let client = named_client.as_ref().or(client);
                if let (Some(client), Some(txn_id)) = (client, fields.get("txnId")) {
                    let key = (client.clone(), id(id_number(txn_id.as_str().unwrap())));
                    self.check_txn(key, value, may_be_stale);
                }
                for field in fields.values() {
                    self.check_mentioned_txns(client, field, may_be_stale);
                }
            }
            _ => {}
        }
    }

    /// Checks that a reported transaction has not moved backwards or changed its outcome, and records its state.
    fn check_txn(&mut self, key: TxnKey, txn: &Value, may_be_stale: bool) {
        let facts = self.facts.entry(key.clone()).or_default();
        assert!(!facts.expired, "{key:?} is reported after it expired: {txn}");
        // A transaction has a `state`, and a decision or a retained outcome has an `outcome`.
        let state_name = txn.get("state").or(txn.get("outcome")).and_then(Value::as_str);
        // Two kinds of object have neither. One is a check-back, which asks producers for the outcome of a PREPARED
        // transaction, and has `preparedForMs`. The other is a client's `lastCommitted`.
        let implied_state = if txn.get("preparedForMs").is_some() { TxnState::Prepared } else { TxnState::Committed };
        let state = state_name
            .map_or(implied_state, |name| TxnState::ALL.into_iter().find(|state| state.as_str() == name).unwrap());
        let reason = txn.get("endReason").and_then(Value::as_str).map(str::to_owned);
        facts.seen = true;
        // Compare the outcome that was reported earlier with the one that is reported now. `None` means undecided.
        match (facts.outcome.as_mut(), state.outcome()) {
            (Some((earlier_outcome, earlier_reason)), Some(outcome)) => {
                assert_eq!(*earlier_outcome, outcome, "{key:?} was reported with both outcomes");
                if let (Some(earlier_reason), Some(reason)) = (earlier_reason.as_ref(), &reason) {
                    assert_eq!(earlier_reason, reason, "{key:?} was reported with two end reasons");
                }
                *earlier_reason = earlier_reason.take().or(reason);
            }
            (None, Some(outcome)) => facts.outcome = Some((outcome, reason)),
            (Some(_), None) if may_be_stale => {}
            (Some(earlier_outcome), None) => panic!("{key:?} is {state} again after {earlier_outcome:?}"),
            (None, None) => {
                assert!(!facts.prepared || state == TxnState::Prepared, "{key:?} is {state} again after PREPARED");
                facts.prepared = state == TxnState::Prepared;
            }
        }
        // Only a `state` shows whether a decided transaction has finished. A finished one must stay finished.
        if txn.get("state").is_some() {
            assert!(
                may_be_stale || !facts.terminal || state.is_terminal(),
                "{key:?} is {state} again after it finished"
            );
            facts.terminal |= state.is_terminal();
        }
    }

    /// Checks that the synced records confirm every reported fact, unless the watermark covers the transaction.
    pub(super) fn check_against_disk(&self, disk: &Snapshot) {
        for (key, facts) in &self.facts {
            let is_below_watermark = disk.watermark(&key.0).is_some_and(|watermark| key.1 <= watermark);
            let unfinished_state = disk.state(key);
            let decided = disk.decided(key);
            if facts.expired {
                assert!(
                    is_below_watermark && unfinished_state.is_none() && decided.is_none(),
                    "{key:?} was reported as expired, but the disk disagrees"
                );
                continue;
            }
            let is_absent = unfinished_state.is_none() && decided.is_none();
            if facts.seen && is_absent {
                assert!(is_below_watermark, "{key:?} was reported, but is missing from the disk: {facts:?}");
                continue;
            }
            if let Some((outcome, _)) = facts.outcome {
                assert_eq!(decided, Some(outcome), "{key:?} was reported as {outcome}");
            }
            if facts.prepared && decided.is_none() {
                assert_eq!(unfinished_state, Some(TxnState::Prepared), "{key:?} was reported as PREPARED");
            }
            if facts.terminal {
                assert_eq!(unfinished_state, None, "{key:?} was reported as finished");
            }
        }
        for (client, epoch) in self.epoch_owners.keys() {
            assert!(disk.epoch(client) >= *epoch, "epoch {epoch} of {client} was issued, but is not on disk");
        }
    }

    /// Records the disk after a sync or a recovery. Checks that no durable decision has changed, and that no epoch has
    /// decreased.
    pub(super) fn record_durable(&mut self, disk: &Snapshot) {
        // A transaction that still has a record must have the decision that it had before.
        for key in disk.unfinished.keys().chain(disk.outcomes.keys()) {
            if let Some(before) = self.durable_outcomes.get(key) {
                assert_eq!(Some(*before), disk.decided(key), "{key:?} was durably {before}");
            }
        }
        // Remember every decision, including each client's last commit, which may have no record of its own.
        for key in disk.known_txns() {
            if let Some(outcome) = disk.decided(&key) {
                let before = self.durable_outcomes.insert(key.clone(), outcome);
                assert!(before.is_none_or(|before| before == outcome), "{key:?} was durably {before:?}");
            }
        }
        for (client, record) in &disk.clients {
            let before = self.durable_epochs.insert(client.clone(), record.epoch.as_u64());
            assert!(before.is_none_or(|before| before <= record.epoch.as_u64()), "the epoch of {client} decreased");
        }
        self.check_against_disk(disk);
    }
}
