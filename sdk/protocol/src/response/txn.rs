//! Bodies of answers. They can grow: members and words that a reader does not know are no error, and each is made by its
//! constructor, with what may be absent left out; its members are then set.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{problem::Problem, status::Preview};
use crate::{
    check_back::CheckBackState,
    ids::{CheckpointId, ClientName, Epoch, ParticipantName, TxnId},
    json::maybe_known::Told,
    store::id::StoreId,
    txn_state::{EndReason, Outcome, TxnState},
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
    pub state: Told<TxnState>,
    /// Whether the request was a repeat and changed nothing.
    #[serde(default)]
    pub replayed: bool,
    /// Whether the response came from the preserver, which retains the outcomes of finished transactions.
    #[serde(default)]
    pub preserved: bool,
    /// The epoch that began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The checkpoint that lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_id: Option<CheckpointId>,
    /// When it began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin_time: Option<WallTime>,
    /// When it was prepared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepare_time: Option<WallTime>,
    /// When it became terminal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_time: Option<WallTime>,
    /// Milliseconds until the deadline; `null` without one.
    #[serde(default)]
    pub deadline_in_ms: Option<u64>,
    /// The cause of the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<Told<EndReason>>,
    /// The participants and their acknowledgement status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participants: Option<Vec<ParticipantState>>,
    /// As given at `begin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
    /// As given at `prepare`, or at `commit` from OPEN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
    /// Whether the payload was omitted to limit the response size. Fetch the transaction to get it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub payload_omitted: bool,
    /// The check-back state, if `prepare` named a group.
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

/// A participant of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantState {
    /// The participant name.
    pub name: ParticipantName,
    /// Whether it has acknowledged the outcome.
    pub acked: bool,
}

impl ParticipantState {
    /// A participant, and whether it has acknowledged.
    pub const fn new(name: ParticipantName, acked: bool) -> Self {
        Self { name, acked }
    }
}

/// A client's committed transaction with the greatest id; COMMITTING counts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LastCommitted {
    /// The transaction id.
    pub txn_id: TxnId,
    /// The checkpoint it was committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// Its payload; absent in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
    /// The source position in a job's payload, as text for operators. Present only in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// When it became terminal; the time of the decision while acknowledgements are missing.
    pub end_time: WallTime,
    /// The cause of the decision.
    pub end_reason: Told<EndReason>,
}

impl LastCommitted {
    /// A last commit without checkpoint and payload.
    pub fn new(txn_id: TxnId, end_time: WallTime, end_reason: EndReason) -> Self {
        Self { txn_id, checkpoint_id: None, payload: None, position: None, end_time, end_reason: end_reason.into() }
    }
}

/// The response to `open`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OpenAnswer {
    /// The epoch the caller now owns.
    pub epoch: Epoch,
    /// The previous epoch; `null` on the first `open`.
    pub previous_epoch: Option<Epoch>,
    /// The previous owner; `null` on the first `open`.
    pub previous_owner: Option<String>,
    /// Up to 1000 unfinished transactions in ascending id order. List transactions to get any others.
    pub unfinished: Vec<Txn>,
    /// The client's last commit.
    pub last_committed: Option<LastCommitted>,
    /// The greatest id ever begun. New ids must be greater.
    pub newest_txn_id: Option<TxnId>,
    /// The greatest id whose outcome has been evicted. New ids must be greater.
    pub evicted_through: Option<TxnId>,
    /// The stores that this store was restored from, once an operator has accepted the restore for this client. A
    /// caller that last used one of them may continue with this store.
    #[serde(default)]
    pub accepted_from: Vec<StoreId>,
}

impl OpenAnswer {
    /// Creates the response for a client with no history.
    pub const fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            previous_epoch: None,
            previous_owner: None,
            unfinished: Vec::new(),
            last_committed: None,
            newest_txn_id: None,
            evicted_through: None,
            accepted_from: Vec::new(),
        }
    }
}

/// One outcome a participant has to apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Decision {
    /// The client that owns the transaction.
    pub client_name: ClientName,
    /// The transaction id.
    pub txn_id: TxnId,
    /// The outcome to apply.
    pub outcome: Told<Outcome>,
    /// As given at `prepare`, or at `commit` from OPEN.
    pub payload: Option<Payload>,
}

impl Decision {
    /// A decision to apply.
    pub fn new(client_name: ClientName, txn_id: TxnId, outcome: Outcome, payload: Option<Payload>) -> Self {
        Self { client_name, txn_id, outcome: outcome.into(), payload }
    }
}

/// A participant's unacknowledged decisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DecisionsAnswer {
    /// The decisions to apply, oldest first.
    pub decisions: Vec<Decision>,
    /// Pass this as `after` to wait for newer decisions.
    pub cursor: String,
}

impl DecisionsAnswer {
    /// These decisions, oldest first.
    pub const fn new(decisions: Vec<Decision>, cursor: String) -> Self {
        Self { decisions, cursor }
    }
}

/// The result of one batch item: a transaction or an error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchResult {
    /// The HTTP status that the equivalent single request would return.
    pub status: u16,
    /// Present for a 2xx status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn: Option<Txn>,
    /// Present for any other status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

impl BatchResult {
    /// The operation succeeded with this status.
    pub const fn done(status: u16, txn: Txn) -> Self {
        Self { status, txn: Some(txn), problem: None }
    }

    /// The operation failed with this error.
    pub const fn refused(problem: Problem) -> Self {
        Self { status: problem.status, txn: None, problem: Some(problem) }
    }
}

/// The response to a single-client batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchAnswer {
    /// One result per processed operation, in order.
    pub results: Vec<BatchResult>,
    /// The index of the item that ended an ordered batch.
    pub stopped_at: Option<u64>,
}

impl BatchAnswer {
    /// These results, in the order of the operations.
    pub const fn new(results: Vec<BatchResult>, stopped_at: Option<u64>) -> Self {
        Self { results, stopped_at }
    }
}

/// The response to a multi-client batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ManyAnswer {
    /// One per operation, in order.
    pub results: Vec<BatchResult>,
}

impl ManyAnswer {
    /// These results, in the order of the operations.
    pub const fn new(results: Vec<BatchResult>) -> Self {
        Self { results }
    }
}

/// An outcome in the preserver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PreservedOutcome {
    /// The transaction id.
    pub txn_id: TxnId,
    /// COMMITTING counts as COMMITTED, ABORTING as ABORTED (PIP-255).
    pub outcome: Told<Outcome>,
    /// The cause of the decision.
    pub end_reason: Told<EndReason>,
    /// The checkpoint it was prepared or committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// When it became terminal; absent while acknowledgements are missing.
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
pub struct PreserverAnswer {
    /// The client name.
    pub client_name: ClientName,
    /// How many of the newest commits are retained, and separately how many aborts.
    pub persist_count: u64,
    /// Newest first.
    pub outcomes: Vec<PreservedOutcome>,
    /// The greatest id whose outcome has been evicted.
    pub evicted_through: Option<TxnId>,
    /// The client's last commit, even if the preserver has evicted it.
    pub last_committed: Option<LastCommitted>,
}

impl PreserverAnswer {
    /// These outcomes, newest first.
    pub const fn new(client_name: ClientName, persist_count: u64, outcomes: Vec<PreservedOutcome>) -> Self {
        Self { client_name, persist_count, outcomes, evicted_through: None, last_committed: None }
    }
}

/// A client in a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClientItem {
    /// The client name.
    pub client_name: ClientName,
    /// Its current epoch.
    pub epoch: Epoch,
    /// The owner of the current epoch.
    pub owner: Option<String>,
    /// Whether only a tombstone is left.
    pub forgotten: bool,
    /// Whether the client was restored from a backup and is frozen until an operator accepts the restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unaccepted: bool,
    /// Its last commit, without payload.
    pub last_committed: Option<LastCommitted>,
    /// How many transactions it has in each state; COMMITTED and ABORTED are those the preserver keeps.
    pub counts: BTreeMap<Told<TxnState>, u64>,
    /// With `dryRun=true`, the effect that the request would have. The other fields show the unchanged state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<Box<Preview>>,
}

impl ClientItem {
    /// A client that has neither owner nor transactions.
    pub const fn new(client_name: ClientName, epoch: Epoch) -> Self {
        Self {
            client_name,
            epoch,
            owner: None,
            forgotten: false,
            unaccepted: false,
            last_committed: None,
            counts: BTreeMap::new(),
            dry_run: None,
        }
    }

    /// How many transactions it has in this state.
    pub fn count(&self, state: TxnState) -> u64 {
        self.counts.get(&Told::Known(state)).copied().unwrap_or_default()
    }
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct List<T> {
    /// In order of (clientName, txnId).
    pub items: Vec<T>,
    /// Pass this as `pageToken` for the next page. Only its absence marks the end: a page may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
    /// Present when permissions may have filtered the listing: the [`crate::NamePattern`]s the caller may read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visible: Option<Vec<String>>,
}

impl<T> List<T> {
    /// Creates an unfiltered page.
    pub const fn new(items: Vec<T>, next_page_token: Option<String>) -> Self {
        Self { items, next_page_token, visible: None }
    }
}

/// A participant's retirement status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParticipantAnswer {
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

impl ParticipantAnswer {
    /// Creates the response.
    pub const fn new(name: ParticipantName, retired: bool, reason: Option<String>) -> Self {
        Self { name, retired, reason, dry_run: None }
    }
}

/// The coordinator's version and capabilities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VersionAnswer {
    /// `ratifyd`.
    pub name: String,
    /// The version of the program.
    pub version: String,
    /// The version of the protocol.
    pub protocol: String,
    /// The optional protocol features that it supports.
    pub features: Vec<String>,
}

impl VersionAnswer {
    /// Creates the response.
    pub const fn new(name: String, version: String, protocol: String, features: Vec<String>) -> Self {
        Self { name, version, protocol, features }
    }
}
