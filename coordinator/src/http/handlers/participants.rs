//! Calls of and about participants.

use ratified_core::Request;
use ratified_protocol::Problem;

use crate::http::request::Target;

/// `GET /v1/participants/{participant}/decisions`
pub(crate) fn decisions(mut target: Target, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Decisions { participant: target.participant()?, after: target.after, wait_ms: target.wait_ms })
}
