//! How an actor calls the coordinator: one attempt with a timeout, or retries until a definite response arrives.

use std::rc::Rc;

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{ClientName, Code, Incarnation, Problem, Txn, TxnId};
use ratified_runtime::{ApiError, Cause};
use uuid::Uuid;

use super::{call, id_of, number_of};
use crate::model::world::World;

/// How long one attempt of a call waits for its answer.
const ATTEMPT_MS: u64 = 90;

/// Why a call came to nothing.
#[derive(Debug, Clone)]
pub enum Refused {
    /// A definite answer.
    Problem(Box<Problem>),
    /// No answer in time; what was asked may have happened.
    Unknown,
}

impl Refused {
    /// The code of a definite answer.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Problem(problem) => problem.code.known(),
            Self::Unknown => None,
        }
    }

    /// As the SDK's client tells its runtime.
    pub fn told(self) -> ApiError {
        match self {
            Self::Problem(problem) => ApiError::Refused(problem),
            Self::Unknown => {
                ApiError::Unanswered { call: "a call", attempts: 1, cause: Cause::new("no answer in time") }
            }
        }
    }
}

impl World {
    /// One attempt of one call. `None`: no answer came, it may have happened.
    pub async fn ask(self: &Rc<Self>, request: &Request) -> Option<Answer> {
        self.ask_for(request, ATTEMPT_MS).await
    }

    /// As [`World::ask`], with another patience.
    pub async fn ask_for(self: &Rc<Self>, request: &Request, patience_ms: u64) -> Option<Answer> {
        let token = self.expect_reply();
        let known = self.greatest_load.get();
        self.send(token, request);
        let deadline = self.now() + patience_ms;
        loop {
            if let Some(reply) = self.take_reply(token) {
                if reply.loads > 0 && reply.loads < known {
                    self.fail(|| format!("the store's loads went back from {known} to {}", reply.loads));
                }
                self.greatest_load.set(known.max(reply.loads).max(self.greatest_load.get()));
                return Some(reply.answer);
            }
            if self.now() >= deadline {
                self.forget_reply(token);
                return None;
            }
            self.park(deadline).await;
        }
    }

    /// Asks until there is a definite answer, at most for so long.
    ///
    /// # Errors
    /// A definite refusal, or none in time.
    pub async fn insist(self: &Rc<Self>, request: &Request, limit_ms: Option<u64>) -> Result<Answer, Refused> {
        let until = limit_ms.map(|limit| self.now() + limit);
        loop {
            match self.ask(request).await {
                Some(Answer::Problem(problem)) if !problem.retryable => return Err(Refused::Problem(problem)),
                Some(Answer::Problem(_)) | None => {}
                Some(answer) => return Ok(answer),
            }
            if until.is_some_and(|until| self.now() >= until) {
                return Err(Refused::Unknown);
            }
            let pause = self.draw(|rng| rng.between(1, 20));
            self.sleep(pause).await;
        }
    }

    /// A call about one transaction, until there is a definite answer; as the SDK's client tells its runtime.
    ///
    /// # Errors
    /// A definite refusal, or no answer in time.
    pub async fn about(
        self: &Rc<Self>,
        (client, id): (&ClientName, TxnId),
        request: TxnCall,
        limit_ms: Option<u64>,
    ) -> Result<Txn, ApiError> {
        match self.insist(&call(client, id, request), limit_ms).await.map_err(Refused::told)? {
            Answer::Txn(_, txn) => Ok(*txn),
            other => {
                self.fail(|| format!("a call about {client}/{id} was answered {other:?}"));
                Err(Refused::Unknown.told())
            }
        }
    }

    /// An incarnation never used before in this run.
    pub fn incarnation(&self) -> Incarnation {
        let number = self.kernel.borrow_mut().unique();
        Incarnation::new(Uuid::from_u128(u128::from(number) << 64 | 0x8000_0000_0000_0000))
    }

    /// An id above all of these, never drawn before in this run.
    pub fn draw_id(&self, above: impl IntoIterator<Item = Option<TxnId>>) -> TxnId {
        let unique = self.kernel.borrow_mut().unique() & 0xf_ffff;
        let floor = above.into_iter().flatten().map(number_of).max().unwrap_or_default();
        id_of(((floor >> 20) + 1) << 20 | unique)
    }
}
