//! The items of `GET /v1/stuck`: what each unfinished transaction waits for, and what an operator can do about it.
//!
//! A *client* is the named writer that a job runs its transactions under, and its *owner* is the process that opened it
//! last. A *check-back group* is a set of processes that can report a PREPARED transaction's outcome if its owner dies.

use serde::{Deserialize, Serialize};

use super::{ChoiceKind, Txn, WaitsForKind};
use crate::{ids::ParticipantName, json::MaybeKnown};

/// What an unfinished transaction waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WaitsFor {
    /// The kind of event awaited.
    pub kind: MaybeKnown<WaitsForKind>,
    /// If `kind` is ACKS: the participants, such as sinks, that have not acknowledged the outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub participants: Vec<ParticipantName>,
    /// Set if a sink's own commit decides the transaction, and the coordinator only records the outcome afterwards: the
    /// name of that sink. The job supplies this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deciding_sink: Option<String>,
}

impl WaitsFor {
    /// Creates the value. `participants` applies to ACKS only.
    pub fn new(kind: WaitsForKind, participants: Vec<ParticipantName>) -> Self {
        Self { kind: kind.into(), participants, deciding_sink: None }
    }
}

/// A possible next step for an unfinished transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Choice {
    /// The step.
    pub choice: MaybeKnown<ChoiceKind>,
    /// A human-readable description of the effect on the job.
    #[serde(rename = "means")]
    pub description: String,
}

impl Choice {
    /// Creates a choice.
    pub fn new(choice: ChoiceKind, description: String) -> Self {
        Self { choice: choice.into(), description }
    }
}

/// An unfinished transaction with its owner and possible next steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StuckItem {
    /// The transaction, without payload.
    pub txn: Txn,
    /// The client's current owner, as self-reported.
    pub owner: Option<String>,
    /// The credential and address with which that owner opened the client.
    pub opened_by: Option<String>,
    /// Time since the client's last request; `null` if there was none since the coordinator started.
    pub client_seen_ms: Option<u64>,
    /// How long the transaction has been stuck. The time counts from `prepare`, or from `begin` if there was none. If
    /// its job or check-back group has committed it, the time counts from that commit instead, or from the
    /// coordinator's start if that is later.
    pub since_ms: u64,
    /// What the transaction is waiting for.
    pub waits_for: WaitsFor,
    /// Possible next steps, safest first.
    pub choices: Vec<Choice>,
}

impl StuckItem {
    /// Creates an item without owner details.
    pub const fn new(txn: Txn, since_ms: u64, waits_for: WaitsFor, choices: Vec<Choice>) -> Self {
        Self { txn, owner: None, opened_by: None, client_seen_ms: None, since_ms, waits_for, choices }
    }
}
