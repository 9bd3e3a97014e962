//! What the users have observed so far. Each new response is checked against it.

use std::collections::{BTreeMap, BTreeSet};

use ratified_cluster::Partition;
use ratified_protocol::{ClientName, TxnId};

use crate::model::state_machine::txn_id;

type Txn = (ClientName, u8);

/// All that anybody was told.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) outcomes: BTreeMap<Txn, bool>,
    pub(crate) epochs: BTreeMap<ClientName, u64>,
    /// Every epoch that somebody was given.
    pub(crate) issued_epochs: BTreeSet<(ClientName, u64)>,
    pub(crate) loads: BTreeMap<Partition, u64>,
    /// What the participant has heard.
    pub(crate) delivered_decisions: BTreeSet<(ClientName, TxnId)>,
    /// Outcomes that were asked for again in the end.
    pub(crate) reread_outcomes: BTreeSet<Txn>,
    pub(crate) listings: u64,
}

/// What was known when something was asked.
pub(crate) struct HistoryAtSend {
    pub(crate) outcome: Option<bool>,
    pub(crate) epoch: u64,
    pub(crate) loads: BTreeMap<Partition, u64>,
}

impl History {
    /// Whether everything was asked for and heard in the end.
    pub(crate) fn is_complete(&self) -> bool {
        self.listings > 0
            && self.outcomes.keys().all(|txn| {
                self.reread_outcomes.contains(txn) && self.delivered_decisions.contains(&(txn.0.clone(), txn_id(txn.1)))
            })
    }

    /// What is still to be asked for or heard.
    pub(crate) fn describe_missing(&self) -> String {
        let of = |txn: &&Txn| {
            !self.reread_outcomes.contains(*txn) || !self.delivered_decisions.contains(&(txn.0.clone(), txn_id(txn.1)))
        };
        let missing: Vec<_> = self.outcomes.keys().filter(of).collect();
        format!("{missing:?} and {} listings", self.listings)
    }

    /// Everything is to be asked for again.
    pub(crate) fn begin_final_checks(&mut self) {
        self.reread_outcomes.clear();
        self.listings = 0;
    }

    pub(super) fn check_outcome(&mut self, txn: Txn, told: bool) -> Result<(), String> {
        let known = *self.outcomes.entry(txn.clone()).or_insert(told);
        if known == told { Ok(()) } else { Err(format!("{txn:?} was {known} and is {told}")) }
    }
}
