//! Parses the requests of *check-back*, which resolves transactions that a producer prepared but did not decide. It
//! works as in RocketMQ and in Pulsar's PIP-31.
//!
//! Any instance of the producer's group polls for such transactions, looks up each local outcome, and reports it.

use ratified_core::{Request, TxnCall};
use ratified_protocol::{Problem, decode_body};

use super::transactions::txn_request;
use crate::http::request::RequestParams;

/// `GET /v1/groups/{group}/checks`: polls for transactions whose outcome the group must report.
pub(crate) fn checks(mut params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    // A group's name is parsed like a participant's, and the parameter `max` like a page size.
    Ok(Request::Checks { group: params.take_participant()?, max_checks: params.page.size, wait_ms: params.wait_ms })
}

/// `POST /v1/clients/{clientName}/txns/{txnId}/check`: reports the result of one check.
pub(crate) fn check(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Check(decode_body(body)?))
}
