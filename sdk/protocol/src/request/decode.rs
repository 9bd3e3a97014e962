//! Parses and validates request bodies. Every route uses [`decode_body`], so all errors have the same form: the field's
//! path, then the fault.

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    AcceptRequest, AckRequest, BatchRequest, BeginRequest, CheckRequest, CommitRequest, EmptyRequest, EpochRequest,
    ForgetRequest, ManyRequest, OpenRequest, PrepareRequest, ReinstateRequest, ResolveRequest, RetireRequest,
    transaction::check_payload_size,
};
use crate::{
    escaped::shortened,
    json::TOO_LARGE,
    response::{Code, Problem},
};

/// The maximum size of a non-batch request body, in bytes.
pub const MAX_BODY_BYTES: usize = 1024 * 1024;
/// An error quotes this much of a field's name or path.
pub(super) const MAX_NAME_BYTES: usize = 100;
/// An error quotes this much of the parser's message, which can contain a name or a value from the request.
const MAX_MESSAGE_BYTES: usize = 400;

/// A request body with validation beyond deserialization.
pub trait RequestBody: DeserializeOwned {
    /// Validates constraints that span fields or have their own error code. The default accepts everything.
    fn check(&self) -> Result<(), Problem> {
        Ok(())
    }
}

impl RequestBody for OpenRequest {}
impl RequestBody for BeginRequest {}
impl RequestBody for EpochRequest {}
impl RequestBody for AckRequest {}
impl RequestBody for ResolveRequest {}
impl RequestBody for AcceptRequest {}
impl RequestBody for ForgetRequest {}
impl RequestBody for RetireRequest {}
impl RequestBody for ReinstateRequest {}
impl RequestBody for EmptyRequest {}
impl RequestBody for BatchRequest {}
impl RequestBody for ManyRequest {}
impl RequestBody for PrepareRequest {
    fn check(&self) -> Result<(), Problem> {
        check_payload_size(self.payload.as_ref())
    }
}
impl RequestBody for CommitRequest {
    fn check(&self) -> Result<(), Problem> {
        check_payload_size(self.payload.as_ref())
    }
}
impl RequestBody for CheckRequest {
    fn check(&self) -> Result<(), Problem> {
        self.check_number()
    }
}

/// Parses and validates a request body. An empty body is treated as `{}`.
///
/// # Errors
/// `INVALID_ARGUMENT` naming the field, or `TOO_LARGE`.
pub fn decode_body<T: RequestBody>(body: &[u8]) -> Result<T, Problem> {
    let body = if body.is_empty() { b"{}" } else { body };
    // Serde would also deserialize a struct from an array of its field values.
    let is_object = body.iter().find(|b| !b.is_ascii_whitespace()) == Some(&b'{');
    if !is_object {
        return Err(Problem::new(Code::InvalidArgument, "body: must be a JSON object"));
    }
    let mut json = serde_json::Deserializer::from_slice(body);
    // An error must name the faulty field, but tracking field paths doubles the cost of parsing. So the first parse
    // does not track them. Only if it fails is the body parsed again from its start, with tracking.
    let request = T::deserialize(&mut json).or_else(|_| {
        json = serde_json::Deserializer::from_slice(body);
        serde_path_to_error::deserialize(&mut json).map_err(|e| malformed(&e))
    })?;
    json.end().map_err(|e| Problem::new(Code::InvalidArgument, format!("body: {e}")))?;
    request.check()?;
    Ok(request)
}

/// Converts an already parsed JSON object to a request, and validates it as [`decode_body`] does.
pub(crate) fn decode_value<T: RequestBody>(value: Value) -> Result<T, Problem> {
    let request = T::deserialize(&value).or_else(|_| {
        serde_path_to_error::deserialize(value).map_err(|e: serde_path_to_error::Error<_>| malformed(&e))
    })?;
    request.check()?;
    Ok(request)
}

fn malformed(error: &serde_path_to_error::Error<serde_json::Error>) -> Problem {
    let path = error.path().to_string();
    // The path is `.` for the top level, and `?` for an unknown location.
    let field = if path == "." || path == "?" { "body" } else { &path };
    let field = shortened(field, MAX_NAME_BYTES);
    let message = error.inner().to_string();
    if let Some(reason) = message.strip_prefix(TOO_LARGE) {
        let reason = reason.split_once(" at line ").map_or(reason, |(reason, _position)| reason);
        return Problem::new(Code::TooLarge, format!("{field}: {reason}"));
    }
    Problem::new(Code::InvalidArgument, format!("{field}: {}", shortened(&message, MAX_MESSAGE_BYTES)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::Epoch, value::TimeoutMs};

    /// Decodes a body that must be rejected, and returns the error's code and detail.
    fn decode_error<T: RequestBody + std::fmt::Debug>(body: &str) -> (Code, String) {
        match decode_body::<T>(body.as_bytes()) {
            Ok(request) => panic!("{body} was accepted as {request:?}"),
            Err(problem) => (problem.code.known().unwrap(), problem.detail),
        }
    }

    #[test]
    fn an_absent_body_is_an_empty_object() {
        assert_eq!(decode_body::<BeginRequest>(b"").ok(), Some(BeginRequest::default()));
        assert_eq!(BeginRequest::default().timeout_ms.as_millis(), 60_000);
    }

    #[test]
    fn null_fields_are_treated_as_absent() {
        let body = br#"{"epoch":null,"timeoutMs":null,"requirePrepare":null,"participants":null,"labels":null}"#;
        assert_eq!(decode_body::<BeginRequest>(body).ok(), Some(BeginRequest::default()));
    }

    #[test]
    fn every_field_of_begin_is_parsed() {
        let body =
            br#"{"epoch":8,"timeoutMs":5,"requirePrepare":true,"participants":["b","a","b"],"labels":{"x":"y"}}"#;
        let begin = decode_body::<BeginRequest>(body).unwrap();
        assert_eq!(begin.epoch, Some(Epoch::new(8)));
        assert_eq!(Ok(begin.timeout_ms), TimeoutMs::try_from(5));
        assert!(begin.require_prepare);
        let names: Vec<_> = begin.participants.as_set().iter().map(ToString::to_string).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(begin.labels.as_map().get("x").map(String::as_str), Some("y"));
    }

    #[test]
    fn error_names_the_invalid_field() {
        for (body, field) in [
            (r#"{"timeoutMs":0}"#, "timeoutMs: must be 1..=604800000"),
            (r#"{"timeoutMs":"5s"}"#, "timeoutMs: invalid type"),
            (r#"{"epoch":-1}"#, "epoch: invalid value"),
            (r#"{"participants":["ok","not ok"]}"#, "participants[1]: must be 1..=200"),
            (r#"{"bogus":1}"#, "bogus: unknown field"),
            ("[]", "body: must be a JSON object"),
            ("nonsense", "body: must be a JSON object"),
            ("{", "body: EOF"),
            ("{} {}", "body: trailing characters"),
        ] {
            let (code, detail) = decode_error::<BeginRequest>(body);
            assert_eq!(code, Code::InvalidArgument, "{body}");
            assert!(detail.starts_with(field), "{body}: {detail}");
        }
    }

    #[test]
    fn error_shortens_a_long_name_or_value() {
        let long = "ä".repeat(450_000);
        for (body, fault) in [
            (format!(r#"{{"{long}":1}}"#), "expected one of `epoch`"),
            (format!(r#"{{"epoch":"{long}"}}"#), "epoch: invalid type"),
            (format!(r#"{{"labels":{{"{long}":"","{long}":""}}}}"#), "duplicate field"),
        ] {
            let (_, detail) = decode_error::<BeginRequest>(&body);
            assert!(detail.len() < 600 && detail.contains(fault), "{detail}");
        }
        let problem = Problem::new(Code::InvalidArgument, format!("start {long} remedy"));
        assert!(
            problem.detail.len() < 2100 && problem.detail.starts_with("start") && problem.detail.ends_with("remedy")
        );
    }

    #[test]
    fn a_payload_over_64_kib_is_too_large_not_malformed() {
        let body = |bytes: usize| {
            let payload = crate::value::Payload::new(vec![7; bytes]);
            serde_json::to_vec(&PrepareRequest { payload: Some(payload), ..Default::default() }).unwrap()
        };
        assert!(decode_body::<PrepareRequest>(&body(65_536)).is_ok());
        let problem = decode_body::<PrepareRequest>(&body(65_537)).unwrap_err();
        assert_eq!(problem.code, Code::TooLarge);
    }
}
