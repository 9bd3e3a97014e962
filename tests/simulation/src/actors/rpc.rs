//! The RPC client with which the simulated processes call the coordinator. A call is either one attempt with a timeout,
//! or is retried until a definite response arrives: a success, or an error that is not retryable. An error response is
//! called a `Problem`. This file also generates the ids that calls need.

use std::rc::Rc;

use ratified_core::{MachineResponse, Request, TxnCall};
use ratified_protocol::{ClientName, Code, Incarnation, Problem, Txn, TxnId};
use ratified_runtime::{ApiError, Cause};
use uuid::Uuid;

use super::{txn_id_from_number, txn_number, txn_request};
use crate::model::world::World;

/// How long one attempt waits for its response.
const ATTEMPT_TIMEOUT_MS: u64 = 90;

/// Why a retried call failed.
#[derive(Debug, Clone)]
pub enum CallError {
    /// The coordinator returned an error that is not retryable.
    Rejected(Box<Problem>),
    /// No definite response arrived in time. The request may have taken effect.
    TimedOut,
}

impl CallError {
    /// Returns the error code of a rejection. Returns `None` for a timeout or an unknown code.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rejected(problem) => problem.code.known(),
            Self::TimedOut => None,
        }
    }

    /// Converts this error to the one that the SDK's real client would return.
    pub fn into_api_error(self) -> ApiError {
        match self {
            Self::Rejected(problem) => ApiError::Rejected(problem),
            Self::TimedOut => {
                ApiError::Unavailable { call: "a call", attempts: 1, cause: Cause::new("no answer in time") }
            }
        }
    }
}

impl World {
    /// Sends a request once. Returns `None` on a timeout, in which case the request may have taken effect.
    pub async fn call_once(self: &Rc<Self>, request: &Request) -> Option<MachineResponse> {
        self.call_with_timeout(request, ATTEMPT_TIMEOUT_MS).await
    }

    /// Sends a request once, like [`World::call_once`], but with the given timeout.
    pub async fn call_with_timeout(self: &Rc<Self>, request: &Request, timeout_ms: u64) -> Option<MachineResponse> {
        let call_id = self.expect_reply();
        // This call also checks that the coordinator's store is never rolled back. Each reply carries `loads`, the
        // number of times that a coordinator has started on the store. Like a Raft term, it must never decrease. So
        // remember the highest number that any caller has seen before this request is sent.
        let min_loads = self.max_loads_seen.get();
        self.send_request(call_id, request);
        let deadline = self.now() + timeout_ms;
        loop {
            if let Some(reply) = self.take_reply(call_id) {
                // 0 means that the reply has no number, because the coordinator is starting, stopping or failing.
                if reply.load_count > 0 && reply.load_count < min_loads {
                    self.record_violation(|| {
                        format!("the store's loads went back from {min_loads} to {}", reply.load_count)
                    });
                }
                self.max_loads_seen.set(self.max_loads_seen.get().max(reply.load_count));
                return Some(reply.response);
            }
            if self.now() >= deadline {
                self.cancel_reply(call_id);
                return None;
            }
            // Wait until the reply arrives or the deadline passes.
            self.park(deadline).await;
        }
    }

    /// Retries a request until a definite response arrives. If `retry_timeout_ms` is `None`, it retries forever.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error that is not retryable, or if the retries time out.
    pub async fn call_with_retries(
        self: &Rc<Self>,
        request: &Request,
        retry_timeout_ms: Option<u64>,
    ) -> Result<MachineResponse, CallError> {
        let deadline = retry_timeout_ms.map(|timeout| self.now() + timeout);
        loop {
            match self.call_once(request).await {
                Some(MachineResponse::Problem(problem)) if !problem.retryable => {
                    return Err(CallError::Rejected(problem));
                }
                // Retry after a retryable error or a timeout.
                Some(MachineResponse::Problem(_)) | None => {}
                Some(response) => return Ok(response),
            }
            if deadline.is_some_and(|deadline| self.now() >= deadline) {
                return Err(CallError::TimedOut);
            }
            let backoff = self.draw(|rng| rng.between(1, 20));
            self.sleep(backoff).await;
        }
    }

    /// Retries a call on one transaction, like [`World::call_with_retries`], and returns the transaction. The result
    /// has the type that the SDK's real client returns.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error that is not retryable, or if the retries time out.
    pub async fn call_txn(
        self: &Rc<Self>,
        (client, id): (&ClientName, TxnId),
        call: TxnCall,
        retry_timeout_ms: Option<u64>,
    ) -> Result<Txn, ApiError> {
        let request = txn_request(client, id, call);
        let result = self.call_with_retries(&request, retry_timeout_ms).await;
        match result.map_err(CallError::into_api_error)? {
            MachineResponse::Txn(_, txn) => Ok(*txn),
            other => {
                self.record_violation(|| format!("a call about {client}/{id} was answered {other:?}"));
                // The run has already failed, so any error will do.
                Err(CallError::TimedOut.into_api_error())
            }
        }
    }

    /// Returns an incarnation that is unique within this run. An incarnation is the idempotency key of an `open`
    /// request: it lets the coordinator distinguish a retry from a new owner.
    pub fn new_incarnation(&self) -> Incarnation {
        let number = self.scheduler.borrow_mut().next_unique_id();
        // The counter fills the upper half of the UUID. The constant is the UUID's variant bit.
        Incarnation::new(Uuid::from_u128(u128::from(number) << 64 | 0x8000_0000_0000_0000))
    }

    /// Returns a transaction id that is unique within this run, and greater than every id in `above`.
    pub fn new_txn_id(&self, above: impl IntoIterator<Item = Option<TxnId>>) -> TxnId {
        // An id encodes a number, and ids sort like their numbers. The low 20 bits come from a counter, which makes the
        // id unique. The high bits are those of the greatest id in `above` plus 1, which makes the id greater.
        let low_bits = self.scheduler.borrow_mut().next_unique_id() & 0xf_ffff;
        let greatest = above.into_iter().flatten().map(txn_number).max().unwrap_or_default();
        let high_bits = (greatest >> 20) + 1;
        txn_id_from_number(high_bits << 20 | low_bits)
    }
}
