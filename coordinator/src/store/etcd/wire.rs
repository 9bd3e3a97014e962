//! Transactions as etcd's JSON gateway speaks them: keys and values in base64, 64-bit numbers as text, and neither `false`
//! nor 0 nor anything empty in an answer.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ratified_cluster::etcd::{Compare, KeyRange, Op, OpResult, RangeResult, Revision, Txn, TxnResponse};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, IgnoredAny},
};

/// Bytes as the gateway takes and gives them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Base64(pub(super) Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Without escapes, which base64 has none of, text is not copied before it is read.
        let text = <&str>::deserialize(deserializer)?;
        STANDARD.decode(text).map(|bytes| Self(bytes.into())).map_err(D::Error::custom)
    }
}

/// A 64-bit number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Int64(pub(super) i64);

impl Int64 {
    /// Of something that is never less than 0.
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
    Value { result: &'static str, key: Text<'a>, value: Text<'a> },
    Create { result: &'static str, key: Text<'a>, create_revision: Int64 },
}

#[derive(Serialize)]
enum OpBody<'a> {
    #[serde(rename = "request_put")]
    Put {
        key: Text<'a>,
        value: Text<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<Int64>,
    },
    #[serde(rename = "request_delete_range")]
    DeleteRange {
        key: Text<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        range_end: Option<Text<'a>>,
    },
    #[serde(rename = "request_range")]
    Range {
        key: Text<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        range_end: Option<Text<'a>>,
        limit: Int64,
        revision: Int64,
    },
}

/// Bytes of somebody else's, on their way out.
struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(self.0))
    }
}

fn compare_body(compare: &Compare) -> CompareBody<'_> {
    let created = |key, result| CompareBody::Create { result, key: Text(key), create_revision: Int64(0) };
    match compare {
        Compare::Equals(key, value) => CompareBody::Value { result: "EQUAL", key: Text(key), value: Text(value) },
        Compare::Present(key) => created(key, "GREATER"),
        Compare::Absent(key) => created(key, "EQUAL"),
    }
}

fn op_body(op: &Op) -> OpBody<'_> {
    match op {
        Op::Put { key, value, lease } => {
            OpBody::Put { key: Text(key), value: Text(value), lease: lease.map(|lease| Int64(lease.0)) }
        }
        Op::Delete(keys) => OpBody::DeleteRange { key: Text(&keys.from), range_end: end_of(keys) },
        Op::Range { keys, limit, at } => OpBody::Range {
            key: Text(&keys.from),
            range_end: end_of(keys),
            limit: u64::from(*limit).into(),
            revision: at.map_or(0, |revision| revision.0).into(),
        },
    }
}

fn end_of(keys: &KeyRange) -> Option<Text<'_>> {
    keys.to.as_ref().map(|to| Text(to))
}

/// The body of a transaction.
///
/// # Errors
/// None that can happen: what is written are texts and numbers.
pub(super) fn encode(txn: &Txn) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&TxnBody {
        compare: txn.compares.iter().map(compare_body).collect(),
        success: txn.then.iter().map(op_body).collect(),
        failure: txn.otherwise.iter().map(op_body).collect(),
    })
}

/// What every answer begins with.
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
struct AnswerBody {
    header: Header,
    #[serde(default)]
    succeeded: bool,
    #[serde(default)]
    responses: Vec<OpAnswer>,
}

#[derive(Deserialize)]
enum OpAnswer {
    #[serde(rename = "response_put")]
    Put(Ignored),
    #[serde(rename = "response_delete_range")]
    DeleteRange(Ignored),
    #[serde(rename = "response_range")]
    Range(RangeAnswer),
}

#[derive(Deserialize)]
struct Ignored {}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RangeAnswer {
    kvs: Vec<Pair>,
    more: bool,
}

#[derive(Deserialize)]
struct Pair {
    key: Base64,
    #[serde(default)]
    value: Base64,
}

/// Reads the answer to a transaction.
///
/// # Errors
/// It is none, or not one to this transaction: nothing may be concluded from it.
pub(super) fn decode(txn: &Txn, body: &[u8]) -> Result<TxnResponse, String> {
    let body: AnswerBody =
        serde_json::from_slice(body).map_err(|e| format!("cannot parse the transaction response: {e}"))?;
    let asked = if body.succeeded { &txn.then } else { &txn.otherwise };
    let results: Vec<_> = body.responses.into_iter().map(result_of).collect();
    let fits = results.len() == asked.len() && results.iter().zip(asked).all(|(result, op)| belongs(result, op));
    if !fits || body.header.revision.0 <= 0 {
        return Err("the response does not match the transaction".to_owned());
    }
    Ok(TxnResponse { revision: Revision(body.header.revision.as_u64()), succeeded: body.succeeded, results })
}

fn result_of(answer: OpAnswer) -> OpResult {
    match answer {
        OpAnswer::Put(_) => OpResult::Put,
        OpAnswer::DeleteRange(_) => OpResult::Deleted,
        OpAnswer::Range(range) => {
            let pairs = range.kvs.into_iter().map(|pair| (pair.key.0, pair.value.0)).collect();
            OpResult::Found(RangeResult { pairs, more: range.more })
        }
    }
}

fn belongs(result: &OpResult, op: &Op) -> bool {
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
    fn a_transaction_is_written_as_the_gateway_reads_it() {
        let body: Value = serde_json::from_slice(&encode(&txn()).unwrap()).unwrap();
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
    fn an_answer_says_nothing_about_what_is_false_or_empty() {
        let range =
            r#"{"response_range":{"header":{"revision":"7"},"kvs":[{"key":"YQ==","version":"1"}],"more":true}}"#;
        let body = format!(
            r#"{{"header":{{"cluster_id":"1","revision":"7"}},"responses":[{{"response_range":{{}}}},{range}]}}"#
        );
        let answer = decode(&txn(), body.as_bytes()).unwrap();
        let found = RangeResult { pairs: vec![("a".into(), Bytes::new())], more: true };
        let results = vec![OpResult::Found(RangeResult::default()), OpResult::Found(found)];
        assert_eq!(answer, TxnResponse { revision: Revision(7), succeeded: false, results });
    }

    #[test]
    fn what_does_not_fit_the_question_is_no_answer() {
        let other = Err("the response does not match the transaction".to_owned());
        let answers = [
            r#"{"header":{"revision":"7"}}"#,
            r#"{"header":{"revision":"7"},"succeeded":true,"responses":[{"response_put":{}}]}"#,
            r#"{"header":{"revision":"7"},"responses":[{"response_put":{}},{"response_put":{}}]}"#,
            r#"{"header":{},"responses":[{"response_range":{}},{"response_range":{}}]}"#,
        ];
        for answer in answers {
            assert_eq!(decode(&txn(), answer.as_bytes()), other, "{answer}");
        }
        for answer in ["", "{}", "<html>", r#"{"header":{"revision":7}}"#] {
            assert!(
                decode(&txn(), answer.as_bytes()).unwrap_err().starts_with("cannot parse the transaction response: ")
            );
        }
    }
}
