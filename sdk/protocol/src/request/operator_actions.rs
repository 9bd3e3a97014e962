//! Request bodies of operator actions: resolve, forget, accept, retire and reinstate.
//!
//! An operator uses these when a job or a participant (a resource that applies outcomes, such as a sink) cannot
//! continue by itself. The coordinator records each action that changes something in its audit log.
//!
//! A *client* is the named writer that a job runs its transactions under, like Kafka's transactional id.

use serde::{Deserialize, Serialize};

use crate::{
    txn_state::{Outcome, TxnState},
    value::ShortText,
};

/// An operator's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Resolution {
    /// Commit a PREPARED transaction.
    Commit,
    /// Abort an OPEN or PREPARED transaction.
    Abort,
}

impl Resolution {
    /// Returns the requested outcome.
    pub const fn outcome(self) -> Outcome {
        match self {
            Self::Commit => Outcome::Committed,
            Self::Abort => Outcome::Aborted,
        }
    }
}

/// `resolve`: commits or aborts a transaction on an operator's decision. It needs no epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResolveRequest {
    /// The requested outcome.
    pub outcome: Resolution,
    /// The reason, for the audit log.
    pub reason: ShortText,
    /// The operator's name, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<ShortText>,
    /// A precondition: an undecided transaction in another state fails with [`crate::Code::InvalidTxnState`]. Ignored
    /// once the transaction is decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_state: Option<TxnState>,
}

impl ResolveRequest {
    /// Creates a request without a state precondition.
    pub const fn new(outcome: Resolution, reason: ShortText) -> Self {
        Self { outcome, reason, actor: None, if_state: None }
    }
}

/// `forget`: permanently deletes a client's outcomes and last commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ForgetRequest {
    /// The reason, for the audit log.
    pub reason: ShortText,
    /// The operator's name, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<ShortText>,
}

impl ForgetRequest {
    /// Creates a request with this reason.
    pub const fn new(reason: ShortText) -> Self {
        Self { reason, actor: None }
    }
}

/// `accept`: lets a client resume after the coordinator was restored from a backup. The client is frozen until then,
/// because the backup may lack its latest commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AcceptRequest {
    /// The reason, for the audit log.
    pub reason: ShortText,
    /// The operator's name, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<ShortText>,
}

impl AcceptRequest {
    /// Creates a request with this reason.
    pub const fn new(reason: ShortText) -> Self {
        Self { reason, actor: None }
    }
}

/// `retire`: stops waiting for a participant that will not return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RetireRequest {
    /// The reason, for the audit log.
    pub reason: ShortText,
    /// The operator's name, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<ShortText>,
}

impl RetireRequest {
    /// Creates a request with this reason.
    pub const fn new(reason: ShortText) -> Self {
        Self { reason, actor: None }
    }
}

/// `reinstate`: allows a retired participant to join transactions again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReinstateRequest {
    /// The reason, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ShortText>,
    /// The operator's name, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<ShortText>,
}
