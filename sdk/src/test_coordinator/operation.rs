//! Finds the operations in an HTTP request. No I/O.

use ratified_runtime::{ClientName, TxnId};
use serde_json::Value;

use super::NetworkFault;

/// The coordinator operation that a request calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Opens a client.
    Open,
    /// Begins a transaction.
    Begin,
    /// Extends its timeout.
    KeepAlive,
    /// Prepares it.
    Prepare,
    /// Commits it.
    Commit,
    /// Aborts it.
    Abort,
    /// Acknowledges its outcome.
    Finish,
    /// Reads its state or its outcome.
    Lookup,
    /// Any other request, such as a listing.
    Other,
}

/// An operation that has reached the proxy. Each retry counts, and so does each item of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeenRequest {
    /// Its kind.
    pub operation: Operation,
    /// The client that it names.
    pub client: Option<ClientName>,
    /// The transaction that it names.
    pub txn_id: Option<TxnId>,
    /// The fault that it met.
    pub fault: Option<NetworkFault>,
}

/// Selects the requests for a fault. Pass an [`Operation`] or a text.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestFilter {
    /// A request with this operation. A batch that has one meets the fault as a whole.
    Operation(Operation),
    /// A request whose first line has this text, as in `POST /v1/clients/orders/open HTTP/1.1`.
    Line(String),
}

impl From<Operation> for RequestFilter {
    fn from(operation: Operation) -> Self {
        Self::Operation(operation)
    }
}

impl From<&str> for RequestFilter {
    fn from(text: &str) -> Self {
        Self::Line(text.to_owned())
    }
}

impl RequestFilter {
    pub(super) fn matches(&self, line: &str, operations: &[SeenRequest]) -> bool {
        match self {
            Self::Operation(wanted) => operations.iter().any(|seen| seen.operation == *wanted),
            Self::Line(text) => line.contains(text),
        }
    }
}

fn seen(name: &str, client: &str, id: &str) -> SeenRequest {
    let operation = match name {
        "open" => Operation::Open,
        "begin" => Operation::Begin,
        "keep-alive" => Operation::KeepAlive,
        "prepare" => Operation::Prepare,
        "commit" => Operation::Commit,
        "abort" => Operation::Abort,
        "ack" => Operation::Finish,
        "get" => Operation::Lookup,
        _ => Operation::Other,
    };
    SeenRequest { operation, client: client.parse().ok(), txn_id: id.parse().ok(), fault: None }
}

pub(super) fn operations_of(method: &str, path: &str, body: &[u8]) -> Vec<SeenRequest> {
    let segments: Vec<_> = path.split('/').skip(2).collect();
    vec![match (method, segments.as_slice()) {
        (_, ["batch"]) => return of_batch("", body),
        (_, ["clients", client, "batch"]) => return of_batch(client, body),
        ("PUT", ["clients", client, "txns", id]) => seen("begin", client, id),
        ("GET", ["clients", client, "txns", id] | ["preserver", client, id]) => seen("get", client, id),
        ("POST", ["clients", client, "txns", id, .., name]) => seen(name, client, id),
        ("POST", ["clients", client, name]) => seen(name, client, ""),
        _ => seen("", "", ""),
    }]
}

fn of_batch(client: &str, body: &[u8]) -> Vec<SeenRequest> {
    let batch: Value = serde_json::from_slice(body).unwrap_or_default();
    let of_item = |item: &Value| {
        let text = |field: &str| item.get(field).and_then(Value::as_str);
        seen(text("op").unwrap_or_default(), text("clientName").unwrap_or(client), text("txnId").unwrap_or_default())
    };
    batch.get("operations").and_then(Value::as_array).into_iter().flatten().map(of_item).collect()
}
