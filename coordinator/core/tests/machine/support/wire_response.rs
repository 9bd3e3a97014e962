//! Converts the state machine's responses to the form that a caller sees: an HTTP status and a JSON body.

use std::fmt;

use ratified_core::{Effect, MachineResponse, Revision, Ticket};
use serde_json::Value;

/// A response as the coordinator would send it.
#[derive(Clone, PartialEq)]
pub(crate) struct WireResponse {
    pub(crate) status: u16,
    pub(crate) body: Value,
}

impl WireResponse {
    pub(crate) fn from_response(response: &MachineResponse) -> Self {
        let (status, body) = match response {
            MachineResponse::Txn(success, txn) => (success.status(), serde_json::to_value(txn)),
            MachineResponse::Open(open) => (200, serde_json::to_value(open)),
            // The responses to a batch for one client, and for several clients.
            MachineResponse::Batch(batch) => (200, serde_json::to_value(batch)),
            MachineResponse::Many(batch) => (200, serde_json::to_value(batch)),
            MachineResponse::Decisions(decisions) => (200, serde_json::to_value(decisions)),
            MachineResponse::Checks(checks) => (200, serde_json::to_value(checks)),
            MachineResponse::Participant(participant) => (200, serde_json::to_value(participant)),
            // All of a client's retained outcomes, and a single one.
            MachineResponse::Preserver(preserver) => (200, serde_json::to_value(preserver)),
            MachineResponse::Preserved(outcome) => (200, serde_json::to_value(outcome)),
            MachineResponse::Clients(list) => (200, serde_json::to_value(list)),
            MachineResponse::Txns(list) => (200, serde_json::to_value(list)),
            MachineResponse::Client(item) => (200, serde_json::to_value(item)),
            MachineResponse::Audit(feed) => (200, serde_json::to_value(feed)),
            MachineResponse::Stuck(list) => (200, serde_json::to_value(list)),
            MachineResponse::Participants(list) => (200, serde_json::to_value(list)),
            MachineResponse::Problem(problem) => (problem.status, serde_json::to_value(problem)),
        };
        Self { status, body: body.unwrap() }
    }

    /// Returns the response in one line: the status, any error code, and then the [`txn_summary`].
    ///
    /// Examples are `201 OPEN`, `404 TXN_NOT_FOUND` and `409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved`.
    pub(crate) fn summary(&self) -> String {
        match self.body.get("code") {
            Some(code) => {
                let txn = self.body.get("txn").map_or_else(String::new, |txn| format!(": {}", txn_summary(txn)));
                format!("{} {}{txn}", self.status, code.as_str().unwrap())
            }
            None => format!("{} {}", self.status, txn_summary(&self.body)),
        }
    }

    /// Returns a field of the body, or null if it is absent.
    pub(crate) fn field(&self, name: &str) -> Value {
        self.body.get(name).cloned().unwrap_or(Value::Null)
    }

    /// Returns the string field `name` of each item in the array `list`.
    pub(crate) fn field_of_each(&self, list: &str, name: &str) -> Vec<String> {
        let items = self.body[list].as_array().unwrap();
        items.iter().map(|item| item[name].as_str().unwrap().to_owned()).collect()
    }

    /// Returns the [`id_number`] of each transaction in the array `list`.
    pub(crate) fn ids(&self, list: &str) -> Vec<u64> {
        self.field_of_each(list, "txnId").iter().map(|id| id_number(id)).collect()
    }
}

/// Returns the number from which `requests::id` built this transaction id.
pub(crate) fn id_number(id: &str) -> u64 {
    u64::from_str_radix(id.rsplit('-').next().unwrap(), 16).unwrap()
}

/// Returns a transaction's state, its end reason if it is decided, and those of two flags that are set:
///
/// - `replayed`: the request repeated an earlier one.
/// - `preserved`: the transaction has finished, and the response comes from its retained outcome.
pub(crate) fn txn_summary(txn: &Value) -> String {
    let mut words = vec![txn["state"].as_str().unwrap().to_owned()];
    words.extend(txn.get("endReason").map(|reason| reason.as_str().unwrap().to_owned()));
    for flag in ["replayed", "preserved"] {
        if txn[flag] == Value::Bool(true) {
            words.push(flag.to_owned());
        }
    }
    words.join(" ")
}

impl fmt::Debug for WireResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:#}", self.status, self.body)
    }
}

/// Returns the replies among `effects`. Each has its request's correlation id, the number of the change that must be
/// durable before it is sent (a revision), and its response.
pub(crate) fn replies(effects: &[Effect]) -> Vec<(Ticket, Revision, &MachineResponse)> {
    let reply = |effect| match effect {
        &Effect::Reply { ticket, after, ref response } => Some((ticket, after, response)),
        _ => None,
    };
    effects.iter().filter_map(reply).collect()
}

/// Asserts that `effects` has exactly one reply. Returns the revision that it waits for, and its response.
pub(crate) fn only_reply(effects: &[Effect]) -> (u64, WireResponse) {
    let all = replies(effects);
    assert_eq!(all.len(), 1, "expected one reply in {effects:?}");
    let (_, revision, response) = all[0];
    (revision.0, WireResponse::from_response(response))
}
