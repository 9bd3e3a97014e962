//! Responses from the *preserver*: the coordinator's table of finished transactions' outcomes, from which a retried
//! commit or abort gets its result. It follows Pulsar's proposal PIP-255.
//!
//! The table keeps outcomes for each *client*, a named writer like Kafka's transactional id, and evicts old ones.
//! Transaction ids increase over time, so a greater id is a newer one.

use serde::{Deserialize, Serialize};

use super::LastCommitted;
use crate::{
    ids::{CheckpointId, ClientName, TxnId},
    json::MaybeKnown,
    txn_state::{EndReason, Outcome},
    value::WallTime,
};

/// An outcome in the preserver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PreservedOutcome {
    /// The transaction id.
    pub txn_id: TxnId,
    /// The outcome. COMMITTING counts as COMMITTED, ABORTING as ABORTED (PIP-255).
    pub outcome: MaybeKnown<Outcome>,
    /// The cause of the decision.
    pub end_reason: MaybeKnown<EndReason>,
    /// The checkpoint from `prepare` or `commit`.
    pub checkpoint_id: Option<CheckpointId>,
    /// When the transaction became COMMITTED or ABORTED; absent while acknowledgements are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_time: Option<WallTime>,
    /// The minimum remaining retention in milliseconds, unless `max_outcomes_per_client` is exceeded; `null` if there
    /// is no time limit.
    pub kept_for_ms: Option<u64>,
}

impl PreservedOutcome {
    /// Creates an outcome with no optional fields.
    pub fn new(txn_id: TxnId, outcome: Outcome, end_reason: EndReason) -> Self {
        Self {
            txn_id,
            outcome: outcome.into(),
            end_reason: end_reason.into(),
            checkpoint_id: None,
            end_time: None,
            kept_for_ms: None,
        }
    }
}

/// The outcomes retained for a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PreserverResponse {
    /// The client name.
    pub client_name: ClientName,
    /// The number of the newest commits that are retained. The same number of aborts is retained separately.
    pub persist_count: u64,
    /// The outcomes, newest first.
    pub outcomes: Vec<PreservedOutcome>,
    /// The greatest id whose outcome has been evicted.
    pub evicted_through: Option<TxnId>,
    /// The client's last commit, even if the preserver has evicted it.
    pub last_committed: Option<LastCommitted>,
}

impl PreserverResponse {
    /// Creates the response. `outcomes` must be ordered newest first.
    pub const fn new(client_name: ClientName, persist_count: u64, outcomes: Vec<PreservedOutcome>) -> Self {
        Self { client_name, persist_count, outcomes, evicted_through: None, last_committed: None }
    }
}
