//! Parses a valid multi-client batch in a single pass.
//!
//! Most batches are valid. If anything is wrong, this parser only returns `None`. `ManyItem::parse_all` then parses the
//! body again through `serde_json::Value`, which reports the exact error but costs several times as much. The two
//! parsers must return the same operations for any body that this one accepts.
//!
//! Each operation is first deserialized into `Members`, which has the fields (in JSON terms, members) of every kind of
//! operation. `into_item` then takes out the fields that belong to this kind, and builds a `ManyItem`: the operation
//! with its client's name. A field that is left over makes the operation invalid.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor, value::MapAccessDeserializer},
};

use super::{
    AbortRequest, AckRequest, BatchItem, BatchOp, BeginRequest, CommitRequest, MAX_BATCH_OPERATIONS, ManyItem,
    PrepareRequest, RequestBody as _,
};
use crate::{
    check_back::CheckBack,
    ids::{CheckpointId, ClientName, Epoch, ParticipantName, TxnId},
    json::bounded_vec,
    response::Problem,
    txn_state::Outcome,
    value::{Labels, ParticipantSet, Payload, TimeoutMs},
};

/// Returns the operations of a multi-client batch, all of them `Ok`, or `None` if anything is invalid.
pub(crate) fn try_parse_operations(body: &[u8]) -> Option<Vec<Result<ManyItem, Problem>>> {
    // Serde would also deserialize a struct from an array of its field values.
    let is_object = body.iter().find(|b| !b.is_ascii_whitespace()) == Some(&b'{');
    if !is_object {
        return None;
    }
    let batch = serde_json::from_slice::<Operations>(body).ok()?;
    Some(batch.operations.into_iter().map(|Operation(item)| item).collect())
}

/// The request body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Operations {
    #[serde(deserialize_with = "deserialize_operations")]
    operations: Vec<Operation>,
}

fn deserialize_operations<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Operation>, D::Error> {
    bounded_vec(deserializer, MAX_BATCH_OPERATIONS, &"too many operations")
}

/// One parsed operation, always `Ok`. It already has the layout that the caller needs, so that a batch of hundreds is
/// not copied into another vector.
struct Operation(Result<ManyItem, Problem>);

/// The fields of all kinds of operation together. `op` determines which of them are allowed.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Members<'a> {
    client_name: ClientName,
    op: &'a str,
    txn_id: TxnId,
    #[serde(default)]
    participant: Member<ParticipantName>,
    #[serde(default)]
    outcome: Member<Outcome>,
    #[serde(default)]
    epoch: Member<Epoch>,
    #[serde(default)]
    timeout_ms: Member<TimeoutMs>,
    #[serde(default)]
    require_prepare: Member<bool>,
    #[serde(default)]
    participants: Member<ParticipantSet>,
    #[serde(default)]
    labels: Member<Labels>,
    #[serde(default)]
    checkpoint_id: Member<CheckpointId>,
    #[serde(default)]
    payload: Member<Payload>,
    #[serde(default)]
    prepared_timeout_ms: Member<TimeoutMs>,
    #[serde(default)]
    check_back: Member<CheckBack>,
}

/// An optional field. `Option` is not enough: `null` means absent in a field that the operation has, but is an error
/// in a field that it does not have.
#[derive(Default)]
enum Member<T> {
    #[default]
    Absent,
    Null,
    Given(T),
}

impl<T> Member<T> {
    fn take(&mut self) -> Option<T> {
        match std::mem::take(self) {
            Self::Given(value) => Some(value),
            Self::Absent | Self::Null => None,
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Member<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(|value| value.map_or(Self::Null, Self::Given))
    }
}

impl Members<'_> {
    fn into_item(mut self) -> Option<ManyItem> {
        let op = match self.op {
            "begin" => BatchOp::Begin(BeginRequest {
                epoch: self.epoch.take(),
                timeout_ms: self.timeout_ms.take().unwrap_or_default(),
                require_prepare: self.require_prepare.take().unwrap_or_default(),
                participants: self.participants.take().unwrap_or_default(),
                labels: self.labels.take().unwrap_or_default(),
            }),
            "prepare" => BatchOp::Prepare(PrepareRequest {
                epoch: self.epoch.take(),
                checkpoint_id: self.checkpoint_id.take(),
                payload: self.payload.take(),
                prepared_timeout_ms: self.prepared_timeout_ms.take(),
                check_back: self.check_back.take(),
            }),
            "commit" => BatchOp::Commit(CommitRequest {
                epoch: self.epoch.take(),
                checkpoint_id: self.checkpoint_id.take(),
                payload: self.payload.take(),
            }),
            "abort" => BatchOp::Abort(AbortRequest { epoch: self.epoch.take() }),
            "ack" => BatchOp::Ack(self.participant.take()?, AckRequest { outcome: self.outcome.take()? }),
            "get" => BatchOp::Get,
            _ => return None,
        };
        match &op {
            BatchOp::Prepare(body) => body.check().ok()?,
            BatchOp::Commit(body) => body.check().ok()?,
            BatchOp::Begin(_) | BatchOp::Abort(_) | BatchOp::Ack(..) | BatchOp::Get => {}
        }
        if !self.are_all_fields_taken() {
            return None;
        }
        let Self { client_name, txn_id, .. } = self;
        Some(ManyItem { client_name, item: BatchItem { txn_id, op } })
    }

    fn are_all_fields_taken(&self) -> bool {
        // The pattern has no `..`, so that a new field cannot be forgotten here.
        matches!(
            self,
            Self {
                client_name: _,
                op: _,
                txn_id: _,
                participant: Member::Absent,
                outcome: Member::Absent,
                epoch: Member::Absent,
                timeout_ms: Member::Absent,
                require_prepare: Member::Absent,
                participants: Member::Absent,
                labels: Member::Absent,
                checkpoint_id: Member::Absent,
                payload: Member::Absent,
                prepared_timeout_ms: Member::Absent,
                check_back: Member::Absent,
            }
        )
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OperationVisitor)
    }
}

/// Accepts only a JSON object. The derived deserializer of `Members` would also accept an array of field values.
struct OperationVisitor;

impl<'de> Visitor<'de> for OperationVisitor {
    type Value = Operation;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
        let members = Members::deserialize(MapAccessDeserializer::new(fields))?;
        // `try_parse_operations` discards this error, so users never see its text.
        let item = members.into_item().ok_or_else(|| A::Error::custom("not in order"))?;
        Ok(Operation(Ok(item)))
    }
}
