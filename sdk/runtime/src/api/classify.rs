//! Classifies an HTTP response: the coordinator's result, a reason to retry, or a rejection that says nothing about the
//! transaction.
//!
//! A proxy may respond in the coordinator's place. A response therefore counts only if it matches the request and
//! identifies the coordinator's store.

use std::time::Duration;

use ratified_protocol::Code;

use super::{
    connection::response::Reply,
    request::{Answer, Question, ReadAnswer},
};
use crate::error::{ApiError, Cause};

/// What one attempt came to.
pub(super) enum Verdict<T> {
    /// The coordinator's answer.
    Answered(Result<T, ApiError>),
    /// No answer: it must be asked again, not before `after` if given.
    Unanswered { after: Option<Duration>, cause: Cause },
    /// As much was asked already as is taken: the next one would say no other.
    Busy { after: Option<Duration>, cause: Cause },
    /// A definite refusal, but not a word about the transaction: it may be gone as soon as somebody mends what is in front.
    InFront(ApiError),
}

impl<T> Verdict<T> {
    /// Whether another URL of the coordinator may say more.
    pub(super) const fn is_of_this_url(&self) -> bool {
        matches!(self, Self::Unanswered { .. } | Self::InFront(ApiError::NotTheCoordinator { .. }))
    }

    pub(super) fn cause(&self) -> Cause {
        match self {
            Self::Unanswered { cause, .. } | Self::Busy { cause, .. } => cause.clone(),
            Self::InFront(error) | Self::Answered(Err(error)) => Cause::new(error.clone()),
            Self::Answered(Ok(_)) => Cause::new("answered"),
        }
    }
}

pub(super) fn judge(question: &Question<'_, Answer>, read: ReadAnswer, reply: &mut Reply) -> Verdict<Answer> {
    if (200..300).contains(&reply.status) {
        return match read(&mut reply.body) {
            Ok(answer) if (question.is_answer)(&answer) => Verdict::Answered(Ok(answer)),
            Ok(_) => not_an_answer(reply, "the body does not match the request"),
            Err(error) => not_an_answer(reply, &error.to_string()),
        };
    }
    let problem = reply.body.problem();
    // The class of the status decides what kind of answer it is, whoever gave it.
    if passes(reply.status) {
        let cause = problem.map_or_else(|| Cause::new(format!("status {}", reply.status)), Cause::new);
        let after = reply.retry_after;
        return if reply.status == 429 { Verdict::Busy { after, cause } } else { Verdict::Unanswered { after, cause } };
    }
    let problem = match problem {
        Some(problem) if problem.code.known().map_or(problem.status, Code::status) == reply.status => problem,
        None if reply.store.is_some() && is_truncated(reply.body.text()) => {
            return not_an_answer(reply, "the body is truncated");
        }
        _ => return Verdict::InFront(not_the_coordinator(question.call, reply)),
    };
    if problem.txn.as_ref().is_some_and(|txn| !(question.is_subject)(txn)) {
        return not_an_answer(reply, "the error does not match the request");
    }
    let refused = ApiError::Refused(Box::new(problem));
    if matches!(reply.status, 401 | 403) { Verdict::InFront(refused) } else { Verdict::Answered(Err(refused)) }
}

fn is_truncated(body: &[u8]) -> bool {
    body.starts_with(b"{") && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_err_and(|error| error.is_eof())
}

/// Statuses after which the same request may succeed: 5xx, and those by which a proxy says that it came at a bad time.
const fn passes(status: u16) -> bool {
    status >= 500 || matches!(status, 408 | 425 | 429)
}

/// An answer that does not name its store. A coordinator that is loading may refuse so what no store has to be asked
/// about; all else is not the coordinator's, or not to be acted on.
pub(super) fn unsigned<T>(question: &Question<'_, T>, reply: &Reply, answer: Result<T, ApiError>) -> Verdict<T> {
    match answer {
        Ok(answer) if !question.names_store => Verdict::Answered(Ok(answer)),
        Ok(_) => not_an_answer(reply, "the Ratified-Store header is missing"),
        Err(error) => match error.code() {
            Some(
                Code::InvalidArgument
                | Code::RouteNotFound
                | Code::MethodNotAllowed
                | Code::UnsupportedMediaType
                | Code::TooLarge,
            ) => Verdict::InFront(error),
            _ => Verdict::InFront(not_the_coordinator(question.call, reply)),
        },
    }
}

pub(super) fn not_an_answer<T>(reply: &Reply, why: &str) -> Verdict<T> {
    let cause = Cause::new(format!("invalid response with status {}: {why}", reply.status));
    Verdict::Unanswered { after: reply.retry_after, cause }
}

pub(super) fn not_the_coordinator(call: &'static str, reply: &Reply) -> ApiError {
    ApiError::NotTheCoordinator { call, status: reply.status, begins: reply.body.begins() }
}
