//! Parses reads of the *preserver*, the table of finished transactions' outcomes.
//!
//! A job that lost the response to its commit can still learn the outcome there. The table is keyed by client, the name
//! under which a job commits, like a Kafka transactional id.

use ratified_core::Request;
use ratified_protocol::Problem;

use crate::http::request::RequestParams;

/// `GET /v1/preserver/{clientName}`
pub(crate) fn list(mut params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Preserver { client: params.take_client()? })
}

/// `GET /v1/preserver/{clientName}/{txnId}`
pub(crate) fn lookup(mut params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let txn_id = params.txn_id()?;
    Ok(Request::PreserverLookup { client: params.take_client()?, txn_id })
}
