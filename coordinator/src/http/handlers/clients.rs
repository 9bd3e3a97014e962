//! Parses the requests that open and list clients.
//!
//! A client is a named producer of transactions, like a Kafka transactional id. Opening it starts a new epoch, which
//! fences the process that had it open before.

use ratified_core::{ClientNames, Request};
use ratified_protocol::{Code, OpenRequest, Problem, decode_body};

use crate::http::request::RequestParams;

/// `POST /v1/clients/{clientName}/open`
pub(crate) fn open(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let mut body = decode_body::<OpenRequest>(body)?;
    // The incarnation is the idempotency key of this `open` request. Its type also has a slot for the optional
    // `ifEpoch` query parameter, which means: open the client only if it still has that epoch.
    body.incarnation = body.incarnation.if_epoch(params.if_epoch);
    let address = params.remote.map(|remote| remote.address().to_string());
    // The state machine records who opened the client.
    let opened_by = match (&params.caller, address) {
        (Some(name), Some(address)) => Some(format!("{name} at {address}")),
        (name, address) => name.as_ref().map(ToString::to_string).or(address),
    };
    let by = opened_by.and_then(|text| text.try_into().ok());
    Ok(Request::Open { client: params.take_client()?, body, by })
}

/// `GET /v1/clients`
pub(crate) fn list(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    // `From` selects the names with a prefix. `Of` selects the numbered clients of one sink, `<sink>.<number>`.
    // `visible` further limits the list to the names that the caller may read.
    let names = match (params.prefix, params.sink) {
        (None, None) => ClientNames::All,
        (Some(prefix), None) => ClientNames::From(prefix),
        (None, Some(sink)) => ClientNames::Of(sink),
        (Some(_), Some(_)) => {
            let detail = "sink: cannot be combined with prefix";
            return Err(Problem::new(Code::InvalidArgument, detail));
        }
    };
    Ok(Request::Clients { names, visible: params.visible, page: params.page })
}
