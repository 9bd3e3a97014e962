//! The preserver keeps each client's newest outcomes, so that a repeated commit gets its outcome, not "not found".
//!
//! It follows Pulsar's PIP-255. An outcome goes through these stages:
//!
//! 1. `append` adds it in memory when the transaction is decided. From then on, `lookup.rs` finds it.
//! 2. `mark_terminal` moves it into the client's ring (`ring.rs`) once every participant has acknowledged.
//! 3. `flush` returns it for writing. This is separate from `append`, so that one write covers many outcomes.
//! 4. `expiry.rs` removes it when it is too old, or when the client has too many newer ones.
//!
//! PIP-255 keeps the newest N outcomes of both kinds together. Here N (`persist_count`) applies to commits and aborts
//! separately. Otherwise the aborts of a crash-looping job would evict the commit that its checkpoint still lists.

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

/// An outcome in memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutcomeEntry {
    pub(crate) outcome: Outcome,
    pub(crate) end_reason: EndReason,
    pub(crate) checkpoint_id: Option<CheckpointId>,
    /// `None` while the header is live: exempt from eviction and expiry.
    pub(crate) terminal: Option<OutcomeRecord>,
    /// Whether the store holds it, or will with the batch at hand.
    pub(crate) flushed: bool,
    /// The newest step that changed it.
    pub(crate) revision: Revision,
}

/// What is kept of a client.
#[derive(Debug, Clone)]
struct ClientOutcomes {
    /// Decided, and their headers live.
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

    fn bytes(&self) -> u64 {
        (self.committed.bytes() + self.aborted.bytes()) as u64
    }

    fn get(&self, id: TxnId) -> Option<OutcomeEntry> {
        let pending = self.pending.get(&id).copied();
        pending.or_else(|| self.committed.get(id)).or_else(|| self.aborted.get(id))
    }

    fn first_id(&self, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        let pending = self.pending.range(ids).next().map(|(id, _)| *id);
        pending.into_iter().chain(self.committed.first_id(ids)).chain(self.aborted.first_id(ids)).min()
    }
}

type ExpiryIndex = BTreeSet<(Uptime, ClientName, Outcome)>;

/// The outcomes of every client.
#[derive(Debug, Clone)]
pub(crate) struct TransactionMetadataPreserver {
    limits: Limits,
    clients: ClientMap<ClientOutcomes>,
    /// The oldest entry of each queue, by its end, unless it is among the newest that never expire: what expires next.
    expiry_index: ExpiryIndex,
    /// The oldest entry of each queue longer than N: what may be evicted next.
    eviction_index: ExpiryIndex,
    /// Terminal and not yet written.
    unflushed: BTreeMap<ClientName, BTreeSet<TxnId>>,
    next_termination: u64,
    totals: PerOutcome<u64>,
    bytes: u64,
}

/// One of a kind for each outcome.
#[derive(Debug, Clone, Default)]
struct PerOutcome<T> {
    committed: T,
    aborted: T,
}

impl<T> PerOutcome<T> {
    const fn of_mut(&mut self, outcome: Outcome) -> &mut T {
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
            totals: PerOutcome::default(),
            bytes: 0,
        }
    }

    /// Remembers a decision, in memory only; from here a lookup answers it. A second append is a no-op.
    pub(crate) fn append(&mut self, client: &ClientName, id: TxnId, entry: OutcomeEntry) -> bool {
        assert!(entry.terminal.is_none(), "a decision is appended before its header is terminal");
        self.ensure_client(client);
        let Some(kept) = self.clients.get_mut(client).filter(|kept| kept.get(id).is_none()) else { return false };
        kept.pending.insert(id, entry);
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

    /// The header is terminal: the outcome gets its place in the order of eviction and waits for the flush. Returns
    /// what `max_outcomes_per_client` drops for it.
    pub(crate) fn mark_terminal(
        &mut self,
        client: &ClientName,
        id: TxnId,
        now: Now,
        at: Revision,
    ) -> Vec<RemovedOutcome> {
        let termination = self.next_termination;
        let Some(entry) = self.clients.get_mut(client).and_then(|kept| kept.pending.remove(&id)) else {
            debug_assert!(false, "terminal without append, or twice");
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
        self.update_ring(client, outcome, |ring| ring.push(id, &record, at));
        self.trim(client, outcome)
    }

    /// Takes the outcomes of a client that the store holds, of one kind and in order of termination.
    pub(crate) fn load(&mut self, client: &ClientName, outcome: Outcome, outcomes: &[(TxnId, OutcomeRecord)]) {
        let Some((_, newest)) = outcomes.last() else { return };
        self.next_termination = self.next_termination.max(newest.termination + 1);
        self.ensure_client(client);
        self.update_ring(client, outcome, |ring| ring.load(outcomes));
    }

    /// Clients with outcomes to write.
    pub(crate) fn unflushed_clients(&self) -> Vec<ClientName> {
        self.unflushed.keys().cloned().collect()
    }

    /// Everything of this client that is terminal and not yet written; nothing when it is clean.
    pub(crate) fn flush(&mut self, client: &ClientName) -> Vec<(TxnId, OutcomeRecord)> {
        let ids = self.unflushed.remove(client).unwrap_or_default();
        let Some(kept) = self.clients.get_mut(client) else { return Vec::new() };
        let mut records = Vec::with_capacity(ids.len());
        for id in ids {
            let record = kept.committed.mark_flushed(id).or_else(|| kept.aborted.mark_flushed(id));
            records.extend(record.map(|record| (id, record)));
        }
        records
    }

    /// What is told about an outcome changes with this step.
    pub(crate) fn set_revision(&mut self, client: &ClientName, id: TxnId, at: Revision) {
        let Some(kept) = self.clients.get_mut(client) else { return };
        if let Some(entry) = kept.pending.get_mut(&id) {
            entry.revision = at;
        }
        kept.committed.set_revision(id, at);
        kept.aborted.set_revision(id, at);
    }

    /// Outcomes kept: COMMITTED, ABORTED.
    pub(crate) const fn totals(&self) -> [u64; 2] {
        [self.totals.committed, self.totals.aborted]
    }

    /// What the outcomes take in memory, in bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The door to a ring: what is next to go, and the sums, follow.
    fn update_ring<R>(
        &mut self,
        client: &ClientName,
        outcome: Outcome,
        change: impl FnOnce(&mut OutcomeRing) -> R,
    ) -> Option<R> {
        let name = self.clients.intern(client)?.clone();
        let kept = self.clients.get_mut(client)?;
        let (bytes, len, oldest) = (kept.bytes(), kept.ring(outcome).len(), kept.ring(outcome).oldest_expirable());
        let result = change(kept.ring_mut(outcome));
        let (bytes_now, len_now, oldest_now) =
            (kept.bytes(), kept.ring(outcome).len(), kept.ring(outcome).oldest_expirable());
        self.bytes = self.bytes - bytes + bytes_now;
        let total = self.totals.of_mut(outcome);
        *total = *total - len as u64 + len_now as u64;
        let (most, least) = (self.limits.persist_count, self.min_retained(outcome));
        let key = |ended: Uptime| (ended, name.clone(), outcome);
        update_index(
            &mut self.eviction_index,
            oldest.filter(|_| len > most),
            oldest_now.filter(|_| len_now > most),
            key,
        );
        update_index(
            &mut self.expiry_index,
            oldest.filter(|_| len > least),
            oldest_now.filter(|_| len_now > least),
            key,
        );
        Some(result)
    }
}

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
