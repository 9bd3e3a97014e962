//! Checks: which PREPARED transactions a group is to be asked for, and when.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::timers::TimedTxn;
use crate::types::Uptime;

/// Whom a transaction's next check is for, and when it is due.
pub(super) type NextCheck = (ParticipantName, Uptime);

/// The index by group. The truth is in the headers; this follows them.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckIndex {
    by_group: BTreeMap<ParticipantName, BTreeSet<TimedTxn>>,
    count: u64,
}

impl CheckIndex {
    pub(super) fn add(&mut self, (group, at): &NextCheck, client: &ClientName, id: TxnId) {
        let is_new = self.by_group.entry(group.clone()).or_default().insert((*at, client.clone(), id));
        self.count += u64::from(is_new);
    }

    pub(super) fn remove(&mut self, (group, at): &NextCheck, client: &ClientName, id: TxnId) {
        let Some(checks) = self.by_group.get_mut(group) else { return };
        self.count -= u64::from(checks.remove(&(*at, client.clone(), id)));
        if checks.is_empty() {
            self.by_group.remove(group);
        }
    }

    /// The next check of a group.
    pub(super) fn first(&self, group: &ParticipantName) -> Option<&TimedTxn> {
        self.by_group.get(group)?.first()
    }

    /// How many transactions are asked for.
    pub(super) const fn len(&self) -> u64 {
        self.count
    }

    /// For the invariants.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&ParticipantName, &TimedTxn)> {
        self.by_group.iter().flat_map(|(group, checks)| checks.iter().map(move |check| (group, check)))
    }
}
