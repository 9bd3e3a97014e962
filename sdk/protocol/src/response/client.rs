//! Responses about a client: the result of `open`, its last commit, and its entry in a listing.
//!
//! A client is a named writer, like Kafka's transactional id. The process that opened it last is its *owner*, and holds
//! its current epoch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Preview, Txn};
use crate::{
    ids::{CheckpointId, ClientName, Epoch, TxnId},
    json::MaybeKnown,
    store::StoreId,
    txn_state::{EndReason, TxnState},
    value::{Payload, WallTime},
};

/// A client's last commit: the COMMITTING or COMMITTED transaction with the greatest id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LastCommitted {
    /// The transaction id.
    pub txn_id: TxnId,
    /// The checkpoint that the transaction belongs to.
    pub checkpoint_id: Option<CheckpointId>,
    /// The transaction's payload; absent in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Payload>,
    /// The source position in a job's payload, as text for operators. Present only in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// When the transaction became COMMITTED. While acknowledgements are missing, this is the time of the decision.
    pub end_time: WallTime,
    /// The cause of the decision.
    pub end_reason: MaybeKnown<EndReason>,
}

impl LastCommitted {
    /// Creates a last commit without a checkpoint or payload.
    pub fn new(txn_id: TxnId, end_time: WallTime, end_reason: EndReason) -> Self {
        Self { txn_id, checkpoint_id: None, payload: None, position: None, end_time, end_reason: end_reason.into() }
    }
}

/// The response to `open`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OpenResponse {
    /// The client's new epoch, which the caller owns.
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
    /// The greatest id whose outcome has been evicted: the coordinator retains outcomes only for a while. New ids must
    /// be greater.
    pub evicted_through: Option<TxnId>,
    /// If the coordinator's store (its database) was restored from a backup: the stores that it was restored from. They
    /// are listed only once an operator has accepted, for this client, that later commits may be lost. A caller that
    /// last used one of them may then continue with this store.
    #[serde(default)]
    pub accepted_from: Vec<StoreId>,
}

impl OpenResponse {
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

/// A client in a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClientItem {
    /// The client name.
    pub client_name: ClientName,
    /// The client's current epoch.
    pub epoch: Epoch,
    /// The owner of the current epoch.
    pub owner: Option<String>,
    /// Whether an operator has deleted the client's outcomes with `forget`. Only a tombstone remains, which prevents
    /// the reuse of its ids and epochs.
    pub forgotten: bool,
    /// Whether the client was restored from a backup and is frozen until an operator accepts the restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unaccepted: bool,
    /// The client's last commit, without its payload.
    pub last_committed: Option<LastCommitted>,
    /// The number of transactions in each state. COMMITTED and ABORTED count only the outcomes that are still retained.
    pub counts: BTreeMap<MaybeKnown<TxnState>, u64>,
    /// With `dryRun=true`, the effect that the request would have. The other fields show the unchanged state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<Box<Preview>>,
}

impl ClientItem {
    /// Creates an item without an owner or transactions.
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

    /// Returns the number of the client's transactions in this state.
    pub fn count(&self, state: TxnState) -> u64 {
        self.counts.get(&MaybeKnown::Known(state)).copied().unwrap_or_default()
    }
}
