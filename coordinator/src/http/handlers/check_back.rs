//! Calls of groups that are asked for the outcome of what their instances have prepared (PIP-31).

use ratified_core::{Request, TxnCall};
use ratified_protocol::{Problem, decode_body};

use super::transactions::txn_request;
use crate::http::request::RequestParams;

/// `GET /v1/groups/{group}/checks`
pub(crate) fn checks(mut target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Checks { group: target.take_participant()?, most: target.page.size, wait_ms: target.wait_ms })
}

/// `POST .../check`
pub(crate) fn check(target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(target, TxnCall::Check(decode_body(body)?))
}
