//! [`Request`] describes one call to the coordinator: what to send, how long to retry, and how to recognize the
//! response. The methods in `calls/` build one, and the retry loop in `retry.rs` sends it.

use std::{any::Any, time::Duration};

use http::Method;
use ratified_protocol::{ClientName, Txn};
use serde::Serialize;

use super::{CoordinatorApi, batching::Operation, connection::response::Body};
use crate::{
    backoff::RetryLimit,
    error::{ApiError, Cause},
};

pub(super) enum RequestPath<'a> {
    Ready(String),
    /// Formatted only if the call is sent alone. Most calls of a busy process are batched, and need no path.
    Lazy(&'a (dyn Fn() -> String + Send + Sync)),
}

impl From<String> for RequestPath<'_> {
    fn from(path: String) -> Self {
        Self::Ready(path)
    }
}

/// A call whose successful response decodes to `T`.
pub(super) struct Request<'a, T> {
    /// The call's name in logs, metrics and errors, such as `"commit"`.
    pub(super) call: &'static str,
    pub(super) method: Method,
    pub(super) path: RequestPath<'a>,
    /// In a cluster, the request goes to the node that owns this client's partition. `None` uses the configured URLs.
    pub(super) client: Option<&'a ClientName>,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) body: Option<Vec<u8>>,
    /// How long the coordinator may hold a long poll. It is added to the timeout of each attempt.
    pub(super) wait: Duration,
    pub(super) retry_limit: RetryLimit,
    /// Set for commit, abort and ack, which must eventually take effect. They are retried even after a proxy's 4xx or
    /// an authorization error, which fail other calls at once.
    pub(super) must_complete: bool,
    /// Whether a successful response must carry `Ratified-Store`, the header that identifies the coordinator's
    /// database. It is `false` only for status calls, which work before the coordinator has opened its database.
    pub(super) requires_store_header: bool,
    /// The call as an item of a batch. `None` if it must be sent alone.
    pub(super) batch_operation: Option<Operation<'a>>,
    /// Checks that a decoded response belongs to this request. The call is retried if it does not.
    pub(super) is_matching_response: &'a (dyn Fn(&T) -> bool + Send + Sync),
    /// The same check for the transaction that an error response includes.
    pub(super) is_matching_txn: &'a (dyn Fn(&Txn) -> bool + Send + Sync),
}

/// A decoded response with its type erased, so that the retry loop is compiled once for all calls.
pub(super) type AnyResponse = Box<dyn Any + Send>;
pub(super) type DecodeResponse = fn(&mut Body) -> Result<AnyResponse, Cause>;

impl CoordinatorApi {
    /// Describes a GET that is retried until the call deadline.
    pub(super) fn get_request<'a, T>(
        &self,
        call: &'static str,
        path: String,
        is_matching_response: &'a (dyn Fn(&T) -> bool + Send + Sync),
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
            is_matching_response,
            is_matching_txn: &|_| true,
        }
    }

    /// Describes a POST that is never batched, and is retried until the call deadline.
    pub(super) fn post_request<'a, T>(
        &self,
        call: &'static str,
        path: String,
        body: Vec<u8>,
        is_matching_response: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Request<'a, T> {
        Request { method: Method::POST, body: Some(body), ..self.get_request(call, path, is_matching_response) }
    }
}

pub(super) fn wait_query(wait: Option<Duration>) -> Vec<(&'static str, String)> {
    match wait {
        Some(wait) => vec![("waitMs", wait.as_millis().to_string())],
        None => Vec::new(),
    }
}

pub(super) fn encode_body<T: Serialize>(body: &T) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(body).map_err(|e| ApiError::Setup(Cause::new(e)))
}

pub(super) fn push_query_param<T: ToString>(
    query: &mut Vec<(&'static str, String)>,
    name: &'static str,
    value: Option<&T>,
) {
    if let Some(value) = value {
        query.push((name, value.to_string()));
    }
}
