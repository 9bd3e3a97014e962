//! Error responses written straight to the socket, when there is no parsed request.
//!
//! They have the same JSON body as every other error, and they close the connection.

use axum::http::{HeaderValue, header};
use bytes::Bytes;
use ratified_protocol::{Code, Problem};

use crate::http::{frontend::Frontend, response::error_response, route_match};

/// Counts and encodes the response to a request head that the HTTP parser rejected with `status`.
pub(super) fn for_malformed_request(frontend: &Frontend, status: u16) -> Bytes {
    let (code, detail) = match status {
        414 => (Code::TooLarge, "the request URI is too long"),
        431 => (Code::TooLarge, "the request has too many headers or exceeds max_head_bytes"),
        _ => (Code::InvalidArgument, "the request is not valid HTTP/1.1"),
    };
    let mut problem = Problem::new(code, detail);
    problem.status = status;
    // The request has no known path or method. The metrics count unknown paths at the index after the last route label,
    // and the empty method as `other`.
    let unmatched_label_index = route_match::route_labels().count();
    frontend.metrics().http.record_response(unmatched_label_index, "", status, Some(code));
    encode(frontend, &problem)
}

/// Encodes `problem` as a complete HTTP/1.1 response.
pub(super) fn encode(frontend: &Frontend, problem: &Problem) -> Bytes {
    let body = serde_json::to_vec(problem).unwrap_or_default();
    let mut response = frontend.add_store_headers(error_response(problem));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    let mut bytes = format!("HTTP/1.1 {}\r\ncontent-length: {}\r\n", response.status(), body.len()).into_bytes();
    for (name, value) in response.headers() {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            bytes.extend_from_slice(part);
        }
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(&body);
    bytes.into()
}
