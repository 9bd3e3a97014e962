//! Checks that the coordinator never contradicts an earlier response, even after a crash.
//!
//! The [`Oracle`] records everything that the coordinator has reported to any host. The simulated transport creates a
//! [`SentRequest`] for each request, and passes it the response.
//!
//! A *client* is like a Kafka transactional id. A process *opens* it to get a new *epoch*, which fences the client's
//! earlier processes. These rules apply:
//!
//! - A transaction has one outcome, and never becomes undecided again.
//! - The coordinator does not forget a transaction that began, or a client that opened.
//! - Each epoch of a client goes to one process only, and epochs never decrease.
//!
//! Responses can arrive out of order. For example, a delayed response may say OPEN after another has said COMMITTED.
//! That is a violation only if COMMITTED was already known when the delayed response's request was sent.

use std::collections::{BTreeMap, BTreeSet};

use ratified_runtime::{ClientName, Outcome, TxnId, TxnState};
use serde_json::Value;

use crate::{
    actors::participant::AppliedOutcomes,
    model::world::{Host, World},
};

/// Identifies a transaction among those of all clients.
pub type TxnKey = (ClientName, TxnId);

/// The facts that the coordinator has reported so far.
#[derive(Debug, Default)]
pub struct Oracle {
    outcomes: BTreeMap<TxnKey, Outcome>,
    begun: BTreeSet<TxnKey>,
    opened: BTreeSet<ClientName>,
    /// The incarnation that received each epoch of each client. An incarnation is the random id in an `open` request.
    epoch_holders: BTreeMap<(ClientName, u64), String>,
    highest_epochs: BTreeMap<ClientName, u64>,
    /// The outcomes that the polling participants have applied.
    pub applied: AppliedOutcomes,
}

impl Oracle {
    /// Returns the outcome of a transaction, if a response has reported one.
    pub fn outcome(&self, key: &TxnKey) -> Option<Outcome> {
        self.outcomes.get(key).copied()
    }

    /// Returns the transactions for which a request has succeeded, which proves that they began.
    pub fn begun(&self) -> &BTreeSet<TxnKey> {
        &self.begun
    }

    /// Records a reported outcome. Fails if the opposite one was reported earlier.
    fn record_outcome(&mut self, key: TxnKey, outcome: Outcome) -> Result<(), String> {
        let earlier = *self.outcomes.entry(key.clone()).or_insert(outcome);
        if earlier != outcome {
            let (client, id) = key;
            return Err(format!("{id} of {client} was told {earlier}, now {outcome}"));
        }
        Ok(())
    }
}

/// A request, and what the oracle knew when it was sent.
pub struct SentRequest {
    host: Host,
    method: String,
    path: String,
    /// The client in the path, if any.
    client: Option<ClientName>,
    /// The transaction in the path, if any.
    key: Option<TxnKey>,
    /// The random id of the process that sends an `open` request. Other requests have none.
    incarnation: Option<String>,
    // The next four fields are what the oracle knew about this transaction and client when the request was sent.
    known_outcome: Option<Outcome>,
    was_begun: bool,
    was_opened: bool,
    highest_known_epoch: u64,
    /// For `/v1/batch`, each of its operations as if it were a request of its own.
    operations: Vec<SentRequest>,
}

impl SentRequest {
    /// Records a request that is about to be sent.
    pub fn new(world: &World, host: Host, request: &reqwest::Request) -> Self {
        let body = request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default();
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        Self::from_parts(world, host, request.method().as_str(), request.url().path(), &body)
    }

    fn from_parts(world: &World, host: Host, method: &str, path: &str, body: &Value) -> Self {
        let operations = match body["operations"].as_array() {
            Some(operations) if path == "/v1/batch" => {
                operations.iter().map(|operation| Self::from_batch_operation(world, host, operation)).collect()
            }
            _ => Vec::new(),
        };
        let segments: Vec<&str> = path.split('/').collect();
        let (client, id) = match segments.as_slice() {
            ["", "v1", "clients", client, "txns", id, ..] => {
                (client.parse::<ClientName>().ok(), id.parse::<TxnId>().ok())
            }
            ["", "v1", "clients", client, ..] => (client.parse().ok(), None),
            _ => (None, None),
        };
        let key = client.clone().zip(id);
        let oracle = world.oracle();
        let highest_epoch = client.as_ref().and_then(|client| oracle.highest_epochs.get(client));
        Self {
            host,
            method: method.to_owned(),
            incarnation: body["incarnation"].as_str().map(str::to_owned),
            known_outcome: key.as_ref().and_then(|key| oracle.outcome(key)),
            was_begun: key.as_ref().is_some_and(|key| oracle.begun.contains(key)),
            was_opened: client.as_ref().is_some_and(|client| oracle.opened.contains(client)),
            highest_known_epoch: highest_epoch.copied().unwrap_or_default(),
            path: path.to_owned(),
            client,
            key,
            operations,
        }
    }

    /// Converts an operation of a batch to the equivalent single request. The made-up HTTP method `GATHERED` marks it
    /// as batched in the trace.
    fn from_batch_operation(world: &World, host: Host, operation: &Value) -> Self {
        let field = |name: &str| operation[name].as_str().unwrap_or_default();
        let path = format!("/v1/clients/{}/txns/{}/{}", field("clientName"), field("txnId"), field("op"));
        Self::from_parts(world, host, "GATHERED", &path, &Value::Null)
    }

    /// Traces the response to this request, adds its facts to the oracle, and records any violation.
    pub fn check_response(self, world: &World, status: u16, body: &[u8]) {
        self.check_json_response(world, status, &serde_json::from_slice(body).unwrap_or_default());
    }

    fn check_json_response(self, world: &World, status: u16, body: &Value) {
        let short_path = match &self.key {
            Some((_, id)) => self.path.replace(&id.to_string(), &world.short_id(*id)),
            None => self.path.clone(),
        };
        let code_or_state = body["code"].as_str().or(body["state"].as_str()).unwrap_or_default();
        world.trace(format!("{} {} {short_path} -> {status} {code_or_state}", self.host, self.method));
        if let Err(violation) = self.check_against_oracle(world, status, body) {
            world.record_violation(violation);
        }
        // A batch response has one result per operation, with either a transaction or an error (`problem`).
        let Some(results) = body["results"].as_array() else { return };
        for (operation, result) in self.operations.into_iter().zip(results) {
            world.count("calls gathered");
            let status = result["status"].as_u64().and_then(|status| u16::try_from(status).ok()).unwrap_or_default();
            operation.check_json_response(world, status, result.get("txn").unwrap_or(&result["problem"]));
        }
    }

    fn check_against_oracle(&self, world: &World, status: u16, body: &Value) -> Result<(), String> {
        let mut oracle = world.oracle();
        let mut states = Vec::new();
        collect_txn_states(body, &mut states);
        // Record each reported outcome. The request's own transaction must not appear undecided if its outcome was
        // known when the request was sent.
        for (key, state) in &states {
            if let Some(outcome) = state.outcome() {
                oracle.record_outcome(key.clone(), outcome)?;
            } else if self.key.as_ref() == Some(key)
                && let Some(outcome) = self.known_outcome
            {
                let (client, id) = key;
                return Err(format!("{id} of {client} was {outcome}, now {state:?}"));
            }
        }
        if (200..300).contains(&status) {
            self.check_success(&mut oracle, body)?;
        }
        // Check the error code. A transaction or client that was known to exist must not be reported as missing.
        match (body["code"].as_str().unwrap_or_default(), &self.key) {
            ("TXN_NOT_FOUND", Some(key)) if self.was_begun => Err(format!("{key:?} had begun, now it is not found")),
            ("CLIENT_NOT_FOUND", _) if self.was_opened => Err(format!("{:?} had been opened", self.client)),
            // A run is too short for anything to expire, and the actors send only valid requests.
            ("OUTCOME_EXPIRED" | "TXN_ID_TOO_OLD" | "EPOCH_UNKNOWN" | "INVALID_ARGUMENT" | "TXN_ID_REUSED", _) => {
                Err(format!("{} {}: {body}", self.method, self.path))
            }
            _ => Ok(()),
        }
    }

    fn check_success(&self, oracle: &mut Oracle, body: &Value) -> Result<(), String> {
        let Some(client) = &self.client else { return Ok(()) };
        if let Some(key) = &self.key {
            oracle.begun.insert(key.clone());
        }
        // `lastCommitted` names the client's last committed transaction, so it also reports an outcome.
        if let Some(id) = body["lastCommitted"]["txnId"].as_str().and_then(|id| id.parse().ok()) {
            oracle.record_outcome((client.clone(), id), Outcome::Committed)?;
        }
        // The remaining rules apply only to the response to `open`.
        let (Some(incarnation), Some(epoch)) = (&self.incarnation, body["epoch"].as_u64()) else { return Ok(()) };
        oracle.opened.insert(client.clone());
        let holder = oracle.epoch_holders.entry((client.clone(), epoch)).or_insert_with(|| incarnation.clone());
        if holder != incarnation {
            return Err(format!("epoch {epoch} of {client} was given to two owners"));
        }
        let highest = oracle.highest_epochs.entry(client.clone()).or_default();
        *highest = epoch.max(*highest);
        if epoch < self.highest_known_epoch {
            return Err(format!("epoch {epoch} of {client} after {}", self.highest_known_epoch));
        }
        Ok(())
    }
}

/// Collects the state of each transaction that a JSON response describes, at any depth.
fn collect_txn_states(value: &Value, states: &mut Vec<(TxnKey, TxnState)>) {
    match value {
        Value::Object(fields) => {
            let text = |name: &str| fields.get(name).and_then(Value::as_str);
            let client = text("clientName").and_then(|name| name.parse().ok());
            let id = text("txnId").and_then(|id| id.parse().ok());
            if let Some(key) = client.zip(id)
                && let Some(state) = text("state").or(text("outcome"))
                && let Ok(state) = serde_json::from_value(Value::from(state.to_owned()))
            {
                states.push((key, state));
            }
            for field in fields.values() {
                collect_txn_states(field, states);
            }
        }
        Value::Array(items) => {
            for item in items {
                collect_txn_states(item, states);
            }
        }
        _ => {}
    }
}
