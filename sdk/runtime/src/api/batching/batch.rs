//! Builds the body of one `POST /v1/batch` from queued calls, and splits its response into one for each call.
//!
//! Each caller encodes its own call as JSON, so building the body only concatenates strings. If the response has no
//! usable result for a call, its caller sends it again alone. That is safe because every call is idempotent.

use std::collections::VecDeque;

use ratified_protocol::{ClientName, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS, ParticipantName, Problem, Txn, TxnId};
use serde::Deserialize;
use tokio::time::Instant;
use uuid::Uuid;

use super::{CallResult, QueuedCall, queue::ClientHash};
use crate::{
    api::connection::response::{Body, RawResponse},
    error::Cause,
};

const BODY_PREFIX: &str = r#"{"operations":["#;
const BODY_SUFFIX: &str = "]}";

/// The capacity reserved for the fixed part of an encoded operation: its keys, punctuation, `op` and transaction id.
const OPERATION_OVERHEAD_BYTES: usize = 112;

/// The fields that identify a call in a batch. A call that is sent alone has them in its URL path instead.
#[derive(Clone, Copy)]
pub(in crate::api) struct Operation<'a> {
    pub(in crate::api) client: &'a ClientName,
    pub(in crate::api) id: TxnId,
    /// The operation's name on the wire, such as `"commit"`.
    pub(in crate::api) op: &'static str,
    pub(in crate::api) participant: Option<&'a ParticipantName>,
}

pub(in crate::api) struct EncodedOperation {
    json: String,
    /// When the caller stops waiting for the response.
    deadline: Instant,
}

impl EncodedOperation {
    /// Merges `operation` and the call's JSON `body` into one object. Returns `None` if it is too large for a batch.
    pub(in crate::api) fn new(operation: Operation<'_>, body: Option<&[u8]>, deadline: Instant) -> Option<Self> {
        let Operation { client, id, op, participant } = operation;
        let body_fields = match body {
            Some(body) => std::str::from_utf8(body).ok()?.strip_prefix('{')?.strip_suffix('}')?,
            None => "",
        };
        let participant = participant.map_or("", ParticipantName::as_str);
        let capacity = client.as_str().len() + participant.len() + body_fields.len() + OPERATION_OVERHEAD_BYTES;
        let mut json = String::with_capacity(capacity);
        let mut id_buffer = Uuid::encode_buffer();
        let id = &*id.as_uuid().hyphenated().encode_lower(&mut id_buffer);
        // Valid names contain no character that JSON would have to escape.
        json.extend([r#"{"clientName":""#, client.as_str(), r#"","op":""#, op, r#"","txnId":""#, id, r#"""#]);
        if !participant.is_empty() {
            json.extend([r#","participant":""#, participant, r#"""#]);
        }
        if !body_fields.is_empty() {
            json.extend([",", body_fields]);
        }
        json.push('}');
        let fits = BODY_PREFIX.len() + json.len() + BODY_SUFFIX.len() <= MAX_BATCH_BYTES;
        fits.then_some(Self { json, deadline })
    }
}

/// The calls that are sent in one request. Never empty.
pub(super) struct Batch {
    calls: Vec<QueuedCall>,
}

/// Whether later calls may still be batched after a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchStatus {
    Handled,
    /// The coordinator has no `/v1/batch` route.
    Unsupported,
}

impl Batch {
    /// Takes up to `max_calls` calls from the front of `waiting`, within the protocol's limits for a batch. Returns
    /// `None` if no call can be sent.
    ///
    /// A call whose caller has gone is discarded. The calls of a client that `is_blocked` stay queued, in order.
    pub(super) fn take_from(
        waiting: &mut VecDeque<QueuedCall>,
        max_calls: usize,
        is_blocked: impl Fn(ClientHash) -> bool,
    ) -> Option<Self> {
        let max_calls = max_calls.min(MAX_BATCH_OPERATIONS);
        let mut calls = Vec::with_capacity(max_calls);
        let mut blocked = Vec::new();
        let mut body_bytes = BODY_PREFIX.len() + BODY_SUFFIX.len();
        while let Some(call) = waiting.pop_front() {
            if call.result_sender.is_closed() {
                continue;
            }
            if is_blocked(call.client) {
                blocked.push(call);
                continue;
            }
            // One more byte for the comma. The first call needs none, and `EncodedOperation::new` has checked its size.
            body_bytes += call.operation.json.len() + 1;
            if calls.len() == max_calls || (body_bytes > MAX_BATCH_BYTES && !calls.is_empty()) {
                waiting.push_front(call);
                break;
            }
            calls.push(call);
        }
        for call in blocked.into_iter().rev() {
            waiting.push_front(call);
        }
        (!calls.is_empty()).then_some(Self { calls })
    }

    /// Returns the client of each call, sorted for binary search.
    pub(super) fn clients(&self) -> Vec<ClientHash> {
        let mut clients: Vec<_> = self.calls.iter().map(|call| call.client).collect();
        clients.sort_unstable();
        clients
    }

    pub(super) fn into_single_call(mut self) -> Result<QueuedCall, Self> {
        if self.calls.len() > 1 {
            return Err(self);
        }
        self.calls.pop().ok_or(self)
    }

    pub(super) fn call_count(&self) -> u64 {
        self.calls.len() as u64
    }

    /// Returns the latest deadline of any call. Each caller enforces its own.
    pub(super) fn deadline(&self) -> Instant {
        self.calls.iter().map(|call| call.operation.deadline).max().unwrap_or_else(Instant::now)
    }

    pub(super) fn body(&self) -> Vec<u8> {
        let operations_bytes: usize = self.calls.iter().map(|call| call.operation.json.len() + 1).sum();
        let mut body = String::with_capacity(BODY_PREFIX.len() + operations_bytes + BODY_SUFFIX.len());
        body.push_str(BODY_PREFIX);
        for (index, call) in self.calls.iter().enumerate() {
            if index > 0 {
                body.push(',');
            }
            body.push_str(&call.operation.json);
        }
        body.push_str(BODY_SUFFIX);
        body.into_bytes()
    }

    pub(super) fn send_individually(self) {
        self.notify_all(|| CallResult::SendAlone(None));
    }

    pub(super) fn distribute_response(self, response: Result<RawResponse, Cause>) -> BatchStatus {
        let response = match response {
            Ok(response) => response,
            Err(cause) => {
                self.notify_all(|| CallResult::Response(Err(cause.clone())));
                return BatchStatus::Handled;
            }
        };
        match response.status {
            200 => self.distribute_results(&response),
            // These statuses apply to every call alike. 409 for a whole batch means that the coordinator's database was
            // replaced or rolled back. The others are retryable.
            409 | 408 | 425 | 429 | 500.. => self.notify_all(|| CallResult::Response(Ok(response.clone()))),
            // Any other rejection, such as 413, may not apply to a single call. Each call must get its own response.
            _ => self.send_individually(),
        }
        if matches!(response.status, 404 | 405) { BatchStatus::Unsupported } else { BatchStatus::Handled }
    }

    /// Splits the body of a 200 response, whose results are in the order of the calls.
    fn distribute_results(self, response: &RawResponse) {
        let results = match serde_json::from_slice::<ResponseBody>(response.body.bytes()) {
            Ok(body) if body.results.len() == self.calls.len() => body.results,
            _ => return self.send_individually(),
        };
        for (call, result) in self.calls.into_iter().zip(results) {
            drop(call.result_sender.send(result.into_call_result(response)));
        }
    }

    fn notify_all(self, result: impl Fn() -> CallResult) {
        for call in self.calls {
            // Sending fails only if the caller has gone.
            drop(call.result_sender.send(result()));
        }
    }
}

#[derive(Deserialize)]
struct ResponseBody {
    results: Vec<OperationResult>,
}

/// The result of one operation: `txn` on success, and `problem` on failure.
#[derive(Deserialize)]
struct OperationResult {
    status: u16,
    txn: Option<Box<Txn>>,
    problem: Option<Box<Problem>>,
}

impl OperationResult {
    /// Builds the response that the call would have had alone. It gets the headers of `batch_response`, which identify
    /// the coordinator's database (`store`) and the node that serves the client (`owner`).
    fn into_call_result(self, batch_response: &RawResponse) -> CallResult {
        // The coordinator omits payloads to keep a batch response small. A single request returns the payload.
        let reported_txn = self.txn.as_deref().or_else(|| self.problem.as_ref()?.txn.as_deref());
        if reported_txn.is_some_and(|txn| txn.payload_omitted) {
            return CallResult::SendAlone(None);
        }
        let body = match (self.txn, self.problem) {
            (Some(txn), _) => Body::Txn(txn),
            (None, Some(problem)) => Body::Problem(problem),
            (None, None) => return CallResult::SendAlone(None),
        };
        CallResult::Response(Ok(RawResponse {
            status: self.status,
            store: batch_response.store.clone(),
            owner: batch_response.owner.clone(),
            retry_after: None,
            body,
        }))
    }
}
