//! Responses about a client: the result of `open`, its last commit, and its entry in a listing.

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
    pub end_reason: MaybeKnown<EndReason>,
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
    pub counts: BTreeMap<MaybeKnown<TxnState>, u64>,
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
        self.counts.get(&MaybeKnown::Known(state)).copied().unwrap_or_default()
    }
}
