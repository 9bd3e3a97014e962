//! Parses a participant's long poll for decisions.
//!
//! A participant is a service that is enlisted in a transaction. It fetches the commit or abort decision, applies it,
//! and acknowledges it (`transactions.rs`).

use ratified_core::Request;
use ratified_protocol::Problem;

use crate::http::request::RequestParams;

/// `GET /v1/participants/{participant}/decisions`
pub(crate) fn decisions(mut params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Decisions { participant: params.take_participant()?, after: params.after, wait_ms: params.wait_ms })
}
