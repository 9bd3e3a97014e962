//! Responses about a participant: a resource, such as a sink, that applies each outcome and acknowledges it.
//!
//! A participant polls for its decisions. An operator can *retire* one that will not return, so that transactions stop
//! waiting for it.

use serde::{Deserialize, Serialize};

use super::Preview;
use crate::{
    ids::{ClientName, ParticipantName, TxnId},
    json::MaybeKnown,
    txn_state::Outcome,
    value::Payload,
};

/// An outcome that a participant must apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Decision {
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The transaction id.
    pub txn_id: TxnId,
    /// The outcome to apply.
    pub outcome: MaybeKnown<Outcome>,
    /// The payload from `prepare`, or from `commit` if the transaction was not prepared.
    pub payload: Option<Payload>,
}

impl Decision {
    /// Creates a decision.
    pub fn new(client_name: ClientName, txn_id: TxnId, outcome: Outcome, payload: Option<Payload>) -> Self {
        Self { client_name, txn_id, outcome: outcome.into(), payload }
    }
}

/// A participant's unacknowledged decisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DecisionsResponse {
    /// The decisions to apply, oldest first.
    pub decisions: Vec<Decision>,
    /// Pass this as `after` to wait for newer decisions.
    pub cursor: String,
}

impl DecisionsResponse {
    /// Creates the response. `decisions` must be ordered oldest first.
    pub const fn new(decisions: Vec<Decision>, cursor: String) -> Self {
        Self { decisions, cursor }
    }
}

/// A participant's retirement status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantResponse {
    /// The participant name.
    pub name: ParticipantName,
    /// Whether an operator retired the participant.
    pub retired: bool,
    /// The reason given for retiring it.
    pub reason: Option<String>,
    /// With `dryRun=true`, the effect that the request would have. The other fields show the unchanged state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<Box<Preview>>,
}

impl ParticipantResponse {
    /// Creates the response.
    pub const fn new(name: ParticipantName, retired: bool, reason: Option<String>) -> Self {
        Self { name, retired, reason, dry_run: None }
    }
}

/// A participant in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantItem {
    /// The participant name.
    pub name: ParticipantName,
    /// Whether the participant is retired.
    pub retired: bool,
    /// The reason given when it was last retired or reinstated.
    pub reason: Option<String>,
    /// The number of unfinished transactions that include the participant.
    pub transactions: u64,
    /// The number of decisions that the participant has not acknowledged.
    pub pending_acks: u64,
    /// The age of the oldest unacknowledged decision, counted from the coordinator's start at the earliest.
    pub oldest_pending_ms: Option<u64>,
    /// Time since its last poll for decisions; `null` if there was none since the coordinator started.
    pub last_poll_ms: Option<u64>,
}

impl ParticipantItem {
    /// Creates an active participant without transactions.
    pub const fn new(name: ParticipantName) -> Self {
        Self {
            name,
            retired: false,
            reason: None,
            transactions: 0,
            pending_acks: 0,
            oldest_pending_ms: None,
            last_poll_ms: None,
        }
    }
}
