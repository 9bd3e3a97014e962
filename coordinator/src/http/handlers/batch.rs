//! Parses batch requests, which apply many transaction operations in one durable write.
//!
//! Each item is parsed separately. A malformed item gets its own error and does not fail the request.
//!
//! A *client* is a named producer of transactions, like a Kafka transactional id. `Request::Batch` holds the operations
//! of one client, and `Request::Many` those of any number of clients.

use ratified_core::Request;
use ratified_protocol::{BatchItem, BatchRequest, ManyItem, Problem, decode_body};

use crate::http::request::RequestParams;

/// `POST /v1/clients/{clientName}/batch`
pub(crate) fn single_client(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let request = decode_body::<BatchRequest>(body)?;
    let ordered = request.is_ordered();
    let items = request.operations.into_iter().map(BatchItem::parse).collect();
    Ok(Request::Batch { client: params.take_client()?, items, ordered })
}

/// `POST /v1/batch`
pub(crate) fn multi_client(_: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Many { items: ManyItem::parse_all(body)? })
}
