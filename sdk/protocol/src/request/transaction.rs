//! Request bodies that open a client and run its transactions.
//!
//! 1. `open` makes the caller the owner of a client (a named writer). Its new epoch fences earlier owners.
//! 2. `begin` starts a transaction, with an id that the caller chose.
//! 3. `prepare`, which is optional, records that the staged data is durable.
//! 4. `commit` or `abort` decides the transaction.
//! 5. Each participant, such as a sink, applies the outcome and sends `ack`.
//!
//! The client's name and the transaction id are in the URL. PIP-31 is Pulsar's proposal for transactional messages.

use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    check_back::CheckBack,
    ids::{CheckpointId, Epoch, Generation, Incarnation},
    response::{Code, Problem},
    txn_state::Outcome,
    value::{Labels, MAX_PAYLOAD_BYTES, ParticipantSet, Payload, ShortText, TimeoutMs},
};

/// Deserializes `null` as the default value. Serde's `default` covers only an absent field.
fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Returns whether a field can be omitted, because every coordinator assumes the same value when it is absent.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// `open`: increments the client's epoch and returns its unfinished transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OpenRequest {
    /// The request's idempotency key: a new random value for each `open`, reused only for retries. A retry therefore
    /// does not increment the epoch again.
    pub incarnation: Incarnation,
    /// Free text that identifies the caller, such as host and process id. Fenced owners see it in their error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<ShortText>,
    /// Whether to create the client if it is unknown or forgotten.
    #[serde(default, deserialize_with = "null_as_default")]
    pub create: bool,
    /// The stream engine's own fencing token. A value below the greatest one seen for this client fails with
    /// [`crate::Code::Fenced`], so a delayed attempt cannot fence its successor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Generation>,
    /// Makes the `open` fail with [`crate::Code::Fenced`] unless the client has this epoch. Epoch 0 stands for a client
    /// that is unknown, or that an operator has deleted with `forget`. Retries of an `open` that took effect still
    /// succeed.
    ///
    /// It is sent as the query parameter `ifEpoch`, and is not part of the body.
    #[serde(skip)]
    pub if_epoch: Option<Epoch>,
}

impl OpenRequest {
    /// Creates a request to open an existing client, without an owner, generation or condition.
    pub const fn new(incarnation: Incarnation) -> Self {
        Self { incarnation, owner: None, create: false, generation: None, if_epoch: None }
    }
}

/// `begin`: starts a transaction. A retry with the same transaction id has no further effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BeginRequest {
    /// The client's current epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// How long the transaction may stay OPEN without a keep-alive; 60000 when absent.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub timeout_ms: TimeoutMs,
    /// Whether `prepare` must precede `commit`. Engines with checkpoint barriers set this.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub require_prepare: bool,
    /// The participants that must acknowledge the outcome.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub participants: ParticipantSet,
    /// Labels shown in listings.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub labels: Labels,
}

/// `prepare`: records that the staged data is durable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PrepareRequest {
    /// The client's current epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The checkpoint that lists the transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_id: Option<CheckpointId>,
    /// The data that another process needs to finish the transaction; at most 64 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
    /// When set, the PREPARED transaction is aborted after this long (PIP-31). By default, it never times out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared_timeout_ms: Option<TimeoutMs>,
    /// When set, the coordinator requests the outcome from this group until the transaction is decided (PIP-31).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_back: Option<CheckBack>,
}

/// `commit`: commits the transaction, or returns the existing decision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CommitRequest {
    /// The client's current epoch. It is required for an OPEN transaction, and optional for a PREPARED one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The checkpoint that the transaction belongs to. After `prepare`, it must be absent or unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_id: Option<CheckpointId>,
    /// The data that another process needs to finish the transaction, such as the sink's handle of the staged data and
    /// the source position. After `prepare`, it must be absent or unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
}

/// `abort`: aborts the transaction, or returns the existing decision.
pub type AbortRequest = EpochRequest;

/// A body with only the epoch, for `abort`, `keep-alive` and the registration of a participant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EpochRequest {
    /// The client's current epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
}

/// `ack`: a participant has applied the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AckRequest {
    /// The outcome that was applied.
    pub outcome: Outcome,
}

/// An empty request body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EmptyRequest {}

pub(crate) fn check_payload_size(payload: Option<&Payload>) -> Result<(), Problem> {
    match payload {
        Some(payload) if payload.len() > MAX_PAYLOAD_BYTES => {
            let detail = format!(
                "payload: {} bytes exceed the limit of {MAX_PAYLOAD_BYTES}; store the data elsewhere and send a \
                 reference",
                payload.len()
            );
            Err(Problem::new(Code::TooLarge, detail))
        }
        _ => Ok(()),
    }
}
