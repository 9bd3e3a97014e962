//! Batch requests, which run many operations in one durable write.
//!
//! An *operation*, also called an *item*, is one flat JSON object: `op`, `txnId`, and the fields of the equivalent
//! single request. Each belongs to a *client*: a named writer, like Kafka's transactional id. There are two kinds of
//! batch:
//!
//! * A [`BatchRequest`] is for one client (`POST /v1/clients/{name}/batch`).
//! * A [`ManyRequest`] is for many clients, and names one in each operation (`POST /v1/batch`).
//!
//! A parse error is a `Problem`, the protocol's error response.

use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{
    AbortRequest, AckRequest, BeginRequest, CommitRequest, EmptyRequest, PrepareRequest, RequestBody, batch_fast_path,
    decode::{MAX_NAME_BYTES, decode_value},
    decode_body,
};
use crate::{
    escaped::shortened,
    ids::{ClientName, ParticipantName, TxnId},
    json::{Strict, TOO_LARGE, bounded_vec},
    response::{Code, Problem},
};

/// The maximum number of operations in a batch.
pub const MAX_BATCH_OPERATIONS: usize = 1000;
/// The maximum size of a batch body, in bytes.
pub const MAX_BATCH_BYTES: usize = 8 * 1024 * 1024;

/// A single-client batch. [`BatchItem::parse`] parses each operation separately, so a malformed one does not invalidate
/// the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BatchRequest {
    /// The operations, not yet parsed. A batch has at most 1000.
    #[serde(deserialize_with = "deserialize_operations")]
    pub operations: Vec<Value>,
    /// Whether the batch stops at the first operation that fails; true when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
}

impl BatchRequest {
    /// Creates a batch of these items. If `ordered` is true, the batch stops at the first one that fails.
    pub fn new(items: &[BatchItem], ordered: bool) -> Self {
        Self { operations: items.iter().map(BatchItem::to_value).collect(), ordered: Some(ordered) }
    }

    /// Returns whether the batch stops at the first operation whose status is not 2xx.
    pub fn is_ordered(&self) -> bool {
        self.ordered.unwrap_or(true)
    }
}

/// A multi-client batch. [`ManyItem::parse`] parses each operation separately.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ManyRequest {
    /// The operations, not yet parsed. A batch has at most 1000.
    #[serde(deserialize_with = "deserialize_operations")]
    pub operations: Vec<Value>,
}

impl ManyRequest {
    /// Creates a batch of these items.
    pub fn new(items: &[ManyItem]) -> Self {
        Self { operations: items.iter().map(ManyItem::to_value).collect() }
    }
}

/// Deserializes at most [`MAX_BATCH_OPERATIONS`] operations, and rejects a duplicate key at any depth.
fn deserialize_operations<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Value>, D::Error> {
    let error = format!("{TOO_LARGE}the items exceed the limit of {MAX_BATCH_OPERATIONS}; split the batch");
    let operations: Vec<Strict> = bounded_vec(deserializer, MAX_BATCH_OPERATIONS, &error)?;
    Ok(operations.into_iter().map(|Strict(value)| value).collect())
}

/// One operation of a multi-client batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManyItem {
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The operation.
    pub item: BatchItem,
}

impl ManyItem {
    /// Parses a request body into one result per operation.
    ///
    /// # Errors
    /// The body is not a [`ManyRequest`]; see [`decode_body`].
    pub fn parse_all(body: &[u8]) -> Result<Vec<Result<Self, Problem>>, Problem> {
        if let Some(items) = batch_fast_path::try_parse_operations(body) {
            return Ok(items);
        }
        // The fast path cannot describe an error. The general parser reports it for the body or for each operation.
        let request = decode_body::<ManyRequest>(body)?;
        Ok(request.operations.into_iter().map(Self::parse).collect())
    }

    /// Parses one operation.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` naming the field, or `TOO_LARGE`.
    pub fn parse(value: Value) -> Result<Self, Problem> {
        let mut fields = into_object(value)?;
        let client_name = take_required(&mut fields, "clientName")?;
        Ok(Self { client_name, item: BatchItem::from_fields(fields)? })
    }

    fn to_value(&self) -> Value {
        let mut fields = self.item.to_fields();
        fields.insert("clientName".to_owned(), self.client_name.to_string().into());
        Value::Object(fields)
    }
}

/// One operation of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchItem {
    /// The transaction id.
    pub txn_id: TxnId,
    /// The operation.
    pub op: BatchOp,
}

/// A batch operation, with the body of the equivalent single request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOp {
    /// Begin a transaction.
    Begin(BeginRequest),
    /// Prepare a transaction.
    Prepare(PrepareRequest),
    /// Commit, without waiting for acknowledgements.
    Commit(CommitRequest),
    /// Abort, without waiting for acknowledgements.
    Abort(AbortRequest),
    /// Acknowledge the outcome as this participant.
    Ack(ParticipantName, AckRequest),
    /// Fetch the current state.
    Get,
}

impl BatchItem {
    /// Parses one operation.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` naming the field, or `TOO_LARGE`.
    pub fn parse(value: Value) -> Result<Self, Problem> {
        Self::from_fields(into_object(value)?)
    }

    fn from_fields(mut fields: Map<String, Value>) -> Result<Self, Problem> {
        let op: String = take_required(&mut fields, "op")?;
        let txn_id: TxnId = take_required(&mut fields, "txnId")?;
        let op = match op.as_str() {
            "begin" => BatchOp::Begin(parse_body(fields)?),
            "prepare" => BatchOp::Prepare(parse_body(fields)?),
            "commit" => BatchOp::Commit(parse_body(fields)?),
            "abort" => BatchOp::Abort(parse_body(fields)?),
            "ack" => {
                let participant = take_required(&mut fields, "participant")?;
                BatchOp::Ack(participant, parse_body(fields)?)
            }
            "get" => {
                // `get` has no body, so any remaining field is an error.
                parse_body::<EmptyRequest>(fields)?;
                BatchOp::Get
            }
            other => {
                let other = shortened(other, MAX_NAME_BYTES);
                let detail = format!("op: `{other}` is not one of begin, prepare, commit, abort, ack, get");
                return Err(Problem::new(Code::InvalidArgument, detail));
            }
        };
        Ok(Self { txn_id, op })
    }

    fn to_value(&self) -> Value {
        Value::Object(self.to_fields())
    }

    fn to_fields(&self) -> Map<String, Value> {
        let (name, participant, body) = match &self.op {
            BatchOp::Begin(body) => ("begin", None, serde_json::to_value(body)),
            BatchOp::Prepare(body) => ("prepare", None, serde_json::to_value(body)),
            BatchOp::Commit(body) => ("commit", None, serde_json::to_value(body)),
            BatchOp::Abort(body) => ("abort", None, serde_json::to_value(body)),
            BatchOp::Ack(participant, body) => ("ack", Some(participant), serde_json::to_value(body)),
            BatchOp::Get => ("get", None, serde_json::to_value(EmptyRequest {})),
        };
        // Every body is a struct of plain fields, so it always serializes to an object.
        let mut fields = match body {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        fields.insert("op".to_owned(), name.into());
        fields.insert("txnId".to_owned(), self.txn_id.to_string().into());
        if let Some(participant) = participant {
            fields.insert("participant".to_owned(), participant.to_string().into());
        }
        fields
    }
}

fn into_object(operation: Value) -> Result<Map<String, Value>, Problem> {
    match operation {
        Value::Object(fields) => Ok(fields),
        _ => Err(Problem::new(Code::InvalidArgument, "operation: must be a JSON object")),
    }
}

fn take_required<T: DeserializeOwned>(fields: &mut Map<String, Value>, name: &'static str) -> Result<T, Problem> {
    let value = fields.remove(name).filter(|v| !v.is_null());
    let value = value.ok_or_else(|| Problem::new(Code::InvalidArgument, format!("{name}: missing")))?;
    serde_json::from_value(value).map_err(|e| Problem::new(Code::InvalidArgument, format!("{name}: {e}")))
}

fn parse_body<T: RequestBody>(fields: Map<String, Value>) -> Result<T, Problem> {
    decode_value(Value::Object(fields))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ids::Epoch, txn_state::Outcome};

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    #[test]
    fn every_operation_round_trips() {
        let txn_id: TxnId = ID.parse().unwrap();
        let epoch = Some(Epoch::new(3));
        let ops = [
            BatchOp::Begin(BeginRequest { epoch, ..Default::default() }),
            BatchOp::Prepare(PrepareRequest { epoch, ..Default::default() }),
            BatchOp::Commit(CommitRequest::default()),
            BatchOp::Abort(AbortRequest { epoch }),
            BatchOp::Ack("p".parse().unwrap(), AckRequest { outcome: Outcome::Committed }),
            BatchOp::Get,
        ];
        let items: Vec<_> = ops.into_iter().map(|op| BatchItem { txn_id, op }).collect();
        let wire = serde_json::to_vec(&BatchRequest::new(&items, false)).unwrap();
        let request = decode_body::<BatchRequest>(&wire).unwrap();
        assert!(!request.is_ordered());
        let parsed: Result<Vec<_>, _> = request.operations.into_iter().map(BatchItem::parse).collect();
        assert_eq!(parsed.unwrap(), items);
    }

    #[test]
    fn a_malformed_item_names_its_field() {
        for (item, detail) in [
            (json!(5), "operation: must be a JSON object"),
            (json!({"txnId": ID}), "op: missing"),
            (json!({"op": "get"}), "txnId: missing"),
            (json!({"op": "get", "txnId": "x"}), "txnId: must be a UUIDv7"),
            (json!({"op": "fly", "txnId": ID}), "op: `fly` is not one of"),
            (json!({"op": "get", "txnId": ID, "epoch": 1}), "epoch: unknown field"),
            (json!({"op": "ack", "txnId": ID, "outcome": "COMMITTED"}), "participant: missing"),
            (json!({"op": "begin", "txnId": ID, "timeoutMs": 0}), "timeoutMs: must be"),
        ] {
            let problem = BatchItem::parse(item.clone()).unwrap_err();
            assert_eq!(problem.code, Code::InvalidArgument, "{item}");
            assert!(problem.detail.starts_with(detail), "{item}: {}", problem.detail);
        }
    }

    #[test]
    fn multi_client_item_requires_a_client_name() {
        let txn_id: TxnId = ID.parse().unwrap();
        let item = BatchItem { txn_id, op: BatchOp::Get };
        let items = [ManyItem { client_name: "job.7".parse().unwrap(), item }];
        let wire = serde_json::to_vec(&ManyRequest::new(&items)).unwrap();
        let expected = json!({"operations": [{"clientName": "job.7", "op": "get", "txnId": ID}]});
        assert_eq!(serde_json::from_slice::<Value>(&wire).unwrap(), expected);
        let parsed: Result<Vec<_>, _> = ManyItem::parse_all(&wire).unwrap().into_iter().collect();
        assert_eq!(parsed.unwrap(), items);
        for (operation, detail) in [
            (json!([]), "operation: must be a JSON object"),
            (json!({"op": "get", "txnId": ID}), "clientName: missing"),
            (json!({"clientName": "a/b", "op": "get", "txnId": ID}), "clientName: must be"),
            (json!({"clientName": "job.7", "txnId": ID}), "op: missing"),
        ] {
            let problem = ManyItem::parse(operation.clone()).unwrap_err();
            assert_eq!(problem.code, Code::InvalidArgument, "{operation}");
            assert!(problem.detail.starts_with(detail), "{operation}: {}", problem.detail);
        }
        let problem = decode_body::<ManyRequest>(br#"{"operations":[],"ordered":true}"#).unwrap_err();
        assert!(problem.detail.starts_with("ordered: unknown field"), "{}", problem.detail);
    }

    #[test]
    fn fast_path_and_general_parser_return_the_same_operations() {
        let variants = [
            r#""op":"begin","epoch":3,"timeoutMs":5,"participants":["p"],"labels":{"a":"b"}"#,
            r#""op":"prepare","epoch":null,"payload":"AAE=","checkpointId":7"#,
            r#""op":"commit""#,
            r#""op":"abort","epoch":3"#,
            r#""op":"ack","participant":"p","outcome":"ABORTED""#,
            // `get`, with spaces and a JSON escape for the letter `e`.
            r#" "op" : "g\u0065t" "#,
        ];
        let with_ids = |op: &&str| format!(r#"{{"clientName":"job.7","txnId":"{ID}",{op}}}"#);
        let valid: Vec<_> = variants.iter().map(with_ids).collect();
        let parse_batch = |operations: &[String]| {
            ManyItem::parse_all(format!(r#"{{"operations":[{}]}}"#, operations.join(",")).as_bytes())
        };
        let alone: Vec<_> = valid.iter().flat_map(|one| parse_batch(std::slice::from_ref(one)).unwrap()).collect();
        assert!(alone.iter().all(Result::is_ok), "{alone:?}");
        // The malformed operation `{}` forces the whole body through the general parser.
        let with_malformed = parse_batch(&[valid.clone(), vec!["{}".to_owned()]].concat()).unwrap();
        assert_eq!(with_malformed[..6], alone);
        assert_eq!(with_malformed[6].as_ref().unwrap_err().detail, "clientName: missing");
        for duplicate in [r#"{"op":"get","op":"get"}"#, r#"{"labels":{"a":"1","a":"2"}}"#] {
            assert!(
                parse_batch(&[duplicate.to_owned()]).unwrap_err().detail.contains("duplicate field"),
                "{duplicate}"
            );
        }
        assert!(ManyItem::parse_all(b"[[]]").is_err() && ManyItem::parse_all(br#"{"operations":[]} x"#).is_err());
    }

    #[test]
    fn malformed_operation_does_not_fail_the_others() {
        let with_ids = |fields: &str| format!(r#"{{"clientName":"job.7","txnId":"{ID}",{fields}}}"#);
        let payload = serde_json::to_string(&crate::Payload::new(vec![7; 65_537])).unwrap();
        for (operation, detail) in [
            (with_ids(r#""op":"commit","timeoutMs":null"#), "timeoutMs: unknown field"),
            (with_ids(r#""op":"get","epoch":null"#), "epoch: unknown field"),
            (with_ids(r#""op":"ack","participant":"p","outcome":null"#), "outcome: "),
            (with_ids(r#""op":null"#), "op: missing"),
            (with_ids(&format!(r#""op":"prepare","payload":{payload}"#)), "payload: 65537 bytes"),
            (format!(r#"["job.7","get","{ID}"]"#), "operation: must be a JSON object"),
        ] {
            let body = format!(r#"{{"operations":[{operation},{}]}}"#, with_ids(r#""op":"get""#));
            let results = ManyItem::parse_all(body.as_bytes()).unwrap();
            let problem = results[0].as_ref().unwrap_err();
            assert!(problem.detail.starts_with(detail), "{}", problem.detail);
            assert!(results[1].is_ok());
        }
    }

    #[test]
    fn batch_accepts_at_most_a_thousand_operations() {
        let body = |n: usize| serde_json::to_vec(&json!({"operations": vec![json!({}); n]})).unwrap();
        assert!(decode_body::<BatchRequest>(&body(1000)).is_ok_and(|b| b.is_ordered()));
        assert_eq!(decode_body::<BatchRequest>(&body(1001)).unwrap_err().code, Code::TooLarge);
        assert!(decode_body::<ManyRequest>(&body(1000)).is_ok());
        assert_eq!(decode_body::<ManyRequest>(&body(1001)).unwrap_err().code, Code::TooLarge);
        assert_eq!(ManyItem::parse_all(&body(1001)).unwrap_err().code, Code::TooLarge);
    }

    #[test]
    fn parsing_stops_at_a_limit() {
        let get = format!(r#"{{"clientName":"c","op":"get","txnId":"{ID}"}},"#);
        let too_many = "the items exceed the limit of 1000; split the batch";
        let too_large = "it has more values than any valid operation; correct it";
        for (operations, reason) in [
            ("0,".repeat(1001), too_many),
            (get.repeat(1001), too_many),
            (format!("[{}", "0,".repeat(500)), too_large),
            (format!("[{}", "{},".repeat(40)), too_large),
        ] {
            // The end of the body is malformed, which the parser never finds out.
            let problem = ManyItem::parse_all(format!(r#"{{"operations":[{operations}?"#).as_bytes()).unwrap_err();
            assert_eq!(problem.code, Code::TooLarge, "{problem}");
            assert!(problem.detail.starts_with("operations") && problem.detail.ends_with(reason), "{problem}");
        }
    }

    #[test]
    fn an_operation_just_above_a_limit_of_its_own_fails_alone() {
        let begin = |participants: usize, labels: usize| {
            let participants: Vec<_> = (0..participants).map(|n| format!("p{n}")).collect();
            let labels: Map<_, _> = (0..labels).map(|n| (n.to_string(), json!(""))).collect();
            json!({"clientName": "c", "op": "begin", "txnId": ID, "participants": participants, "labels": labels})
        };
        let body = json!({"operations": [begin(100, 16), begin(101, 0), begin(300, 0), begin(0, 17), begin(0, 300)]});
        let results = ManyItem::parse_all(body.to_string().as_bytes()).unwrap();
        assert!(results[0].is_ok());
        for (result, field) in results[1..].iter().zip(["participants", "participants", "labels", "labels"]) {
            let detail = &result.as_ref().unwrap_err().detail;
            assert!(detail.starts_with(&format!("{field}: must be at most")), "{detail}");
        }
    }
}
