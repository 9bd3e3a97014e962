//! Error responses written straight to the socket, when there is no parsed request.

use axum::http::{HeaderValue, header};
use bytes::Bytes;
use ratified_protocol::{Code, Problem};

use crate::http::{frontend::Frontend, response::error_response, route_match};

/// A refusal of a head that the HTTP layer cannot read, with its status. The connection ends with it.
pub(super) fn for_malformed_request(frontend: &Frontend, status: u16) -> Bytes {
    let (code, detail) = match status {
        414 => (Code::TooLarge, "the request URI is too long"),
        431 => (Code::TooLarge, "the request has too many headers or exceeds max_head_bytes"),
        _ => (Code::InvalidArgument, "the request is not valid HTTP/1.1"),
    };
    let mut problem = Problem::new(code, detail);
    problem.status = status;
    frontend.metrics().http.record_response(route_match::route_labels().count(), "", status, Some(code));
    encode(frontend, &problem)
}

/// A refusal as it goes over the wire, for where no request is.
pub(super) fn encode(frontend: &Frontend, problem: &Problem) -> Bytes {
    let body = serde_json::to_vec(problem).unwrap_or_default();
    let mut response = frontend.add_store_headers(error_response(problem));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    let mut said = format!("HTTP/1.1 {}\r\ncontent-length: {}\r\n", response.status(), body.len()).into_bytes();
    for (name, value) in response.headers() {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            said.extend_from_slice(part);
        }
    }
    said.extend_from_slice(b"\r\n");
    said.extend_from_slice(&body);
    said.into()
}
