//! Turns failed HTTP exchanges with etcd into errors that name the cause and the remedy.

use ratified_cluster::etcd::EtcdError;
use serde_json::Value;

use crate::{
    config::Endpoint,
    tls::{TlsFailure, error_chain},
};

/// The most characters quoted from a response that is not etcd's JSON.
const MAX_QUOTED_CHARS: usize = 200;
/// The gRPC status code for missing or invalid credentials.
const UNAUTHENTICATED: u32 = 16;

#[derive(Debug, Clone)]
pub(super) struct RequestError {
    pub(super) cause: EtcdError,
    pub(super) kind: RequestErrorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestErrorKind {
    /// A configuration error, here or in etcd. It lasts until an operator corrects it.
    Setup,
    Timeout,
    Other,
}

impl From<RequestError> for EtcdError {
    fn from(error: RequestError) -> Self {
        error.cause
    }
}

impl RequestError {
    /// Creates an error for a request that etcd did not respond to, and may or may not have applied.
    pub(super) fn no_response(kind: RequestErrorKind, problem: String) -> Self {
        Self { cause: EtcdError::NoResponse(problem), kind }
    }

    /// Creates an error for missing or rejected credentials. A running coordinator retries it, because the password
    /// file may be in the middle of a rotation.
    pub(super) fn credentials(message: String) -> Self {
        Self { cause: EtcdError::Error { code: UNAUTHENTICATED, message }, kind: RequestErrorKind::Setup }
    }

    pub(super) fn malformed(endpoint: &Endpoint, error: impl std::fmt::Display) -> Self {
        let problem = format!("{endpoint}: invalid response ({error}); check that this is an etcd client URL");
        Self::no_response(RequestErrorKind::Other, problem)
    }

    pub(super) fn transport(endpoint: &Endpoint, error: reqwest::Error) -> Self {
        let is_timeout = error.is_timeout();
        let cause = error_chain(&error.without_url());
        let (kind, remedy) = match TlsFailure::classify(&cause) {
            Some(TlsFailure::Untrusted) => (
                RequestErrorKind::Setup,
                "etcd's certificate must be current, name this host and be signed by a CA in etcd_ca_file",
            ),
            Some(TlsFailure::Rejected) => (
                RequestErrorKind::Setup,
                "set etcd_cert_file and etcd_key_file to a current client certificate that etcd trusts",
            ),
            Some(TlsFailure::WrongScheme) => (RequestErrorKind::Setup, "check http:// or https:// in etcd_endpoints"),
            None if is_timeout => (RequestErrorKind::Timeout, "check the network and that etcd has a leader"),
            None => (
                RequestErrorKind::Other,
                "check that etcd is running, and the scheme (http or https) and port in etcd_endpoints",
            ),
        };
        Self::no_response(kind, format!("{endpoint}: {cause}; {remedy}"))
    }

    /// Creates an error for an error response. Only etcd's own JSON shows whether the request was applied, so any other
    /// body counts as no response.
    pub(super) fn response(endpoint: &Endpoint, status: u16, body: &[u8]) -> Self {
        if let Some((code, message)) = grpc_status(body) {
            // etcd's JSON gateway calls its own etcd server over gRPC, and uses that server's certificate as its client
            // certificate. A TLS error in the response comes from that inner connection.
            let remedy = if message.contains("tls: ") || message.contains("x509: ") {
                "; etcd's JSON gateway needs a server certificate that also allows clientAuth"
            } else {
                ""
            };
            return Self { cause: EtcdError::Error { code, message: message + remedy }, kind: RequestErrorKind::Other };
        }
        let text: String = String::from_utf8_lossy(body).trim().chars().take(MAX_QUOTED_CHARS).collect();
        let (kind, remedy) = match status {
            400 if text.contains("CommonName") => {
                (RequestErrorKind::Setup, "issue etcd_cert_file without a CommonName, and log in with etcd_user")
            }
            400 if text.contains("HTTPS") => (RequestErrorKind::Setup, "use https:// in etcd_endpoints"),
            404 => (
                RequestErrorKind::Setup,
                "no JSON gateway here: use etcd's client URL and start etcd with --enable-grpc-gateway=true",
            ),
            _ => (RequestErrorKind::Other, "check etcd and any proxy in front of it"),
        };
        Self::no_response(kind, format!("{endpoint}: HTTP {status} {text:?}; {remedy}"))
    }
}

/// Returns the gRPC code and message in an error response, or `None` if the body is not etcd's JSON.
///
/// Streaming calls such as `lease/keepalive` nest the status in `error`. Before etcd 3.6, they name the code
/// `grpc_code`.
fn grpc_status(body: &[u8]) -> Option<(u32, String)> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let status = body.get("error").filter(|error| error.is_object()).unwrap_or(&body);
    let code = status.get("code").or_else(|| status.get("grpc_code"))?.as_u64()?.try_into().ok()?;
    Some((code, status.get("message").and_then(Value::as_str).unwrap_or_default().to_owned()))
}

#[cfg(test)]
mod tests {
    use ratified_cluster::etcd::ErrorClass;

    use super::*;

    fn response(status: u16, body: &str) -> RequestError {
        RequestError::response(&"http://127.0.0.1:2379".parse().unwrap(), status, body.as_bytes())
    }

    #[test]
    fn an_invalid_token_is_recognized_in_unary_and_streaming_responses() {
        for body in [
            r#"{"error":"etcdserver: invalid auth token","code":16}"#,
            r#"{"error":{"grpc_code":16,"http_code":401,"message":"etcdserver: invalid auth token"}}"#,
            r#"{"error":{"code":16,"message":"etcdserver: invalid auth token"}}"#,
        ] {
            assert_eq!(response(401, body).cause.classify(), ErrorClass::Login, "{body}");
        }
    }

    #[test]
    fn a_proxy_error_is_retried_and_quoted_on_one_short_line() {
        let error = response(502, &"bad\ngateway".repeat(1000));
        let text = error.cause.to_string();
        assert_eq!((error.kind, error.cause.classify()), (RequestErrorKind::Other, ErrorClass::Retry));
        assert!(text.contains(r#"HTTP 502 "bad\ngateway"#) && text.len() < 400, "{text}");
    }
}
