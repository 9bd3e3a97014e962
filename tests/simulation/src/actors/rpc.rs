//! How an actor calls the coordinator: one attempt with a timeout, or retries until a definite response arrives.

use std::rc::Rc;

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{ClientName, Code, Incarnation, Problem, Txn, TxnId};
use ratified_runtime::{ApiError, Cause};
use uuid::Uuid;

use super::{txn_id_from_number, txn_number, txn_request};
use crate::model::world::World;

/// How long one attempt of a call waits for its answer.
const ATTEMPT_MS: u64 = 90;

/// Why a call came to nothing.
#[derive(Debug, Clone)]
pub enum CallError {
    /// A definite answer.
    Rejected(Box<Problem>),
    /// No answer in time; what was asked may have happened.
    TimedOut,
}

impl CallError {
    /// The code of a definite answer.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rejected(problem) => problem.code.known(),
            Self::TimedOut => None,
        }
    }

    /// As the SDK's client tells its runtime.
    pub fn into_api_error(self) -> ApiError {
        match self {
            Self::Rejected(problem) => ApiError::Refused(problem),
            Self::TimedOut => {
                ApiError::Unanswered { call: "a call", attempts: 1, cause: Cause::new("no answer in time") }
            }
        }
    }
}

impl World {
    /// One attempt of one call. `None`: no answer came, it may have happened.
    pub async fn call_once(self: &Rc<Self>, request: &Request) -> Option<Answer> {
        self.call_with_timeout(request, ATTEMPT_MS).await
    }

    /// As [`World::call_once`], with another patience.
    pub async fn call_with_timeout(self: &Rc<Self>, request: &Request, patience_ms: u64) -> Option<Answer> {
        let token = self.expect_reply();
        let known = self.max_loads_seen.get();
        self.send_request(token, request);
        let deadline = self.now() + patience_ms;
        loop {
            if let Some(reply) = self.take_reply(token) {
                if reply.loads > 0 && reply.loads < known {
                    self.record_violation(|| format!("the store's loads went back from {known} to {}", reply.loads));
                }
                self.max_loads_seen.set(known.max(reply.loads).max(self.max_loads_seen.get()));
                return Some(reply.answer);
            }
            if self.now() >= deadline {
                self.cancel_reply(token);
                return None;
            }
            self.park(deadline).await;
        }
    }

    /// Asks until there is a definite answer, at most for so long.
    ///
    /// # Errors
    /// A definite refusal, or none in time.
    pub async fn call_with_retries(
        self: &Rc<Self>,
        request: &Request,
        limit_ms: Option<u64>,
    ) -> Result<Answer, CallError> {
        let until = limit_ms.map(|limit| self.now() + limit);
        loop {
            match self.call_once(request).await {
                Some(Answer::Problem(problem)) if !problem.retryable => return Err(CallError::Rejected(problem)),
                Some(Answer::Problem(_)) | None => {}
                Some(answer) => return Ok(answer),
            }
            if until.is_some_and(|until| self.now() >= until) {
                return Err(CallError::TimedOut);
            }
            let pause = self.draw(|rng| rng.between(1, 20));
            self.sleep(pause).await;
        }
    }

    /// A call about one transaction, until there is a definite answer; as the SDK's client tells its runtime.
    ///
    /// # Errors
    /// A definite refusal, or no answer in time.
    pub async fn call_txn(
        self: &Rc<Self>,
        (client, id): (&ClientName, TxnId),
        request: TxnCall,
        limit_ms: Option<u64>,
    ) -> Result<Txn, ApiError> {
        match self
            .call_with_retries(&txn_request(client, id, request), limit_ms)
            .await
            .map_err(CallError::into_api_error)?
        {
            Answer::Txn(_, txn) => Ok(*txn),
            other => {
                self.record_violation(|| format!("a call about {client}/{id} was answered {other:?}"));
                Err(CallError::TimedOut.into_api_error())
            }
        }
    }

    /// An incarnation never used before in this run.
    pub fn new_incarnation(&self) -> Incarnation {
        let number = self.scheduler.borrow_mut().next_unique_id();
        Incarnation::new(Uuid::from_u128(u128::from(number) << 64 | 0x8000_0000_0000_0000))
    }

    /// An id above all of these, never drawn before in this run.
    pub fn new_txn_id(&self, above: impl IntoIterator<Item = Option<TxnId>>) -> TxnId {
        let unique = self.scheduler.borrow_mut().next_unique_id() & 0xf_ffff;
        let floor = above.into_iter().flatten().map(txn_number).max().unwrap_or_default();
        txn_id_from_number(((floor >> 20) + 1) << 20 | unique)
    }
}
