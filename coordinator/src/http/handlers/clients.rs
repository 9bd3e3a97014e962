//! Calls about a client.

use ratified_core::{ClientNames, Request};
use ratified_protocol::{Code, OpenRequest, Problem, decode_body};

use crate::http::request::RequestParams;

/// `POST /v1/clients/{clientName}/open`
pub(crate) fn open(mut target: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let mut body = decode_body::<OpenRequest>(body)?;
    body.incarnation = body.incarnation.if_epoch(target.if_epoch);
    let address = target.remote.map(|peer| peer.address().to_string());
    let by = match (&target.caller, address) {
        (Some(name), Some(address)) => Some(format!("{name} at {address}")),
        (name, address) => name.as_ref().map(ToString::to_string).or(address),
    };
    let by = by.and_then(|by| by.try_into().ok());
    Ok(Request::Open { client: target.take_client()?, body, by })
}

/// `GET /v1/clients`
pub(crate) fn list(target: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    let names = match (target.prefix, target.sink) {
        (None, None) => ClientNames::All,
        (Some(prefix), None) => ClientNames::From(prefix),
        (None, Some(sink)) => ClientNames::Of(sink),
        (Some(_), Some(_)) => {
            let detail = "sink: cannot be combined with prefix";
            return Err(Problem::new(Code::InvalidArgument, detail));
        }
    };
    Ok(Request::Clients { names, visible: target.visible, page: target.page })
}
