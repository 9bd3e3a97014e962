//! Builds the load's request bodies, and converts HTTP responses into the oracle's [`Response`].
//!
//! Each body depends only on the transaction's number and its owner. A retry therefore has the same parameters, and
//! every returned payload can be checked.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::{
    oracle::{Outcome, Request, Response, State},
    session::id,
};

/// Returns the payload of a transaction, in base64.
pub fn payload_of(txn: u64) -> String {
    STANDARD.encode(format!("payload of {txn}"))
}

/// Returns the body of `begin`. Every third transaction has a participant, and every fourth requires `prepare`.
pub fn begin_body(client: &str, txn: u64, epoch: u64) -> Value {
    let participants = if txn.is_multiple_of(3) { vec![client] } else { vec![] };
    json!({"epoch": epoch, "timeoutMs": 3_600_000, "requirePrepare": txn.is_multiple_of(4),
        "participants": participants,
        "labels": {"txn": txn.to_string()}})
}

/// Returns the body of `prepare`, which `commit` uses too.
pub fn prepare_body(txn: u64, epoch: Option<u64>) -> Value {
    json!({"epoch": epoch, "checkpointId": txn, "payload": payload_of(txn)})
}

/// Classifies a response. Returns an error if its body is invalid, or its error code is impossible for the request.
pub(crate) fn classify(request: Request, txn: u64, status: u16, body: &Value) -> Result<Response, String> {
    if (200..300).contains(&status) {
        return checked_state(txn, body).map(Response::Acknowledged);
    }
    let code = body["code"].as_str().unwrap_or_default();
    let rejected_with_state = || checked_state(txn, &body["txn"]).map(Response::Rejected);
    match code {
        "TXN_NOT_FOUND" => Ok(Response::Rejected(State::Absent)),
        "OUTCOME_EXPIRED" | "TXN_ID_TOO_OLD" => Ok(Response::Rejected(State::Expired)),
        "OUTCOME_COMMITTED" if request == Request::Abort => rejected_with_state(),
        "OUTCOME_ABORTED" if matches!(request, Request::Prepare | Request::Commit) => rejected_with_state(),
        "INVALID_TXN_STATE" if matches!(request, Request::Ack(_)) => rejected_with_state(),
        "TXN_NOT_PREPARED" if request == Request::Commit && txn.is_multiple_of(4) => rejected_with_state(),
        "FENCED" if !matches!(request, Request::Read | Request::Ack(_)) => Ok(Response::Fenced),
        _ if matches!(status, 429 | 503) => Ok(Response::Unknown),
        _ => Err(format!("unexpected error code {code} for this request")),
    }
}

/// Returns the state in a transaction's JSON, after checking its id, payload and end reason.
fn checked_state(txn: u64, body: &Value) -> Result<State, String> {
    let name = body["state"].as_str().unwrap_or_default();
    let state = State::parse(name).ok_or_else(|| format!("invalid state {name:?}"))?;
    if body["txnId"] != id(txn) {
        return Err("the response is for another transaction".to_owned());
    }
    match body["payload"].as_str() {
        Some(payload) if payload != payload_of(txn) => return Err("the payload differs".to_owned()),
        None if matches!(state, State::Prepared | State::Ending(Outcome::Committed))
            && !body["payloadOmitted"].is_boolean() =>
        {
            return Err("the payload is missing".to_owned());
        }
        _ => {}
    }
    if state.outcome().is_some() && !body["endReason"].is_string() {
        return Err("the outcome has no end reason".to_owned());
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(state: &str, payload: Value) -> Value {
        json!({"txnId": id(3), "state": state, "payload": payload, "endReason": "CLIENT"})
    }

    #[test]
    fn missing_or_wrong_payload_is_a_violation() {
        let valid = txn("PREPARED", json!(payload_of(3)));
        assert_eq!(classify(Request::Prepare, 3, 200, &valid), Ok(Response::Acknowledged(State::Prepared)));
        assert!(classify(Request::Prepare, 3, 200, &txn("PREPARED", json!(null))).is_err());
        assert!(classify(Request::Prepare, 3, 200, &txn("PREPARED", json!(payload_of(4)))).is_err());
        assert!(classify(Request::Prepare, 4, 200, &valid).is_err());
    }

    #[test]
    fn unexpected_error_code_is_a_violation() {
        let error_body = |code: &str| json!({"code": code, "txn": txn("ABORTED", json!(null))});
        let expected = Ok(Response::Rejected(State::Ended(Outcome::Aborted)));
        assert_eq!(classify(Request::Commit, 3, 409, &error_body("OUTCOME_ABORTED")), expected);
        assert!(classify(Request::Abort, 3, 409, &error_body("OUTCOME_ABORTED")).is_err());
        assert!(classify(Request::Begin, 3, 422, &error_body("TXN_ID_REUSED")).is_err());
        assert!(classify(Request::Read, 3, 409, &error_body("FENCED")).is_err());
        assert!(classify(Request::Read, 3, 500, &json!(null)).is_err());
        assert_eq!(classify(Request::Read, 3, 503, &error_body("STORAGE_UNAVAILABLE")), Ok(Response::Unknown));
    }
}
