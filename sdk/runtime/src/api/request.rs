//! A call to the coordinator as a value: what to send, how long to retry, and how to recognize the response.

use std::{any::Any, time::Duration};

use http::Method;
use ratified_protocol::{ClientName, Txn};
use serde::Serialize;

use super::{CoordinatorApi, batching::Operation, connection::response::Body};
use crate::{
    backoff::Limit,
    error::{ApiError, Cause},
};

/// Where a call goes.
pub(super) enum Path<'a> {
    At(String),
    /// Made once it is needed: most calls of a busy process share a request.
    Later(&'a (dyn Fn() -> String + Send + Sync)),
}

impl From<String> for Path<'_> {
    fn from(path: String) -> Self {
        Self::At(path)
    }
}

/// A question, and how to tell its answer from anything else.
pub(super) struct Question<'a, T> {
    pub(super) call: &'static str,
    pub(super) method: Method,
    pub(super) path: Path<'a>,
    /// Whose transactions it is about, if one client's.
    pub(super) client: Option<&'a ClientName>,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) body: Option<Vec<u8>>,
    /// How long the coordinator was asked to wait before it answers.
    pub(super) wait: Duration,
    pub(super) limit: Limit,
    /// Whether what the call asks for must be carried out in the end: it is not given up at the first refusal in front.
    pub(super) must_end: bool,
    /// Whether only a coordinator that has loaded its store can answer, and so must name it.
    pub(super) names_store: bool,
    /// What it is as one operation of many, if it may be asked together with others.
    pub(super) operation: Option<Operation<'a>>,
    /// Whether a body that parses really is about what was asked.
    pub(super) is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    /// Whether a transaction named in a refusal is the one that was asked for.
    pub(super) is_subject: &'a (dyn Fn(&Txn) -> bool + Send + Sync),
}

/// An answer of any type, so that the exchange is compiled once for all calls.
pub(super) type Answer = Box<dyn Any + Send>;
pub(super) type ReadAnswer = fn(&mut Body) -> Result<Answer, Cause>;

impl CoordinatorApi {
    /// A call that only looks, repeated within the deadline.
    pub(super) fn get_from<'a, T>(
        &self,
        call: &'static str,
        path: String,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Question<'a, T> {
        Question {
            call,
            method: Method::GET,
            path: path.into(),
            client: None,
            query: Vec::new(),
            body: None,
            wait: Duration::ZERO,
            limit: self.within_deadline(),
            must_end: false,
            names_store: true,
            operation: None,
            is_answer,
            is_subject: &|_| true,
        }
    }

    /// A call with a body that is about no transaction, repeated within the deadline.
    pub(super) fn post_to<'a, T>(
        &self,
        call: &'static str,
        path: String,
        body: Vec<u8>,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Question<'a, T> {
        Question { method: Method::POST, body: Some(body), ..self.get_from(call, path, is_answer) }
    }
}

pub(super) fn wait_query(wait: Option<Duration>) -> Vec<(&'static str, String)> {
    wait.map(|wait| ("waitMs", wait.as_millis().to_string())).into_iter().collect()
}

pub(super) fn encode<T: Serialize>(body: &T) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(body).map_err(|e| ApiError::Setup(Cause::new(e)))
}

pub(super) fn push<T: ToString>(pairs: &mut Vec<(&'static str, String)>, name: &'static str, value: Option<&T>) {
    pairs.extend(value.map(|value| (name, value.to_string())));
}
