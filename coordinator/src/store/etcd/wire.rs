//! The JSON encoding of transactions for etcd's gRPC gateway.
//!
//! Keys and values are in base64, and 64-bit numbers are strings. A response omits fields that are `false`, 0 or empty.
//! The names of the deserialized types appear in error messages, so renaming one changes the output.
//!
//! A `Txn`'s `then` and `otherwise` are etcd's `success` and `failure`.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ratified_cluster::etcd::{Compare, KeyRange, Op, OpResult, RangeResult, Revision, Txn, TxnResponse};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, IgnoredAny},
};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Base64(pub(super) Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Base64 contains no JSON escapes, so the string can be borrowed from the input.
        let text = <&str>::deserialize(deserializer)?;
        STANDARD.decode(text).map(|bytes| Self(bytes.into())).map_err(D::Error::custom)
    }
}

/// A 64-bit number that is encoded as a decimal string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Int64(pub(super) i64);

impl Int64 {
    /// Converts a field that is never negative. A negative value gives 0.
    pub(super) fn as_u64(self) -> u64 {
        u64::try_from(self.0).unwrap_or_default()
    }
}

impl From<u64> for Int64 {
    fn from(number: u64) -> Self {
        Self(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl Serialize for Int64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Int64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&str>::deserialize(deserializer)?;
        text.parse().map(Self).map_err(D::Error::custom)
    }
}

#[derive(Serialize)]
struct TxnBody<'a> {
    compare: Vec<CompareBody<'a>>,
    success: Vec<OpBody<'a>>,
    failure: Vec<OpBody<'a>>,
}

#[derive(Serialize)]
#[serde(tag = "target", rename_all = "UPPERCASE")]
enum CompareBody<'a> {
    Value { result: &'static str, key: Base64Ref<'a>, value: Base64Ref<'a> },
    Create { result: &'static str, key: Base64Ref<'a>, create_revision: Int64 },
}

#[derive(Serialize)]
enum OpBody<'a> {
    #[serde(rename = "request_put")]
    Put {
        key: Base64Ref<'a>,
        value: Base64Ref<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<Int64>,
    },
    #[serde(rename = "request_delete_range")]
    DeleteRange {
        key: Base64Ref<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        range_end: Option<Base64Ref<'a>>,
    },
    #[serde(rename = "request_range")]
    Range {
        key: Base64Ref<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        range_end: Option<Base64Ref<'a>>,
        limit: Int64,
        revision: Int64,
    },
}

struct Base64Ref<'a>(&'a [u8]);

impl Serialize for Base64Ref<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(self.0))
    }
}

fn compare_body(compare: &Compare) -> CompareBody<'_> {
    // A key's `create_revision` is 0 exactly if the key does not exist.
    let compare_create_revision =
        |key, result| CompareBody::Create { result, key: Base64Ref(key), create_revision: Int64(0) };
    match compare {
        Compare::Equals(key, value) => {
            CompareBody::Value { result: "EQUAL", key: Base64Ref(key), value: Base64Ref(value) }
        }
        Compare::Present(key) => compare_create_revision(key, "GREATER"),
        Compare::Absent(key) => compare_create_revision(key, "EQUAL"),
    }
}

fn op_body(op: &Op) -> OpBody<'_> {
    match op {
        Op::Put { key, value, lease } => {
            OpBody::Put { key: Base64Ref(key), value: Base64Ref(value), lease: lease.map(|lease| Int64(lease.0)) }
        }
        Op::Delete(keys) => OpBody::DeleteRange { key: Base64Ref(&keys.from), range_end: range_end(keys) },
        Op::Range { keys, limit, at } => OpBody::Range {
            key: Base64Ref(&keys.from),
            range_end: range_end(keys),
            limit: u64::from(*limit).into(),
            revision: at.map_or(0, |revision| revision.0).into(),
        },
    }
}

fn range_end(keys: &KeyRange) -> Option<Base64Ref<'_>> {
    keys.to.as_ref().map(|to| Base64Ref(to))
}

/// Encodes the request body of a transaction. It cannot fail, because the body has only strings and numbers.
pub(super) fn encode(txn: &Txn) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&TxnBody {
        compare: txn.compares.iter().map(compare_body).collect(),
        success: txn.then.iter().map(op_body).collect(),
        failure: txn.otherwise.iter().map(op_body).collect(),
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Header {
    revision: Int64,
    cluster_id: String,
}

/// The parts common to all responses. A streaming call wraps its response in `result` or `error`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Envelope {
    header: Header,
    result: Option<Box<Self>>,
    error: Option<IgnoredAny>,
}

impl Envelope {
    pub(super) fn cluster_id(&self) -> Option<u64> {
        self.result.as_deref().unwrap_or(self).header.cluster_id.parse().ok()
    }

    pub(super) fn is_error(&self) -> bool {
        self.error.is_some()
    }
}

#[derive(Deserialize)]
struct ResponseBody {
    header: Header,
    #[serde(default)]
    succeeded: bool,
    #[serde(default)]
    responses: Vec<OpResponse>,
}

#[derive(Deserialize)]
enum OpResponse {
    #[serde(rename = "response_put")]
    Put(Ignored),
    #[serde(rename = "response_delete_range")]
    DeleteRange(Ignored),
    #[serde(rename = "response_range")]
    Range(RangeResponse),
}

#[derive(Deserialize)]
struct Ignored {}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RangeResponse {
    kvs: Vec<Pair>,
    more: bool,
}

#[derive(Deserialize)]
struct Pair {
    key: Base64,
    #[serde(default)]
    value: Base64,
}

/// Decodes the response to `txn`. After an error, the transaction's result is unknown.
pub(super) fn decode(txn: &Txn, body: &[u8]) -> Result<TxnResponse, String> {
    let body: ResponseBody =
        serde_json::from_slice(body).map_err(|error| format!("cannot parse the transaction response: {error}"))?;
    let ops = if body.succeeded { &txn.then } else { &txn.otherwise };
    let results: Vec<_> = body.responses.into_iter().map(op_result).collect();
    let matches_request =
        results.len() == ops.len() && results.iter().zip(ops).all(|(result, op)| is_result_of(result, op));
    if !matches_request || body.header.revision.0 <= 0 {
        return Err("the response does not match the transaction".to_owned());
    }
    Ok(TxnResponse { revision: Revision(body.header.revision.as_u64()), succeeded: body.succeeded, results })
}

fn op_result(response: OpResponse) -> OpResult {
    match response {
        OpResponse::Put(_) => OpResult::Put,
        OpResponse::DeleteRange(_) => OpResult::Deleted,
        OpResponse::Range(range) => {
            let pairs = range.kvs.into_iter().map(|pair| (pair.key.0, pair.value.0)).collect();
            OpResult::Found(RangeResult { pairs, more: range.more })
        }
    }
}

fn is_result_of(result: &OpResult, op: &Op) -> bool {
    matches!(
        (result, op),
        (OpResult::Put, Op::Put { .. }) | (OpResult::Deleted, Op::Delete(_)) | (OpResult::Found(_), Op::Range { .. })
    )
}

#[cfg(test)]
mod tests {
    use ratified_cluster::etcd::LeaseId;
    use serde_json::{Value, json};

    use super::*;

    fn txn() -> Txn {
        let range = KeyRange { from: "a".into(), to: Some("b".into()) };
        Txn {
            compares: vec![
                Compare::Equals("a".into(), "x".into()),
                Compare::Present("a".into()),
                Compare::Absent("b".into()),
            ],
            then: vec![
                Op::put("a".into(), "y".into()),
                Op::Put { key: "b".into(), value: "z".into(), lease: Some(LeaseId(-7)) },
                Op::Delete(KeyRange::one("c".into())),
            ],
            otherwise: vec![Op::get("a".into()), Op::Range { keys: range, limit: 5, at: Some(Revision(9)) }],
        }
    }

    #[test]
    fn transaction_is_encoded_in_the_gateways_format() {
        let body: Value = serde_json::from_slice(&encode(&txn()).unwrap()).unwrap();
        // In base64, `YQ==`, `Yg==` and `Yw==` are the keys a, b and c. `eA==`, `eQ==` and `eg==` are x, y and z.
        let expected = json!({
            "compare": [
                {"target": "VALUE", "result": "EQUAL", "key": "YQ==", "value": "eA=="},
                {"target": "CREATE", "result": "GREATER", "key": "YQ==", "create_revision": "0"},
                {"target": "CREATE", "result": "EQUAL", "key": "Yg==", "create_revision": "0"},
            ],
            "success": [
                {"request_put": {"key": "YQ==", "value": "eQ=="}},
                {"request_put": {"key": "Yg==", "value": "eg==", "lease": "-7"}},
                {"request_delete_range": {"key": "Yw=="}},
            ],
            "failure": [
                {"request_range": {"key": "YQ==", "limit": "0", "revision": "0"}},
                {"request_range": {"key": "YQ==", "range_end": "Yg==", "limit": "5", "revision": "9"}},
            ],
        });
        assert_eq!(body, expected);
    }

    #[test]
    fn omitted_response_fields_decode_as_false_or_empty() {
        // The response omits `succeeded`, so it holds the results of the two reads in `otherwise`. The first omits all
        // its fields, and the second omits the value of its key.
        let range =
            r#"{"response_range":{"header":{"revision":"7"},"kvs":[{"key":"YQ==","version":"1"}],"more":true}}"#;
        let body = format!(
            r#"{{"header":{{"cluster_id":"1","revision":"7"}},"responses":[{{"response_range":{{}}}},{range}]}}"#
        );
        let response = decode(&txn(), body.as_bytes()).unwrap();
        let found = RangeResult { pairs: vec![("a".into(), Bytes::new())], more: true };
        let results = vec![OpResult::Found(RangeResult::default()), OpResult::Found(found)];
        assert_eq!(response, TxnResponse { revision: Revision(7), succeeded: false, results });
    }

    #[test]
    fn mismatched_or_malformed_response_is_rejected() {
        let mismatch = Err("the response does not match the transaction".to_owned());
        // In order: no results, too few results, results of the wrong kind, and no revision.
        let responses = [
            r#"{"header":{"revision":"7"}}"#,
            r#"{"header":{"revision":"7"},"succeeded":true,"responses":[{"response_put":{}}]}"#,
            r#"{"header":{"revision":"7"},"responses":[{"response_put":{}},{"response_put":{}}]}"#,
            r#"{"header":{},"responses":[{"response_range":{}},{"response_range":{}}]}"#,
        ];
        for response in responses {
            assert_eq!(decode(&txn(), response.as_bytes()), mismatch, "{response}");
        }
        for response in ["", "{}", "<html>", r#"{"header":{"revision":7}}"#] {
            assert!(
                decode(&txn(), response.as_bytes()).unwrap_err().starts_with("cannot parse the transaction response: ")
            );
        }
    }
}
