//! Short constructors for requests. They take names as strings, transaction ids as small numbers, and bodies as JSON.
//!
//! In every constructor, `name` is the name of a client and `n` is the number of a transaction (see [`id`]).

use ratified_core::{ActorRecord, ClientNames, OperatorAction, OperatorRequest, Page, Request, TxnCall, TxnFilter};
use ratified_protocol::{
    AckRequest, BatchItem, ClientName, Generation, Incarnation, ManyItem, NameSet, OpenRequest, Outcome,
    ParticipantName, RequestBody, ShortText, TxnId, TxnState, decode_body,
};
use serde_json::{Value, json};
use uuid::Uuid;

/// Returns the transaction id `00000000-0000-7000-8000-<n in hex>`.
pub(crate) fn id(n: u64) -> TxnId {
    let mut bytes = [0; 16];
    bytes[10..].copy_from_slice(&n.to_be_bytes()[2..]);
    // Set the version and variant bits of a UUIDv7.
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    TxnId::from_bytes(bytes).unwrap()
}

/// Returns [`id`] as it appears in JSON.
pub(crate) fn id_text(n: u64) -> String {
    id(n).to_string()
}

pub(crate) fn client(name: &str) -> ClientName {
    name.parse().unwrap()
}

pub(crate) fn participant(name: &str) -> ParticipantName {
    name.parse().unwrap()
}

/// Returns an incarnation: the idempotency key of an `open`, which identifies one instance of a job.
pub(crate) fn incarnation(n: u128) -> Incarnation {
    Incarnation::new(Uuid::from_u128(n))
}

pub(crate) fn text(text: &str) -> ShortText {
    ShortText::try_from(text.to_owned()).unwrap()
}

/// Decodes a request body in the same way as the HTTP handlers.
pub(crate) fn body<T: RequestBody>(json: &Value) -> T {
    decode_body(&serde_json::to_vec(json).unwrap()).unwrap()
}

/// Returns the request body `{"epoch": n}`.
pub(crate) fn epoch(n: u64) -> Value {
    json!({ "epoch": n })
}

/// Builds an `open` that may create the client. `instance` numbers the caller: its owner name is `owner-<instance>`.
///
/// The same number again is a retry, which keeps the epoch. A new number takes the client over with the next epoch.
pub(crate) fn open(name: &str, instance: u128) -> Request {
    open_with(name, instance, true)
}

/// Builds an [`open`] with the given `create` flag.
pub(crate) fn open_with(name: &str, instance: u128, create: bool) -> Request {
    let owner = Some(text(&format!("owner-{instance}")));
    Request::Open {
        client: client(name),
        body: OpenRequest { incarnation: incarnation(instance), owner, create, generation: None, if_epoch: None },
        by: Some(text("10.0.0.7")),
    }
}

/// Builds an [`open`] without `create`, from a caller that last used the store whose backup was restored.
pub(crate) fn open_restored(name: &str, instance: u128) -> Request {
    match open_with(name, instance, false) {
        Request::Open { client, body, by } => Request::OpenRestored { client, body, by },
        other => other,
    }
}

/// Builds the operator action that makes a client writable again after a restore.
pub(crate) fn accept(name: &str) -> Request {
    operate(OperatorAction::Accept(client(name)), "compared")
}

/// Builds an [`open`] with a generation, which is the caller's own fencing token, such as an attempt number.
pub(crate) fn open_with_generation(name: &str, instance: u128, generation: u64) -> Request {
    let mut request = open(name, instance);
    if let Request::Open { body, .. } = &mut request {
        body.generation = Some(Generation::new(generation));
    }
    request
}

pub(crate) fn txn(name: &str, n: u64, call: TxnCall) -> Request {
    Request::Txn { client: client(name), txn_id: id(n), call, wait_ms: 0 }
}

/// Turns a request into a long poll with `waitMs`.
pub(crate) fn with_wait(mut request: Request, ms: u64) -> Request {
    match &mut request {
        Request::Txn { wait_ms, .. } | Request::Decisions { wait_ms, .. } | Request::Checks { wait_ms, .. } => {
            *wait_ms = ms;
        }
        other => panic!("{other:?} has no waitMs"),
    }
    request
}

pub(crate) fn begin(name: &str, n: u64, json: &Value) -> Request {
    txn(name, n, TxnCall::Begin(body(json)))
}

pub(crate) fn prepare(name: &str, n: u64, json: &Value) -> Request {
    txn(name, n, TxnCall::Prepare(body(json)))
}

pub(crate) fn commit(name: &str, n: u64, json: &Value) -> Request {
    txn(name, n, TxnCall::Commit(body(json)))
}

pub(crate) fn abort(name: &str, n: u64, json: &Value) -> Request {
    txn(name, n, TxnCall::Abort(body(json)))
}

pub(crate) fn keep_alive(name: &str, n: u64, json: &Value) -> Request {
    txn(name, n, TxnCall::KeepAlive(body(json)))
}

pub(crate) fn get(name: &str, n: u64) -> Request {
    txn(name, n, TxnCall::Get)
}

pub(crate) fn register(name: &str, n: u64, participant_name: &str, json: &Value) -> Request {
    txn(name, n, TxnCall::Register(participant(participant_name), body(json)))
}

pub(crate) fn ack(name: &str, n: u64, participant_name: &str, outcome: Outcome) -> Request {
    txn(name, n, TxnCall::Ack(participant(participant_name), AckRequest { outcome }))
}

/// Builds a producer group's poll for check-backs, which request the outcome of a PREPARED transaction.
pub(crate) fn poll_checks(group: &str, max_checks: Option<u64>) -> Request {
    Request::Checks { group: participant(group), max_checks, wait_ms: 0 }
}

/// Builds the response of group `g` to a check-back. `verdict` is COMMIT, ABORT or UNKNOWN, and `number` counts the
/// transaction's check-backs from 1.
pub(crate) fn respond_to_check(name: &str, n: u64, verdict: &str, number: Option<u64>) -> Request {
    txn(name, n, TxnCall::Check(body(&json!({"group": "g", "answer": verdict, "number": number, "by": "host:7"}))))
}

/// Builds a request from an operator named `op`.
pub(crate) fn operate(action: OperatorAction, reason: &str) -> Request {
    let by = ActorRecord { actor: Some(text("op")), ..ActorRecord::default() };
    Request::Operator(Box::new(OperatorRequest { by, ..OperatorRequest::new(action, Some(text(reason))) }))
}

/// Turns an operator's request into a preview, which changes nothing.
pub(crate) fn dry_run(mut request: Request) -> Request {
    match &mut request {
        Request::Operator(operate) => operate.is_dry_run = true,
        other => panic!("{other:?} is not an operator action"),
    }
    request
}

/// Builds an operator's decision, with the reason "because". `outcome` is COMMIT or ABORT.
pub(crate) fn resolve(name: &str, n: u64, outcome: &str) -> Request {
    resolve_if(name, n, outcome, None)
}

/// Builds a [`resolve`] that applies only while the transaction is in `if_state`.
pub(crate) fn resolve_if(name: &str, n: u64, outcome: &str, if_state: Option<TxnState>) -> Request {
    let outcome = if outcome == "COMMIT" { Outcome::Committed } else { Outcome::Aborted };
    operate(OperatorAction::Resolve { client: client(name), txn_id: id(n), outcome, if_state }, "because")
}

/// Builds a batch for one client. An ordered batch stops at the first operation that fails.
pub(crate) fn batch(name: &str, operations: Vec<Value>, ordered: bool) -> Request {
    let items = operations.into_iter().map(BatchItem::parse).collect();
    Request::Batch { client: client(name), items, ordered }
}

/// Builds a batch whose operations each name their own client. `Request::Many` is that kind of batch.
pub(crate) fn multi_client_batch(operations: Vec<Value>) -> Request {
    Request::Many { items: operations.into_iter().map(ManyItem::parse).collect() }
}

/// Builds a participant's poll for unacknowledged decisions. `after` is the cursor of an earlier response.
pub(crate) fn poll_decisions(participant_name: &str, after: Option<&str>) -> Request {
    Request::Decisions { participant: participant(participant_name), after: after.map(str::to_owned), wait_ms: 0 }
}

/// Builds the operator action that stops transactions from waiting for a participant.
pub(crate) fn retire(participant_name: &str) -> Request {
    operate(OperatorAction::Retire(participant(participant_name)), "gone")
}

/// Builds the operator action that lets new transactions use a retired participant again.
pub(crate) fn reinstate(participant_name: &str) -> Request {
    operate(OperatorAction::Reinstate(participant(participant_name)), "back")
}

/// Builds a request for all of a client's retained outcomes.
pub(crate) fn list_outcomes(name: &str) -> Request {
    Request::Preserver { client: client(name) }
}

/// Builds a request for one retained outcome.
pub(crate) fn lookup(name: &str, n: u64) -> Request {
    Request::PreserverLookup { client: client(name), txn_id: id(n) }
}

/// Builds the operator action that deletes a client's history, and leaves only a tombstone.
pub(crate) fn forget(name: &str) -> Request {
    operate(OperatorAction::Forget(client(name)), "over")
}

pub(crate) fn list_clients(prefix: Option<&str>, page: Page) -> Request {
    let names = prefix.map_or(ClientNames::All, |prefix| ClientNames::WithPrefix(prefix.to_owned()));
    Request::Clients { names, visible: NameSet::all(), page }
}

/// Builds a request for the clients of a sink, which are named `<sink>.<digits>`.
pub(crate) fn list_sink_clients(sink: &str, page: Page) -> Request {
    Request::Clients { names: ClientNames::OfSink(client(sink)), visible: NameSet::all(), page }
}

pub(crate) fn list_txns(filter: TxnFilter, page: Page) -> Request {
    Request::Txns { filter, visible: NameSet::all(), page }
}

/// Selects a page of a listing. `token` is the `nextPageToken` of the previous page.
pub(crate) fn page(size: u64, token: Option<&str>) -> Page {
    Page { size: Some(size), token: token.map(str::to_owned) }
}
