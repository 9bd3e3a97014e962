//! What leaves as one request, and the answer to each of its calls.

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

const HEAD: &str = r#"{"operations":["#;
const TAIL: &str = "]}";

/// Room for the names of all members that an operation has besides its body, its id and what is between them.
const NAMES_BYTES: usize = 112;

/// A call as an operation of the call over many clients.
#[derive(Clone, Copy)]
pub(in crate::api) struct Operation<'a> {
    pub(in crate::api) client: &'a ClientName,
    pub(in crate::api) id: TxnId,
    /// As the wire has it.
    pub(in crate::api) op: &'static str,
    pub(in crate::api) participant: Option<&'a ParticipantName>,
}

/// A call, ready to be sent with others.
pub(in crate::api) struct EncodedOperation {
    /// One operation, in JSON.
    json: String,
    /// Until when its answer is waited for.
    deadline: Instant,
}

impl EncodedOperation {
    /// The call with this body; none if it is too large to share a request.
    pub(in crate::api) fn new(operation: Operation<'_>, body: Option<&[u8]>, end: Instant) -> Option<Self> {
        let Operation { client, id, op, participant } = operation;
        // A body is an object: its members follow those that say what is done to what.
        let members =
            body.map_or(Some(""), |body| std::str::from_utf8(body).ok()?.strip_prefix('{')?.strip_suffix('}'))?;
        let participant = participant.map_or("", ParticipantName::as_str);
        let mut text = String::with_capacity(client.as_str().len() + participant.len() + members.len() + NAMES_BYTES);
        let mut id_text = Uuid::encode_buffer();
        let id = &*id.as_uuid().hyphenated().encode_lower(&mut id_text);
        text.extend([r#"{"clientName":""#, client.as_str(), r#"","op":""#, op, r#"","txnId":""#, id, r#"""#]);
        if !participant.is_empty() {
            text.extend([r#","participant":""#, participant, r#"""#]);
        }
        if !members.is_empty() {
            text.extend([",", members]);
        }
        text.push('}');
        (HEAD.len() + text.len() + TAIL.len() <= MAX_BATCH_BYTES).then_some(Self { json: text, deadline: end })
    }
}

/// Calls that leave together.
pub(super) struct Batch {
    calls: Vec<QueuedCall>,
}

/// What a request came to, for the calls that come after.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchStatus {
    Handled,
    Unsupported,
}

impl Batch {
    /// So many calls of those that wait, or as many as one request takes, without what is no longer waited for. The calls of
    /// clients that are held back go on waiting, in their order.
    pub(super) fn take_from(
        waiting: &mut VecDeque<QueuedCall>,
        most: usize,
        is_held_back: impl Fn(ClientHash) -> bool,
    ) -> Option<Self> {
        let most = most.min(MAX_BATCH_OPERATIONS);
        let (mut taken, mut held_back) = (Vec::with_capacity(most), Vec::new());
        let mut bytes = HEAD.len() + TAIL.len();
        while let Some(next) = waiting.pop_front() {
            if next.result_sender.is_closed() {
                continue;
            }
            if is_held_back(next.client) {
                held_back.push(next);
                continue;
            }
            bytes += next.operation.json.len() + 1;
            if taken.len() == most || (bytes > MAX_BATCH_BYTES && !taken.is_empty()) {
                waiting.push_front(next);
                break;
            }
            taken.push(next);
        }
        held_back.into_iter().rev().for_each(|call| waiting.push_front(call));
        (!taken.is_empty()).then_some(Self { calls: taken })
    }

    /// Whose calls they are, in the order of their marks.
    pub(super) fn clients(&self) -> Vec<ClientHash> {
        let mut clients: Vec<_> = self.calls.iter().map(|call| call.client).collect();
        clients.sort_unstable();
        clients
    }

    /// The only call of the load, if it has but one.
    pub(super) fn into_single_call(mut self) -> Result<QueuedCall, Self> {
        if self.calls.len() > 1 {
            return Err(self);
        }
        self.calls.pop().ok_or(self)
    }

    pub(super) fn call_count(&self) -> u64 {
        self.calls.len() as u64
    }

    /// Until when any of its calls waits for an answer.
    pub(super) fn deadline(&self) -> Instant {
        self.calls.iter().map(|call| call.operation.deadline).max().unwrap_or_else(Instant::now)
    }

    pub(super) fn body(&self) -> Vec<u8> {
        let bytes: usize = self.calls.iter().map(|call| call.operation.json.len() + 1).sum();
        let mut body = String::with_capacity(HEAD.len() + bytes + TAIL.len());
        body.push_str(HEAD);
        for (index, call) in self.calls.iter().enumerate() {
            if index > 0 {
                body.push(',');
            }
            body.push_str(&call.operation.json);
        }
        body.push_str(TAIL);
        body.into_bytes()
    }

    /// Lets each ask by itself.
    pub(super) fn send_individually(self) {
        for call in self.calls {
            drop(call.result_sender.send(CallResult::SendAlone(None)));
        }
    }

    /// Gives each call its own answer out of that of the request.
    pub(super) fn distribute_response(self, reply: Result<RawResponse, Cause>) -> BatchStatus {
        let reply = match reply {
            Ok(reply) => reply,
            Err(cause) => {
                self.give(|| CallResult::Response(Err(cause.clone())));
                return BatchStatus::Handled;
            }
        };
        match reply.status {
            200 => self.answer_each(&reply),
            // What may pass, and another store than the one that is known, concern every call alike.
            409 | 408 | 425 | 429 | 500.. => self.give(|| CallResult::Response(Ok(reply.clone()))),
            // What is refused to many may be allowed to one: each is to hear the truth about itself.
            _ => self.send_individually(),
        }
        if matches!(reply.status, 404 | 405) { BatchStatus::Unsupported } else { BatchStatus::Handled }
    }

    fn answer_each(self, reply: &RawResponse) {
        let results = match serde_json::from_slice::<Results>(reply.body.bytes()) {
            Ok(answer) if answer.results.len() == self.calls.len() => answer.results,
            _ => return self.send_individually(),
        };
        for (call, result) in self.calls.into_iter().zip(results) {
            drop(call.result_sender.send(result.given(reply)));
        }
    }

    fn give(self, given: impl Fn() -> CallResult) {
        for call in self.calls {
            drop(call.result_sender.send(given()));
        }
    }
}

#[derive(Deserialize)]
struct Results {
    results: Vec<OneResult>,
}

#[derive(Deserialize)]
struct OneResult {
    status: u16,
    txn: Option<Box<Txn>>,
    problem: Option<Box<Problem>>,
}

impl OneResult {
    /// The answer of a single call. One whose payload was left out, to keep the whole small, is asked for again.
    fn given(self, reply: &RawResponse) -> CallResult {
        let told = self.txn.as_deref().or_else(|| self.problem.as_ref()?.txn.as_deref());
        let is_whole = told.is_none_or(|txn| !txn.payload_omitted);
        let body = self.txn.map(Body::Txn).or_else(|| self.problem.map(Body::Problem)).filter(|_| is_whole);
        let Some(body) = body else { return CallResult::SendAlone(None) };
        let (store, owner) = (reply.store.clone(), reply.owner.clone());
        CallResult::Response(Ok(RawResponse { status: self.status, store, owner, retry_after: None, body }))
    }
}
