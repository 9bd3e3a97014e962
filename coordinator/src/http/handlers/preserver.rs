//! Calls about preserved outcomes.

use ratified_core::Request;
use ratified_protocol::Problem;

use crate::http::request::RequestParams;

/// `GET /v1/preserver/{clientName}`
pub(crate) fn list(mut target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Preserver { client: target.take_client()? })
}

/// `GET /v1/preserver/{clientName}/{txnId}`
pub(crate) fn lookup(mut target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let txn_id = target.txn_id()?;
    Ok(Request::PreserverLookup { client: target.take_client()?, txn_id })
}
