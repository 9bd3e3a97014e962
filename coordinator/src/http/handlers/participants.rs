//! Calls of and about participants.

use ratified_core::Request;
use ratified_protocol::Problem;

use crate::http::request::RequestParams;

/// `GET /v1/participants/{participant}/decisions`
pub(crate) fn decisions(mut target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Decisions { participant: target.take_participant()?, after: target.after, wait_ms: target.wait_ms })
}
