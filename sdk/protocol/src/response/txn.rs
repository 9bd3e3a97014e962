//! A transaction as the coordinator reports it, and the event that records a change of its state.
//!
//! [`Txn`] is the response to `begin`, `prepare`, `commit`, `abort` and the other requests on one transaction.
//!
//! A *client* is a named writer, like Kafka's transactional id, and its *epoch* fences earlier processes. The *payload*
//! is opaque data that the client stores with the transaction for its own recovery. In a *check-back*, the coordinator
//! requests the outcome of a PREPARED transaction from a group of processes, in case its owner has died.

use serde::{Deserialize, Serialize};

use super::{CheckBackState, Preview};
use crate::{
    ids::{CheckpointId, ClientName, Epoch, ParticipantName, TxnId},
    json::MaybeKnown,
    txn_state::{EndReason, TxnState},
    value::{Labels, Payload, WallTime},
};

/// A transaction. Fields that are no longer retained, or do not apply, are absent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Txn {
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The transaction id.
    pub txn_id: TxnId,
    /// The current state.
    pub state: MaybeKnown<TxnState>,
    /// Whether the request repeated an earlier one, and therefore changed nothing.
    #[serde(default)]
    pub replayed: bool,
    /// Whether the response came from the preserver, which retains the outcomes of finished transactions.
    #[serde(default)]
    pub preserved: bool,
    /// The client's epoch when the transaction began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The checkpoint that the transaction belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_id: Option<CheckpointId>,
    /// When the transaction began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin_time: Option<WallTime>,
    /// When the transaction was prepared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepare_time: Option<WallTime>,
    /// When the transaction became COMMITTED or ABORTED.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_time: Option<WallTime>,
    /// Milliseconds until the deadline; `null` without one.
    #[serde(default)]
    pub deadline_in_ms: Option<u64>,
    /// The cause of the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<MaybeKnown<EndReason>>,
    /// The participants and their acknowledgement status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participants: Option<Vec<ParticipantState>>,
    /// The labels from `begin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
    /// The payload from `prepare`, or from `commit` if the transaction was not prepared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
    /// Whether the payload was omitted to limit the response size. Fetch the transaction to get it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub payload_omitted: bool,
    /// The progress of [check-back](crate::CheckBack), if `prepare` named a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_back: Option<Box<CheckBackState>>,
    /// With `dryRun=true`, the effect that the request would have. The other fields show the unchanged state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<Box<Preview>>,
}

impl Txn {
    /// Creates a transaction with no optional fields.
    pub fn new(client_name: ClientName, txn_id: TxnId, state: TxnState) -> Self {
        Self {
            client_name,
            txn_id,
            state: state.into(),
            replayed: false,
            preserved: false,
            epoch: None,
            checkpoint_id: None,
            begin_time: None,
            prepare_time: None,
            end_time: None,
            deadline_in_ms: None,
            end_reason: None,
            participants: None,
            labels: None,
            payload: None,
            payload_omitted: false,
            check_back: None,
            dry_run: None,
        }
    }
}

/// A participant of a transaction: a resource, such as a sink, that must apply the outcome and acknowledge it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantState {
    /// The participant name.
    pub name: ParticipantName,
    /// Whether the participant has acknowledged the outcome.
    pub acked: bool,
}

impl ParticipantState {
    /// Creates a participant's entry.
    pub const fn new(name: ParticipantName, acked: bool) -> Self {
        Self { name, acked }
    }
}

/// An entry of `GET /v1/events`: a durable change of a transaction's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct EventItem {
    /// When the change became durable.
    pub time: WallTime,
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The transaction id.
    pub txn_id: TxnId,
    /// The previous state; `null` for a new transaction.
    pub from: Option<MaybeKnown<TxnState>>,
    /// The new state.
    pub to: MaybeKnown<TxnState>,
    /// The cause of the decision; `null` before a decision.
    pub end_reason: Option<MaybeKnown<EndReason>>,
}

impl EventItem {
    /// Creates an event without a previous state.
    pub fn new(time: WallTime, client_name: ClientName, txn_id: TxnId, to: TxnState) -> Self {
        Self { time, client_name, txn_id, from: None, to: to.into(), end_reason: None }
    }
}
