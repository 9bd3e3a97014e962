//! What the simulated users have observed so far. Each new response is checked against this history.
//!
//! There are three kinds of user. *Clients* commit or abort transactions and read their outcomes. One *participant*
//! polls for all those decisions, as a sink would. One user repeatedly lists the clients, page by page.
//!
//! A run ends with a *final phase* without faults, which checks that the cluster has recovered and lost nothing. The
//! phase is complete when every known outcome has been read again by a client and received by the participant, and one
//! more listing has reached its last page.

use std::collections::{BTreeMap, BTreeSet};

use ratified_cluster::partition::Partition;
use ratified_protocol::{ClientName, TxnId};

use crate::model::state_machine::txn_id;

/// Identifies a transaction by its client and its number within that client.
type TxnKey = (ClientName, u8);

/// The combined observations of all users.
#[derive(Default)]
pub(crate) struct History {
    /// The outcome of each decided transaction: `true` if it committed.
    pub(crate) outcomes: BTreeMap<TxnKey, bool>,
    /// The highest epoch of each client. As with a Kafka producer, each opening of a client must raise its epoch.
    pub(crate) epochs: BTreeMap<ClientName, u64>,
    /// Every epoch that was returned, with its client. This detects an epoch that is issued twice.
    pub(crate) issued_epochs: BTreeSet<(ClientName, u64)>,
    /// For each partition, the highest epoch of an owning node (its *load number*) that any response has reported.
    pub(crate) loads: BTreeMap<Partition, u64>,
    /// The transactions whose decision the participant has received.
    pub(crate) delivered_decisions: BTreeSet<(ClientName, TxnId)>,
    /// The transactions whose outcome was returned to a client. `begin_final_checks` clears the set, so from then on it
    /// has the outcomes that were read again in the final phase.
    pub(crate) reread_outcomes: BTreeSet<TxnKey>,
    /// The number of client listings that reached their last page. The final phase resets this when it begins.
    pub(crate) listings: u64,
}

/// What the users already knew when a request was sent. The response must be at least this recent. It is not compared
/// with the current history, because a concurrent request may have returned newer state in the meantime.
pub(crate) struct HistoryAtSend {
    /// Whether the request's transaction had committed, or `None` if no outcome was known.
    pub(crate) outcome: Option<bool>,
    /// The highest epoch of the request's client, or 0 if it had none.
    pub(crate) epoch: u64,
    /// The highest load number of each partition.
    pub(crate) loads: BTreeMap<Partition, u64>,
}

impl History {
    /// Returns whether the final phase is done: a listing has finished, and every outcome is verified.
    pub(crate) fn is_complete(&self) -> bool {
        self.listings > 0 && self.outcomes.keys().all(|txn| self.is_verified(txn))
    }

    /// Describes the checks of the final phase that are still outstanding.
    pub(crate) fn describe_missing(&self) -> String {
        let unverified: Vec<_> = self.outcomes.keys().filter(|txn| !self.is_verified(txn)).collect();
        format!("unverified outcomes: {unverified:?}; finished listings: {}", self.listings)
    }

    /// Returns whether a client has read this transaction's outcome again, and the participant has received it.
    fn is_verified(&self, txn: &TxnKey) -> bool {
        let (client, number) = txn;
        self.reread_outcomes.contains(txn) && self.delivered_decisions.contains(&(client.clone(), txn_id(*number)))
    }

    /// Starts the final phase: forgets the earlier reads and listings, so that they must be repeated.
    pub(crate) fn begin_final_checks(&mut self) {
        self.reread_outcomes.clear();
        self.listings = 0;
    }

    /// Records an observed outcome. Fails if it contradicts an earlier one.
    pub(super) fn check_outcome(&mut self, txn: TxnKey, is_committed: bool) -> Result<(), String> {
        let was_committed = *self.outcomes.entry(txn.clone()).or_insert(is_committed);
        if was_committed != is_committed {
            return Err(format!("the outcome of {txn:?} changed from committed={was_committed} to {is_committed}"));
        }
        Ok(())
    }
}
