//! Responses of the operator API: stuck transactions, the audit log, events and status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    operator_enums::{ActKind, ChoiceKind, Standing, WaitsForKind},
    txn::Txn,
};
use crate::{
    ids::{ClientName, ParticipantName, TxnId},
    json::maybe_known::Told,
    store::id::StoreId,
    txn_state::{EndReason, Outcome, TxnState},
    value::WallTime,
};

/// The effect of an operator action, returned for `dryRun=true`. The rest of that response shows the current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Preview {
    /// The action.
    pub act: Told<ActKind>,
    /// The subject's current state.
    pub before: Told<Standing>,
    /// The resulting state; equal to `before` if nothing would change.
    pub after: Told<Standing>,
    /// The number of transactions or outcomes affected.
    pub affected: u64,
    /// A human-readable description of the effect on the job.
    pub means: String,
}

impl Preview {
    /// Creates a preview.
    pub fn new(act: ActKind, before: Standing, after: Standing, affected: u64, means: String) -> Self {
        Self { act: act.into(), before: before.into(), after: after.into(), affected, means }
    }

    /// Whether the action would change anything.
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
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct By {
    /// The authenticated name from `token_file`.
    #[serde(default)]
    pub name: Option<String>,
    /// The name that the caller supplied, unverified.
    #[serde(default)]
    pub actor: Option<String>,
    /// The source address; several, separated by commas, if partitions recorded different ones.
    #[serde(default)]
    pub address: Option<String>,
    /// The trace that the call belongs to.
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
    /// The recording partition, on a cluster. An action on a participant is listed once, under the lowest partition
    /// that recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The time of the action.
    pub time: WallTime,
    /// The action.
    pub act: Told<ActKind>,
    /// The subject of the action.
    pub subject: Subject,
    /// The operator.
    pub by: By,
    /// The operator's reason.
    pub reason: Option<String>,
    /// The subject's state before the action.
    pub before: Told<Standing>,
    /// The subject's state after the action.
    pub after: Told<Standing>,
    /// The number of transactions or outcomes affected.
    pub affected: u64,
}

impl AuditItem {
    /// Creates an item without subject, operator or reason.
    pub fn new(number: u64, time: WallTime, act: ActKind, before: Standing, after: Standing) -> Self {
        Self {
            number,
            partition: None,
            time,
            act: act.into(),
            subject: Subject::default(),
            by: By::default(),
            reason: None,
            before: before.into(),
            after: after.into(),
            affected: 0,
        }
    }
}

/// The items after a cursor, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Feed<T> {
    /// Oldest first.
    pub items: Vec<T>,
    /// Pass this as `after` to continue.
    pub cursor: String,
    /// Whether items between the requested cursor and the first item are no longer retained.
    #[serde(default)]
    pub gap: bool,
    /// The name patterns that the caller may read, if permissions may have hidden items. See [`crate::NamePattern`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visible: Option<Vec<String>>,
    /// With `newest=true` on the audit log: the token for older actions. Only its absence marks the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

impl<T> Feed<T> {
    /// Creates a feed with no hidden items.
    pub const fn new(items: Vec<T>, cursor: String, gap: bool) -> Self {
        Self { items, cursor, gap, visible: None, next_page_token: None }
    }
}

/// A durable change of a transaction's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct EventItem {
    /// When the change became durable.
    pub time: WallTime,
    /// The client.
    pub client_name: ClientName,
    /// The transaction.
    pub txn_id: TxnId,
    /// The previous state; `null` for a new transaction.
    pub from: Option<Told<TxnState>>,
    /// The new state.
    pub to: Told<TxnState>,
    /// Who or what decided; `null` before a decision.
    pub end_reason: Option<Told<EndReason>>,
}

impl EventItem {
    /// Creates an event without a previous state.
    pub fn new(time: WallTime, client_name: ClientName, txn_id: TxnId, to: TxnState) -> Self {
        Self { time, client_name, txn_id, from: None, to: to.into(), end_reason: None }
    }
}

/// What an unfinished transaction waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WaitsFor {
    /// The kind of event awaited.
    pub kind: Told<WaitsForKind>,
    /// With ACKS: the participants that have not acknowledged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub participants: Vec<ParticipantName>,
    /// For a direct commit: the sink whose own commit decides the transaction. The job supplies this text.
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
    pub choice: Told<ChoiceKind>,
    /// A human-readable description of the effect on the job.
    pub means: String,
}

impl Choice {
    /// Creates a choice.
    pub fn new(choice: ChoiceKind, means: String) -> Self {
        Self { choice: choice.into(), means }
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
    /// How long the transaction has been stuck: since prepare, or since begin if it was never prepared. Only after a
    /// commit by its job or group does it count from that commit, or from the coordinator's start if later.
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

/// A participant in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantItem {
    /// Its name.
    pub name: ParticipantName,
    /// Whether the participant is retired.
    pub retired: bool,
    /// The reason given when it was last retired or reinstated.
    pub reason: Option<String>,
    /// The number of unfinished transactions that include the participant.
    pub transactions: u64,
    /// How many decisions wait for its acknowledgement.
    pub pending_acks: u64,
    /// How long the oldest of them has waited, at most since the coordinator started.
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

/// A configuration key and its effective value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigItem {
    /// The key.
    pub name: String,
    /// The value, in the form used in the configuration file.
    pub value: serde_json::Value,
    /// Whether that is the default.
    pub is_default: bool,
    /// The key's help text.
    pub about: String,
}

impl ConfigItem {
    /// A key with this value.
    pub const fn new(name: String, value: serde_json::Value, is_default: bool, about: String) -> Self {
        Self { name, value, is_default, about }
    }
}

/// The effective configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigAnswer {
    /// Every key.
    pub keys: Vec<ConfigItem>,
}

impl ConfigAnswer {
    /// Creates the response.
    pub const fn new(keys: Vec<ConfigItem>) -> Self {
        Self { keys }
    }
}

/// Current counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Totals {
    /// Clients, without tombstones.
    pub clients: u64,
    /// Tombstones of forgotten clients.
    pub tombstones: u64,
    /// Unfinished transactions by state.
    pub transactions: BTreeMap<Told<TxnState>, u64>,
    /// Preserved outcomes.
    pub outcomes: BTreeMap<Told<Outcome>, u64>,
    /// Pending participant acknowledgements.
    pub pending_acks: u64,
    /// Requests waiting for the writer.
    pub queued: u64,
    /// Long-polling (`waitMs`) requests in progress.
    pub waiting: u64,
}

/// Ages of the oldest unfinished transactions in milliseconds; 0 if there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Oldest {
    /// The oldest OPEN transaction.
    pub open_ms: u64,
    /// The oldest PREPARED transaction.
    pub prepared_ms: u64,
    /// The oldest decision that waits for acknowledgements, at most since the coordinator started.
    pub ending_ms: u64,
}

/// Activity during one sampling interval, and the counts at its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Point {
    /// The end of the interval.
    pub time: WallTime,
    /// Transactions begun.
    pub begun: u64,
    /// Transactions decided for commit.
    pub committed: u64,
    /// Transactions decided for abort.
    pub aborted: u64,
    /// Transactions that were OPEN at its end.
    pub open: u64,
    /// Transactions that were PREPARED at its end.
    pub prepared: u64,
    /// Decisions that waited for acknowledgements at its end.
    pub ending: u64,
    /// Age of the oldest PREPARED transaction at its end, in milliseconds.
    pub oldest_prepared_ms: u64,
}

/// The coordinator's status and one hour of history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OverviewAnswer {
    /// Whether the coordinator can serve requests.
    pub ready: bool,
    /// Human-readable problems, such as a stalled writer, a full store or an etcd outage.
    pub warnings: Vec<String>,
    /// The version of the program.
    pub version: String,
    /// Uptime in milliseconds.
    pub serving_for_ms: u64,
    /// Current counts.
    pub totals: Totals,
    /// Ages of the oldest unfinished transactions.
    pub oldest: Oldest,
    /// The sampling interval in milliseconds.
    pub point_ms: u64,
    /// At most 360, oldest first.
    pub points: Vec<Point>,
}

impl OverviewAnswer {
    /// Creates the status of a ready coordinator, with zero counts.
    pub fn new(version: String, point_ms: u64) -> Self {
        Self {
            ready: true,
            warnings: Vec::new(),
            version,
            serving_for_ms: 0,
            totals: Totals::default(),
            oldest: Oldest::default(),
            point_ms,
            points: Vec::new(),
        }
    }
}
