//! Classifies a catalog's error responses. No I/O.
//!
//! The status is not enough: Glue reports throttling with 400, and Polaris an unknown outcome.

use ratified_lake::excerpt;
use serde_json::Value;

/// Error types of temporary failures, with any status.
const TEMPORARY_TYPES: &[&str] = &[
    // AWS.
    "BandwidthLimitExceeded",
    "ConcurrentModificationException",
    "ConflictException",
    "FederationSourceRetryableException",
    "InternalFailure",
    "InternalServiceException",
    "OperationTimeoutException",
    "PriorRequestNotComplete",
    "RequestExpired",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "ResourceNotReadyException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    // Polaris. It returns 404 if it cannot resolve the name of its storage.
    "CommitStateUnknownException",
    "FileIOUnknownHostException",
    // Databricks.
    "REQUEST_LIMIT_EXCEEDED",
    "RESOURCE_EXHAUSTED",
    "TEMPORARILY_UNAVAILABLE",
    // OAuth.
    "server_error",
    "temporarily_unavailable",
];

/// Messages of temporary failures that have no type of their own. A catalog may forward the throttling of STS or KMS,
/// and a process may be paused after it has signed a request.
const TEMPORARY_TEXTS: [&str; 2] = ["rate exceeded", "signature expired"];

/// Where a body names its type: in the REST specification, in AWS, in Databricks and in OAuth.
const TYPE_POINTERS: [&str; 4] = ["/error/type", "/__type", "/error_code", "/error"];

pub(super) struct Failure {
    status: u16,
    types: Vec<String>,
    message: String,
    /// `false` for the page of a gateway.
    pub(super) is_json: bool,
}

impl Failure {
    /// `aws_type` is the header `x-amzn-ErrorType`.
    pub(super) fn new(status: u16, aws_type: Option<&str>, body: &[u8]) -> Self {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let in_body = TYPE_POINTERS.iter().filter_map(|pointer| json.pointer(pointer)?.as_str());
        let types = aws_type.into_iter().chain(in_body).map(plain_type).collect();
        let text = String::from_utf8_lossy(body);
        let message = excerpt(json.pointer("/error/message").and_then(Value::as_str).unwrap_or(&text));
        Self { status, types, message, is_json: json.is_object() }
    }

    /// Whether the type or the message shows a temporary failure, whatever the status.
    pub(super) fn says_temporary(&self) -> bool {
        let message = self.message.to_ascii_lowercase();
        TEMPORARY_TYPES.iter().any(|name| self.has_type(name))
            || TEMPORARY_TEXTS.iter().any(|text| message.contains(text))
    }

    /// Whether a commit was not applied because another one was first.
    pub(super) fn is_conflict(&self) -> bool {
        self.status == 409 || (self.status == 400 && self.has_type("CommitFailedException"))
    }

    /// The REST specification uses 419 for an expired token, and some catalogs 403.
    pub(super) fn is_unauthenticated(&self) -> bool {
        let message = self.message.to_ascii_lowercase();
        let blames_token = message.contains("token") && (message.contains("expired") || message.contains("invalid"));
        matches!(self.status, 401 | 419) || (self.status == 403 && blames_token)
    }

    /// `None` if a retry may succeed.
    pub(super) fn remedy(&self) -> Option<&'static str> {
        match self.status {
            408 | 425 | 429 | 500 | 502.. => None,
            _ if self.says_temporary() => None,
            401 | 419 => Some("check the token or the OAuth credentials"),
            403 => Some(
                "grant the credentials permission for this request; an AWS catalog also needs sigv4() with its service \
                 and region",
            ),
            300..=399 | 404 | 405 => Some("check the warehouse and the catalog URL, which excludes /v1"),
            _ => Some("check the sink's settings and the catalog's log"),
        }
    }

    pub(super) fn describe(&self) -> String {
        match self.types.first() {
            Some(name) => format!("status {} ({}): \"{}\"", self.status, excerpt(name), self.message),
            None => format!("status {}: \"{}\"", self.status, self.message),
        }
    }

    fn has_type(&self, name: &str) -> bool {
        self.types.iter().any(|own| own == name)
    }
}

/// AWS may put a namespace before a type, and a URL after it.
fn plain_type(text: &str) -> String {
    let text = text.split(':').next().unwrap_or(text);
    text.rsplit('#').next().unwrap_or(text).trim().to_owned()
}
