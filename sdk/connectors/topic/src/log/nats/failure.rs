//! Classifies failed JetStream requests. The codes are those of the NATS server's `errors.json`.

use std::fmt;

use ratified_runtime::SinkError;
use serde::Deserialize;

/// The publish's expected sequence is not the subject's last one.
const WRONG_LAST_SEQUENCE: [u64; 2] = [10_071, 10_164];
/// Memory, disk space or a limit of the stream is exhausted. The message was not stored.
const STORAGE_FULL: [u64; 4] = [10_002, 10_023, 10_047, 10_077];
/// Too many consumers, an oversize message, a sealed stream, and a denied purge.
const PERMANENT: [u64; 4] = [10_026, 10_054, 10_109, 10_110];
/// JetStream is off for the account or the server.
const NOT_ENABLED: [u64; 2] = [10_039, 10_076];
/// The cluster is incomplete, lacks peers, has not assigned the request, is unavailable, has no leader or has a Raft
/// error; the stream is offline; there are too many requests.
const NOT_READY: [u64; 8] = [10_004, 10_005, 10_007, 10_008, 10_009, 10_041, 10_118, 10_167];

/// The purpose of a request. It determines whether some errors can pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It looks for the stream, after connecting.
    Open,
    Create,
    Use,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The condition of a publish does not hold.
    Conflict,
    /// The message was not stored for lack of space.
    Full,
    Temporary,
    /// A retry fails until the settings change.
    Permanent,
}

/// The `error` object of a JetStream response.
#[derive(Debug, Clone, Deserialize)]
// `expecting` keeps the text of a decoding error independent of the name of this type.
#[serde(expecting = "struct Refused")]
pub(super) struct ErrorResponse {
    #[serde(default, rename = "err_code")]
    pub(super) code: u64,
    #[serde(default)]
    description: String,
}

impl ErrorResponse {
    pub(super) fn classify(&self, stage: Stage) -> ErrorClass {
        let is_in = |codes: &[u64]| codes.contains(&self.code);
        match stage {
            _ if is_in(&NOT_READY) => ErrorClass::Temporary,
            // Any other rejection of a new stream concerns its settings or the account's limits.
            Stage::Create => ErrorClass::Permanent,
            _ if is_in(&PERMANENT) => ErrorClass::Permanent,
            // This is a wrong setting only at the start. A server also turns JetStream off while its disk is full, and
            // while an account has expired.
            Stage::Open if is_in(&NOT_ENABLED) => ErrorClass::Permanent,
            _ if is_in(&WRONG_LAST_SEQUENCE) => ErrorClass::Conflict,
            _ if is_in(&STORAGE_FULL) => ErrorClass::Full,
            _ => ErrorClass::Temporary,
        }
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.description, self.code)
    }
}

#[derive(Debug)]
pub(super) enum RequestFailure {
    Rejected(ErrorResponse),
    /// No usable response arrived, so the request may or may not have been applied.
    NoResponse(String),
    /// The server reported a missing permission, with this text.
    Denied(String),
    /// The request was not sent, because it exceeds the server's `max_payload`, which has this value.
    TooLarge(usize),
}

impl RequestFailure {
    pub(super) fn has_code(&self, code: u64) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.code == code)
    }

    pub(super) fn into_error(self, stage: Stage) -> SinkError {
        match self {
            Self::Rejected(rejection) if rejection.classify(stage) == ErrorClass::Permanent => SinkError::rejected(
                format!("NATS rejected the request: {rejection}; check the stream and account settings"),
            ),
            Self::Rejected(rejection) => SinkError::indeterminate(format!("NATS request failed: {rejection}")),
            Self::Denied(reason) => {
                SinkError::rejected(format!("NATS denied access: {reason}; grant the user this permission"))
            }
            Self::TooLarge(max_payload) => SinkError::rejected(format!(
                "a frame exceeds the NATS server's max_payload of {max_payload} bytes; give all servers the same \
                 max_payload, and restart"
            )),
            Self::NoResponse(reason) => SinkError::indeterminate(reason),
        }
    }
}

impl From<RequestFailure> for SinkError {
    fn from(failure: RequestFailure) -> Self {
        failure.into_error(Stage::Use)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_response_has_its_class() {
        use ErrorClass::{Conflict, Full, Permanent, Temporary};
        use Stage::{Create, Open, Use};
        let cases = [
            (Open, 10_039, "jetstream not enabled for account", Permanent),
            (Open, 10_076, "jetstream not enabled", Permanent),
            (Open, 10_008, "JetStream system temporarily unavailable", Temporary),
            (Open, 10_118, "stream is offline", Temporary),
            (Create, 10_004, "incomplete results", Temporary),
            (Create, 10_005, "no suitable peers for placement", Temporary),
            (Create, 10_007, "JetStream cluster not assigned to this server", Temporary),
            (Create, 10_008, "JetStream system temporarily unavailable", Temporary),
            (Create, 10_009, "JetStream cluster can not handle request", Temporary),
            (Create, 10_041, "raft: not leader", Temporary),
            (Create, 10_118, "stream is offline", Temporary),
            (Create, 10_167, "too many requests", Temporary),
            (Create, 10_027, "maximum number of streams reached", Permanent),
            (Create, 10_047, "insufficient storage resources available", Permanent),
            (Create, 10_074, "replicas > 1 not supported in non-clustered mode", Permanent),
            (Use, 10_071, "wrong last sequence: 7", Conflict),
            (Use, 10_164, "wrong last sequence", Conflict),
            (Use, 10_002, "resource limits exceeded for account", Full),
            (Use, 10_023, "insufficient resources", Full),
            (Use, 10_077, "maximum bytes exceeded", Full),
            (Use, 10_008, "JetStream system temporarily unavailable", Temporary),
            (Use, 10_039, "jetstream not enabled for account", Temporary),
            (Use, 10_076, "jetstream not enabled", Temporary),
            (Use, 10_167, "too many requests", Temporary),
            (Use, 19_999, "an error of a later release", Temporary),
            (Use, 10_026, "maximum consumers limit reached", Permanent),
            (Use, 10_054, "message size exceeds maximum allowed", Permanent),
            (Use, 10_109, "invalid operation on sealed stream", Permanent),
            (Use, 10_110, "stream purge not permitted", Permanent),
        ];
        for (stage, code, description, class) in cases {
            let response = ErrorResponse { code, description: description.to_owned() };
            assert_eq!(response.classify(stage), class, "{stage:?}: {response}");
            let error = RequestFailure::Rejected(response).into_error(stage);
            assert_eq!(matches!(error, SinkError::Rejected(_)), class == Permanent, "{stage:?}: {error}");
        }
        assert!(matches!(SinkError::from(RequestFailure::TooLarge(1024)), SinkError::Rejected(_)));
    }
}
