//! Indexes the scheduled check-backs by producer group and due time.
//!
//! A check-back asks a group of producers for the outcome of a PREPARED transaction. `requests/poll_checks.rs` reads
//! this index when a member of the group polls.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::timers::TimedTxn;
use crate::types::Uptime;

/// The group that receives a transaction's next check-back, and the time at which it is due.
pub(super) type NextCheck = (ParticipantName, Uptime);

/// The index. It is derived from the transactions, and `transaction_updates.rs` maintains it.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckIndex {
    by_group: BTreeMap<ParticipantName, BTreeSet<TimedTxn>>,
    count: u64,
}

impl CheckIndex {
    pub(super) fn add(&mut self, (group, due): &NextCheck, client: &ClientName, id: TxnId) {
        let is_new = self.by_group.entry(group.clone()).or_default().insert((*due, client.clone(), id));
        if is_new {
            self.count += 1;
        }
    }

    pub(super) fn remove(&mut self, (group, due): &NextCheck, client: &ClientName, id: TxnId) {
        let Some(checks) = self.by_group.get_mut(group) else { return };
        let was_present = checks.remove(&(*due, client.clone(), id));
        if was_present {
            self.count -= 1;
        }
        if checks.is_empty() {
            self.by_group.remove(group);
        }
    }

    /// Returns a group's earliest check-back, whether or not it is due.
    pub(super) fn first(&self, group: &ParticipantName) -> Option<&TimedTxn> {
        self.by_group.get(group)?.first()
    }

    pub(super) const fn len(&self) -> u64 {
        self.count
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ParticipantName, &TimedTxn)> {
        self.by_group.iter().flat_map(|(group, checks)| checks.iter().map(move |check| (group, check)))
    }
}
