//! Responses about operator actions, such as aborting a stuck transaction: the preview of a dry run, and the entries of
//! the audit log.
//!
//! The *subject* of an action is the thing that it applies to. That is a transaction, a client (a named writer), a
//! participant (a party that must acknowledge outcomes), or the store (the coordinator's database).

use serde::{Deserialize, Serialize};

use super::{OperatorActionKind, SubjectState};
use crate::{
    ids::{ClientName, ParticipantName, TxnId},
    json::MaybeKnown,
    store::StoreId,
    value::WallTime,
};

/// The effect of an operator action, returned for `dryRun=true`. The rest of that response shows the current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Preview {
    /// The kind of action.
    #[serde(rename = "act")]
    pub action: MaybeKnown<OperatorActionKind>,
    /// The subject's current state.
    pub before: MaybeKnown<SubjectState>,
    /// The resulting state; equal to `before` if nothing would change.
    pub after: MaybeKnown<SubjectState>,
    /// The number of transactions or outcomes affected.
    pub affected: u64,
    /// A human-readable description of the effect on the job.
    #[serde(rename = "means")]
    pub description: String,
}

impl Preview {
    /// Creates a preview.
    pub fn new(
        action: OperatorActionKind,
        before: SubjectState,
        after: SubjectState,
        affected: u64,
        description: String,
    ) -> Self {
        Self { action: action.into(), before: before.into(), after: after.into(), affected, description }
    }

    /// Returns whether the action would change anything.
    pub fn changes(&self) -> bool {
        self.before != self.after
    }
}

/// The subject of an operator action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Subject {
    /// A client, or the client of the transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_name: Option<ClientName>,
    /// A transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn_id: Option<TxnId>,
    /// A participant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participant: Option<ParticipantName>,
    /// The whole store, by its id before the action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreId>,
}

/// The operator behind an action. Callers supply some of these strings: escape them for display.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
// Decoding errors call this type `struct By`, after the field `AuditItem::by`. `expecting` keeps that text independent
// of the name of the type.
#[serde(rename_all = "camelCase", expecting = "struct By")]
#[non_exhaustive]
pub struct AuditActor {
    /// The authenticated name from `token_file`.
    #[serde(default)]
    pub name: Option<String>,
    /// The name that the caller supplied, unverified.
    #[serde(default)]
    pub actor: Option<String>,
    /// The source address; several, separated by commas, if partitions recorded different ones.
    #[serde(default)]
    pub address: Option<String>,
    /// The trace that the request belongs to.
    #[serde(default)]
    pub trace: Option<String>,
}

/// An operator action that took effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct AuditItem {
    /// The record's sequence number in its store or partition.
    pub number: u64,
    /// On a cluster, the partition that recorded the action. An action on a participant is listed once, under the
    /// lowest partition that recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The time of the action.
    pub time: WallTime,
    /// The kind of action.
    #[serde(rename = "act")]
    pub action: MaybeKnown<OperatorActionKind>,
    /// The subject of the action.
    pub subject: Subject,
    /// The operator.
    pub by: AuditActor,
    /// The operator's reason.
    pub reason: Option<String>,
    /// The subject's state before the action.
    pub before: MaybeKnown<SubjectState>,
    /// The subject's state after the action.
    pub after: MaybeKnown<SubjectState>,
    /// The number of transactions or outcomes affected.
    pub affected: u64,
}

impl AuditItem {
    /// Creates an item without subject, operator or reason.
    pub fn new(
        number: u64,
        time: WallTime,
        action: OperatorActionKind,
        before: SubjectState,
        after: SubjectState,
    ) -> Self {
        Self {
            number,
            partition: None,
            time,
            action: action.into(),
            subject: Subject::default(),
            by: AuditActor::default(),
            reason: None,
            before: before.into(),
            after: after.into(),
            affected: 0,
        }
    }
}
