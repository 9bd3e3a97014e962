//! A call to the coordinator as a value: what to send, how long to retry, and how to recognize the response.

use std::{any::Any, time::Duration};

use http::Method;
use ratified_protocol::{ClientName, Txn};
use serde::Serialize;

use super::{CoordinatorApi, batching::Operation, connection::response::Body};
use crate::{
    backoff::RetryLimit,
    error::{ApiError, Cause},
};

/// Where a call goes.
pub(super) enum RequestPath<'a> {
    Ready(String),
    /// Made once it is needed: most calls of a busy process share a request.
    Lazy(&'a (dyn Fn() -> String + Send + Sync)),
}

impl From<String> for RequestPath<'_> {
    fn from(path: String) -> Self {
        Self::Ready(path)
    }
}

/// A question, and how to tell its answer from anything else.
pub(super) struct Request<'a, T> {
    pub(super) call: &'static str,
    pub(super) method: Method,
    pub(super) path: RequestPath<'a>,
    /// Whose transactions it is about, if one client's.
    pub(super) client: Option<&'a ClientName>,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) body: Option<Vec<u8>>,
    /// How long the coordinator was asked to wait before it answers.
    pub(super) wait: Duration,
    pub(super) retry_limit: RetryLimit,
    /// Whether what the call asks for must be carried out in the end: it is not given up at the first refusal in front.
    pub(super) must_complete: bool,
    /// Whether only a coordinator that has loaded its store can answer, and so must name it.
    pub(super) requires_store_header: bool,
    /// What it is as one operation of many, if it may be asked together with others.
    pub(super) batch_operation: Option<Operation<'a>>,
    /// Whether a body that parses really is about what was asked.
    pub(super) is_matching_response: &'a (dyn Fn(&T) -> bool + Send + Sync),
    /// Whether a transaction named in a refusal is the one that was asked for.
    pub(super) is_matching_txn: &'a (dyn Fn(&Txn) -> bool + Send + Sync),
}

/// An answer of any type, so that the exchange is compiled once for all calls.
pub(super) type AnyResponse = Box<dyn Any + Send>;
pub(super) type DecodeResponse = fn(&mut Body) -> Result<AnyResponse, Cause>;

impl CoordinatorApi {
    /// A call that only looks, repeated within the deadline.
    pub(super) fn get_request<'a, T>(
        &self,
        call: &'static str,
        path: String,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Request<'a, T> {
        Request {
            call,
            method: Method::GET,
            path: path.into(),
            client: None,
            query: Vec::new(),
            body: None,
            wait: Duration::ZERO,
            retry_limit: self.call_limit(),
            must_complete: false,
            requires_store_header: true,
            batch_operation: None,
            is_matching_response: is_answer,
            is_matching_txn: &|_| true,
        }
    }

    /// A call with a body that is about no transaction, repeated within the deadline.
    pub(super) fn post_request<'a, T>(
        &self,
        call: &'static str,
        path: String,
        body: Vec<u8>,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Request<'a, T> {
        Request { method: Method::POST, body: Some(body), ..self.get_request(call, path, is_answer) }
    }
}

pub(super) fn wait_query(wait: Option<Duration>) -> Vec<(&'static str, String)> {
    wait.map(|wait| ("waitMs", wait.as_millis().to_string())).into_iter().collect()
}

pub(super) fn encode_body<T: Serialize>(body: &T) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(body).map_err(|e| ApiError::Setup(Cause::new(e)))
}

pub(super) fn push_query_param<T: ToString>(
    pairs: &mut Vec<(&'static str, String)>,
    name: &'static str,
    value: Option<&T>,
) {
    pairs.extend(value.map(|value| (name, value.to_string())));
}
