//! The *preserver* is the table of each client's newest transaction outcomes. It lets a repeated commit get its outcome
//! instead of "not found".
//!
//! It follows Pulsar's PIP-255. An outcome goes through these stages:
//!
//! 1. `append` adds it in memory when the transaction is decided. From then on, `lookup.rs` finds it.
//! 2. Once every participant has acknowledged, the outcome is *terminal*. `mark_terminal` then moves it into one of the
//!    client's two ring buffers (`ring.rs`), for commits or for aborts.
//! 3. `flush` returns it for writing. This is separate from `append`, so that one write covers many outcomes.
//! 4. `expiry.rs` removes it when it is too old (*expiry*), or when the client has too many newer ones (*eviction*).
//!
//! PIP-255 keeps the newest N outcomes of both kinds together. Here N (`persist_count`) applies to commits and aborts
//! separately. Otherwise a client that crashes in a loop would, with its many aborts, evict a commit that it still
//! has to retry when it restores its last checkpoint.

mod expiry;
mod lookup;
mod ring;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use ratified_protocol::{CheckpointId, ClientName, EndReason, Outcome, TxnId};

use self::ring::OutcomeRing;
pub(crate) use self::{expiry::RemovedOutcome, lookup::preserved_txn};
use crate::{
    client_map::ClientMap,
    types::{Limits, Now, OutcomeRecord, Revision, Uptime},
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct OutcomeEntry {
    pub(crate) outcome: Outcome,
    pub(crate) end_reason: EndReason,
    pub(crate) checkpoint_id: Option<CheckpointId>,
    /// The record to store. `None` while acknowledgements are missing, and such an entry is never evicted or expired.
    pub(crate) terminal: Option<OutcomeRecord>,
    /// Whether the store holds the outcome, or will hold it after the current batch.
    pub(crate) flushed: bool,
    /// The sequence number of the outcome's latest change. That change must be durable before a response reports the
    /// outcome.
    pub(crate) revision: Revision,
}

/// The outcomes of one client.
#[derive(Debug, Clone)]
struct ClientOutcomes {
    /// The decided transactions that still await acknowledgements.
    pending: BTreeMap<TxnId, OutcomeEntry>,
    committed: OutcomeRing,
    aborted: OutcomeRing,
}

impl ClientOutcomes {
    const fn new() -> Self {
        Self {
            pending: BTreeMap::new(),
            committed: OutcomeRing::new(Outcome::Committed),
            aborted: OutcomeRing::new(Outcome::Aborted),
        }
    }

    const fn ring(&self, outcome: Outcome) -> &OutcomeRing {
        match outcome {
            Outcome::Committed => &self.committed,
            Outcome::Aborted => &self.aborted,
        }
    }

    const fn ring_mut(&mut self, outcome: Outcome) -> &mut OutcomeRing {
        match outcome {
            Outcome::Committed => &mut self.committed,
            Outcome::Aborted => &mut self.aborted,
        }
    }

    fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.committed.len() == 0 && self.aborted.len() == 0
    }

    fn get(&self, id: TxnId) -> Option<OutcomeEntry> {
        let pending = self.pending.get(&id).copied();
        pending.or_else(|| self.committed.get(id)).or_else(|| self.aborted.get(id))
    }

    fn first_id(&self, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        let pending = self.pending.range(ids).next().map(|(id, _)| *id);
        [pending, self.committed.first_id(ids), self.aborted.first_id(ids)].into_iter().flatten().min()
    }
}

/// Rings, ordered by the end time of their oldest outcome. The client and the kind of outcome identify a ring.
type ExpiryIndex = BTreeSet<(Uptime, ClientName, Outcome)>;

#[derive(Debug, Clone)]
pub(crate) struct TransactionMetadataPreserver {
    limits: Limits,
    clients: ClientMap<ClientOutcomes>,
    /// The rings that hold more than the minimum that expiry spares. The first has the next outcome to expire.
    expiry_index: ExpiryIndex,
    /// The rings that hold more than `persist_count` outcomes. The first has the next outcome to evict.
    eviction_index: ExpiryIndex,
    /// The terminal outcomes that `flush` has not returned yet.
    unflushed: BTreeMap<ClientName, BTreeSet<TxnId>>,
    /// The sequence number of the next transaction to finish. It is stored, so that rings keep their order on restart.
    next_termination: u64,
    totals: OutcomeCounts,
    /// The memory that all rings have allocated.
    bytes: u64,
}

#[derive(Debug, Clone, Default)]
struct OutcomeCounts {
    committed: u64,
    aborted: u64,
}

impl OutcomeCounts {
    const fn get_mut(&mut self, outcome: Outcome) -> &mut u64 {
        match outcome {
            Outcome::Committed => &mut self.committed,
            Outcome::Aborted => &mut self.aborted,
        }
    }
}

impl TransactionMetadataPreserver {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            clients: ClientMap::new(),
            expiry_index: ExpiryIndex::new(),
            eviction_index: ExpiryIndex::new(),
            unflushed: BTreeMap::new(),
            next_termination: 1,
            totals: OutcomeCounts::default(),
            bytes: 0,
        }
    }

    /// Adds a decision, in memory only. Returns `false` and changes nothing if the transaction already has an entry.
    pub(crate) fn append(&mut self, client: &ClientName, id: TxnId, entry: OutcomeEntry) -> bool {
        assert!(entry.terminal.is_none(), "an outcome must be appended before its transaction finishes");
        self.ensure_client(client);
        let Some(outcomes) = self.clients.get_mut(client) else { return false };
        if outcomes.get(id).is_some() {
            return false;
        }
        outcomes.pending.insert(id, entry);
        true
    }

    /// Caches the position of this client, for the lookups that follow.
    pub(crate) fn cache_client(&mut self, client: &ClientName) {
        self.clients.intern(client);
    }

    fn ensure_client(&mut self, client: &ClientName) {
        if self.clients.get_mut(client).is_none() {
            self.clients.insert(client.clone(), ClientOutcomes::new());
        }
    }

    /// Moves a fully acknowledged outcome to the end of its ring, and queues it for the next flush.
    ///
    /// Returns the older outcomes that were removed to stay within `max_outcomes_per_client`.
    pub(crate) fn mark_terminal(
        &mut self,
        client: &ClientName,
        id: TxnId,
        now: Now,
        revision: Revision,
    ) -> Vec<RemovedOutcome> {
        let termination = self.next_termination;
        let Some(entry) = self.clients.get_mut(client).and_then(|outcomes| outcomes.pending.remove(&id)) else {
            debug_assert!(false, "the outcome was never appended, or is already terminal");
            return Vec::new();
        };
        self.next_termination += 1;
        let outcome = entry.outcome;
        let record = OutcomeRecord {
            outcome,
            end_reason: entry.end_reason,
            checkpoint_id: entry.checkpoint_id,
            end_time: now.wall,
            ended: now.uptime,
            termination,
        };
        self.unflushed.entry(client.clone()).or_default().insert(id);
        self.update_ring(client, outcome, |ring| ring.push(id, &record, revision));
        self.trim(client, outcome)
    }

    /// Loads a client's stored commits or its stored aborts. `records` must be in the order in which they finished.
    pub(crate) fn load(&mut self, client: &ClientName, outcome: Outcome, records: &[(TxnId, OutcomeRecord)]) {
        let Some((_, newest)) = records.last() else { return };
        self.next_termination = self.next_termination.max(newest.termination + 1);
        self.ensure_client(client);
        self.update_ring(client, outcome, |ring| ring.load(records));
    }

    pub(crate) fn unflushed_clients(&self) -> Vec<ClientName> {
        self.unflushed.keys().cloned().collect()
    }

    /// Returns the client's unwritten terminal outcomes and marks them as flushed. The caller must write them.
    pub(crate) fn flush(&mut self, client: &ClientName) -> Vec<(TxnId, OutcomeRecord)> {
        let ids = self.unflushed.remove(client).unwrap_or_default();
        let Some(outcomes) = self.clients.get_mut(client) else { return Vec::new() };
        let mut records = Vec::with_capacity(ids.len());
        for id in ids {
            if let Some(record) = outcomes.committed.mark_flushed(id).or_else(|| outcomes.aborted.mark_flushed(id)) {
                records.push((id, record));
            }
        }
        records
    }

    /// Makes responses about this outcome wait until `revision` is durable. Call it when that revision changes the
    /// content of those responses.
    pub(crate) fn set_revision(&mut self, client: &ClientName, id: TxnId, revision: Revision) {
        let Some(outcomes) = self.clients.get_mut(client) else { return };
        if let Some(entry) = outcomes.pending.get_mut(&id) {
            entry.revision = revision;
        }
        outcomes.committed.set_revision(id, revision);
        outcomes.aborted.set_revision(id, revision);
    }

    /// Returns the number of terminal outcomes, as `[committed, aborted]`.
    pub(crate) const fn totals(&self) -> [u64; 2] {
        [self.totals.committed, self.totals.aborted]
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Applies `change` to one ring, and updates the totals and both indexes to match. Returns `None` if the client has
    /// no outcomes. Every change to a ring's length or expiry must go through this method.
    fn update_ring<R>(
        &mut self,
        client: &ClientName,
        outcome: Outcome,
        change: impl FnOnce(&mut OutcomeRing) -> R,
    ) -> Option<R> {
        let name = self.clients.intern(client)?.clone();
        let ring = self.clients.get_mut(client)?.ring_mut(outcome);
        let before = RingSummary::of(ring);
        let result = change(ring);
        let after = RingSummary::of(ring);

        self.bytes = self.bytes - before.bytes + after.bytes;
        let total = self.totals.get_mut(outcome);
        *total = *total - before.len as u64 + after.len as u64;

        // Each index lists the ring only while that index's rule may remove the ring's oldest outcome.
        let key = |ended: Uptime| (ended, name.clone(), outcome);
        let persist_count = self.limits.persist_count;
        update_index(&mut self.eviction_index, before.removable(persist_count), after.removable(persist_count), key);
        let min_retained = self.min_retained(outcome);
        update_index(&mut self.expiry_index, before.removable(min_retained), after.removable(min_retained), key);
        Some(result)
    }
}

struct RingSummary {
    bytes: u64,
    len: usize,
    oldest_expirable: Option<Uptime>,
}

impl RingSummary {
    fn of(ring: &OutcomeRing) -> Self {
        Self { bytes: ring.bytes() as u64, len: ring.len(), oldest_expirable: ring.oldest_expirable() }
    }

    /// Returns the end time of the oldest outcome, if a rule that spares the newest `spared` outcomes may remove it.
    fn removable(&self, spared: usize) -> Option<Uptime> {
        if self.len > spared { self.oldest_expirable } else { None }
    }
}

/// Moves a ring's entry in `index` from the time `before` to the time `after`. `None` means that it has no entry.
fn update_index<K: Ord>(
    index: &mut BTreeSet<K>,
    before: Option<Uptime>,
    after: Option<Uptime>,
    key: impl Fn(Uptime) -> K,
) {
    if before == after {
        return;
    }
    if let Some(before) = before {
        index.remove(&key(before));
    }
    if let Some(after) = after {
        index.insert(key(after));
    }
}

#[cfg(test)]
mod tests;
