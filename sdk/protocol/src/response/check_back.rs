//! Check-back responses: the checks that are due for a group, and the progress of one transaction's checks.
//!
//! A check requests the outcome of a PREPARED transaction whose owner may have died. The coordinator offers it to the
//! *check-back group* that `prepare` named: processes that can look the outcome up, for example in their own database.
//! A member responds with a *verdict*: COMMIT, ABORT, or UNKNOWN if it cannot tell yet. See [`crate::check_back`].

use serde::{Deserialize, Serialize};

use crate::{
    check_back::{CheckBack, CheckCount},
    ids::{CheckpointId, ClientName, ParticipantName, TxnId},
    value::Labels,
};

/// A transaction's check-back settings and progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct CheckBackState {
    /// The check-back group.
    pub group: ParticipantName,
    /// See [`CheckBack::after_ms`].
    pub after_ms: u64,
    /// See [`CheckBack::every_ms`].
    pub every_ms: u64,
    /// See [`CheckBack::max_checks`].
    pub max_checks: Option<u64>,
    /// The number of UNKNOWN verdicts so far.
    #[serde(rename = "unknownAnswers")]
    pub unknown_verdicts: u64,
}

impl CheckBackState {
    /// Combines the settings from `prepare` with the count of UNKNOWN verdicts.
    pub fn new(settings: &CheckBack, unknown_verdicts: u64) -> Self {
        Self {
            group: settings.group.clone(),
            after_ms: settings.after_ms.as_millis(),
            every_ms: settings.every_ms.as_millis(),
            max_checks: settings.max_checks.map(CheckCount::as_u64),
            unknown_verdicts,
        }
    }
}

/// A request to a group for the outcome of a PREPARED transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Check {
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The transaction id.
    pub txn_id: TxnId,
    /// The check number, to include with an UNKNOWN verdict.
    pub number: u64,
    /// The labels from `begin`.
    pub labels: Labels,
    /// The checkpoint from `prepare`.
    pub checkpoint_id: Option<CheckpointId>,
    /// How long the transaction has been PREPARED.
    pub prepared_for_ms: u64,
}

impl Check {
    /// Creates a check without labels or a checkpoint, and with `prepared_for_ms` at 0.
    pub fn new(client_name: ClientName, txn_id: TxnId, number: u64) -> Self {
        Self { client_name, txn_id, number, labels: Labels::default(), checkpoint_id: None, prepared_for_ms: 0 }
    }
}

/// The checks that are due for a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ChecksResponse {
    /// The checks, most overdue first. A check is redelivered until the transaction is decided.
    pub checks: Vec<Check>,
}

impl ChecksResponse {
    /// Creates the response.
    pub const fn new(checks: Vec<Check>) -> Self {
        Self { checks }
    }
}
