//! The operations of a body that is in order, read in one pass.
//!
//! Most are. What is wrong with one that is not, is told by reading it again as values, which costs several times as much.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor, value::MapAccessDeserializer},
};

use super::{
    AbortRequest, AckRequest, BatchItem, BatchOp, BeginRequest, CommitRequest, ManyItem, PrepareRequest,
    RequestBody as _,
};
use crate::{
    check_back::CheckBack,
    ids::{CheckpointId, ClientName, Epoch, ParticipantName, TxnId},
    response::Problem,
    txn_state::Outcome,
    value::{Labels, ParticipantSet, Payload, TimeoutMs},
};

/// The operations of a body over many clients, none of them refused; nothing if it, or one of them, is not in order.
pub(crate) fn try_parse_operations(body: &[u8]) -> Option<Vec<Result<ManyItem, Problem>>> {
    // What is no object could be read as the members of one, without their names.
    let is_object = body.iter().find(|b| !b.is_ascii_whitespace()) == Some(&b'{');
    let read = is_object.then(|| serde_json::from_slice::<Operations>(body).ok()).flatten()?;
    Some(read.operations.into_iter().map(|Operation(item)| item).collect())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Operations {
    operations: Vec<Operation>,
}

/// As it is handed on: hundreds of them need not be moved from one form into the next.
struct Operation(Result<ManyItem, Problem>);

/// All members that operations have.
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

/// `null` is as good as nothing where a member may be, and as wrong as any value where it may not.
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
    fn item(mut self) -> Option<ManyItem> {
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
        let has_taken_all = self.has_none_left();
        let Self { client_name, txn_id, .. } = self;
        has_taken_all.then_some(ManyItem { client_name, item: BatchItem { txn_id, op } })
    }

    /// Whether no member is left that the call does not have.
    fn has_none_left(&self) -> bool {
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
        deserializer.deserialize_map(Object)
    }
}

/// Takes an object, and no list of what could be its members.
struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Operation;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        let item = Members::deserialize(MapAccessDeserializer::new(members))?.item();
        item.map(|item| Operation(Ok(item))).ok_or_else(|| A::Error::custom("not in order"))
    }
}
