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
    body.if_epoch = params.if_epoch;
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
    // `visible` further limits the list to the names that the caller may read.
    let names = match (params.prefix, params.sink) {
        (None, None) => ClientNames::All,
        (Some(prefix), None) => ClientNames::WithPrefix(prefix),
        (None, Some(sink)) => ClientNames::OfSink(sink),
        (Some(_), Some(_)) => {
            let detail = "sink: cannot be combined with prefix";
            return Err(Problem::new(Code::InvalidArgument, detail));
        }
    };
    Ok(Request::Clients { names, visible: params.visible, page: params.page })
}
