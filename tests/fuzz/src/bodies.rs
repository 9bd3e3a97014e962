//! Fuzzes the coordinator's decoders of JSON request bodies, including the operations inside a batch request.

use std::fmt::Debug;

use ratified_protocol::{
    AcceptRequest, AckRequest, BatchItem, BatchRequest, BeginRequest, CommitRequest, EmptyRequest, EpochRequest,
    ForgetRequest, ManyItem, ManyRequest, OpenRequest, PrepareRequest, ReinstateRequest, RequestBody, ResolveRequest,
    RetireRequest, decode_body,
};
use serde::Serialize;
use serde_json::Value;

/// Decodes the input as the body of each type of request.
pub fn bodies(data: &[u8]) {
    check_body::<OpenRequest>(data);
    check_body::<BeginRequest>(data);
    check_body::<EpochRequest>(data);
    check_body::<PrepareRequest>(data);
    check_body::<CommitRequest>(data);
    check_body::<AckRequest>(data);
    check_body::<ResolveRequest>(data);
    check_body::<AcceptRequest>(data);
    check_body::<ForgetRequest>(data);
    check_body::<RetireRequest>(data);
    check_body::<ReinstateRequest>(data);
    check_body::<EmptyRequest>(data);
    check_client_batch(data);
    check_multi_client_batch(data);
}

/// Checks a batch of one client's operations. The batch keeps them as raw JSON, which need not survive a round trip: a
/// number such as 1e20, which no operation accepts, may change. So this compares only the parsed operations.
fn check_client_batch(data: &[u8]) {
    let Ok(decoded) = decode_body::<BatchRequest>(data) else { return };
    check_unknown_field_is_rejected::<BatchRequest>(data);
    for operation in decoded.operations {
        check_batch_item(operation);
    }
}

/// Checks that the single-pass parser of a multi-client batch agrees with parsing each operation separately.
fn check_multi_client_batch(data: &[u8]) {
    let Ok(decoded) = ManyItem::parse_all(data) else { return };
    let request = decode_body::<ManyRequest>(data).expect("both parsers accept the body");
    assert_eq!(decoded, request.operations.into_iter().map(ManyItem::parse).collect::<Vec<_>>());
}

fn check_body<T: RequestBody + Serialize + PartialEq + Debug>(data: &[u8]) {
    let Ok(decoded) = decode_body::<T>(data) else { return };
    let encoded = serde_json::to_vec(&decoded).expect("a decoded value encodes");
    assert_eq!(decode_body::<T>(&encoded).expect("an encoded value decodes"), decoded);
    check_unknown_field_is_rejected::<T>(data);
}

/// Adds an unknown field to an accepted body, which must be either an object or empty.
fn check_unknown_field_is_rejected<T: RequestBody>(data: &[u8]) {
    if let Ok(Value::Object(mut fields)) = serde_json::from_slice(data) {
        fields.insert("no such member".to_owned(), Value::Null);
        let extended = serde_json::to_vec(&fields).expect("JSON");
        assert!(decode_body::<T>(&extended).is_err(), "an unknown field was accepted");
    } else {
        assert!(data.is_empty(), "JSON that is not an object was accepted");
    }
}

fn check_batch_item(value: Value) {
    let Ok(decoded) = BatchItem::parse(value.clone()) else { return };
    let encoded = BatchRequest::new(std::slice::from_ref(&decoded), true).operations.remove(0);
    assert_eq!(BatchItem::parse(encoded).expect("an encoded value decodes"), decoded);
    let Value::Object(mut fields) = value else { panic!("JSON that is not an object was accepted") };
    fields.insert("no such member".to_owned(), Value::Null);
    assert!(BatchItem::parse(Value::Object(fields)).is_err(), "an unknown field was accepted");
}

/// Returns valid request bodies. Each batch also appears in its multi-client form.
pub fn body_seeds() -> Vec<Vec<u8>> {
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
    let texts = [
        r#"{"incarnation":"6ba7b810-9dad-41d1-80b4-00c04fd430c8","owner":"host:1","create":true}"#.to_owned(),
        r#"{"epoch":8,"timeoutMs":60000,"requirePrepare":true,"participants":["a.0","b"],"labels":{"job":"x"}}"#
            .to_owned(),
        r#"{"epoch":8,"checkpointId":42,"payload":"aGFuZGxl","preparedTimeoutMs":5}"#.to_owned(),
        r#"{"epoch":8,"checkpointId":42,"payload":"aGFuZGxlIQ=="}"#.to_owned(),
        r#"{"epoch":8}"#.to_owned(),
        r#"{"outcome":"COMMITTED"}"#.to_owned(),
        r#"{"outcome":"ABORT","reason":"why","actor":"who"}"#.to_owned(),
        r#"{"reason":"why"}"#.to_owned(),
        "{}".to_owned(),
        String::new(),
        format!(
            "{{\"operations\":[{{\"op\":\"begin\",\"txnId\":\"{id}\",\"epoch\":1,\"participants\":[\"p\"]}},\
             {{\"op\":\"prepare\",\"txnId\":\"{id}\",\"epoch\":1,\"payload\":\"aGk=\"}},{{\"op\":\"ack\",\
             \"txnId\":\"{id}\",\"participant\":\"p\",\"outcome\":\"COMMITTED\"}},{{\"op\":\"get\",\
             \"txnId\":\"{id}\"}}],\"ordered\":false}}"
        ),
        format!(
            "{{\"operations\":[{{\"op\":\"commit\",\"txnId\":\"{id}\",\"checkpointId\":7}},{{\"op\":\"abort\",\
             \"txnId\":\"{id}\",\"epoch\":2}}]}}"
        ),
    ];
    let with_client_names = texts.clone().map(|text| text.replace(r#"{"op""#, r#"{"clientName":"a.0","op""#));
    texts.into_iter().chain(with_client_names).map(String::into_bytes).collect()
}
