//! Commits a transaction, confirms it on every partition, and writes the missing parts again.
//!
//! While a bundle unloads, a coordinator's lookup of a partition can fail with `BrokerMetadataException`. Pulsar counts
//! that as a delivered commit. The partition keeps the transaction open, and aborts it when a later one ends there. So
//! neither the response nor the marker proves that the rows have committed. Nor does a missing marker disprove it.
//!
//! 1. Before its commit, a writer stores a [`Manifest`] of its entries in the marker topic.
//! 2. A transaction counts as committed if the coordinator has said so, or if its marker or any row has committed.
//! 3. No marker is returned or replaced until the last commit is complete. Its input is therefore not acknowledged, and
//!    no later row commits. This holds for a successor too, which reads the manifest.
//! 4. A *repair* completes it: a new transaction with the same marker, and the same entries for each partition that
//!    lacks them. It starts once the coordinator has forgotten the original, which then cannot commit anywhere else.
//! 5. A repair commits only if the same parts are still missing after all earlier transactions have ended. It is
//!    confirmed like any other commit.
//! 6. Only then is the original discarded, because the broker may delete aborted entries at once.

use std::sync::Arc;

use ratified_runtime::{Outcome, direct::Marker};

use super::{
    Settings,
    history::Attempt,
    manifest::{Manifest, Span, Status, checksum},
    markers::MarkerLog,
    output::Output,
    repair::Repair,
    session::Session,
    transactions::PulsarTransaction,
};
use crate::{
    error::{Error, Result},
    lock::lock,
    message::EntryId,
    wire::TxnId,
};

/// After this many rounds of `settle`, the job's retry policy takes over.
const MAX_ROUNDS: usize = 12;

/// A commit that lacks its marker or some rows.
pub(super) struct Incomplete {
    pub(super) attempt: Attempt,
    pub(super) missing: Vec<(Span, Status)>,
}

impl Incomplete {
    fn parts(&self) -> (TxnId, Vec<Span>) {
        (self.attempt.txn, self.missing.iter().map(|(span, _)| *span).collect())
    }
}

/// The commits of one client.
pub(super) struct Commits<'a> {
    pub(super) session: &'a Arc<Session>,
    pub(super) settings: &'a Settings,
    pub(super) log: &'a mut MarkerLog,
}

impl Commits<'_> {
    /// Commits and confirms a flushed transaction. Returns `false` after a conflict.
    pub(super) async fn commit(&mut self, transaction: PulsarTransaction, marker: Marker<'_>) -> Result<bool> {
        let txn = transaction.id();
        let intent = transaction.intent;
        let Some(entry) = self.decide(transaction, marker.previous, marker.value, None).await? else {
            return Ok(false);
        };
        // Usually the marker arrives at once and every partition has committed. Otherwise `settle` repairs the commit.
        if self.log.read_marker(entry).await? && self.find_incomplete(None).await?.is_none() {
            self.clean_up().await?;
        } else if self.settle().await?.as_deref() != Some(marker.value) {
            return Err(Error::Unavailable(format!("the marker of Pulsar transaction {txn} was dropped or replaced")));
        }
        self.log.trim_before(intent); // A marker has the whole state, so earlier entries may be deleted.
        Ok(true)
    }

    /// Completes the last commit, and returns its marker.
    pub(super) async fn settle(&mut self) -> Result<Option<String>> {
        let mut forgotten = None;
        for _ in 0..MAX_ROUNDS {
            let own = lock(&self.session.open).clone();
            self.log.read(&own).await?;
            let Some(incomplete) = self.find_incomplete(None).await? else {
                self.clean_up().await?;
                return Ok(self.log.history.value.clone());
            };
            let txn = incomplete.attempt.txn;
            // The coordinator may still deliver the commit, so the parts are checked again once it has forgotten it.
            if forgotten == Some(txn) {
                Box::pin(self.repair(&incomplete)).await?;
            } else {
                self.session.coordinators.until_forgotten(txn).await?;
                forgotten = Some(txn);
            }
        }
        Err(Error::Unavailable("the last commit has not reached all its partitions yet".to_owned()))
    }

    /// Commits at the coordinator and returns the marker's entry. `repaired` is the commit that this one completes. It
    /// aborts and returns `None` if the marker is not `previous`, or if the missing parts are not those of `repaired`.
    async fn decide(
        &mut self,
        mut transaction: PulsarTransaction,
        previous: Option<&str>,
        value: &str,
        repaired: Option<&Incomplete>,
    ) -> Result<Option<EntryId>> {
        let txn = transaction.id();
        let output = transaction.output.take();
        let rows = output.as_ref().map(Output::spans).unwrap_or_default();
        let confirms = self.session.buffers.has_had_access(); // Whether this writer can use the admin API.
        let mut manifest = Manifest { previous: checksum(previous), rows, confirms, replaces: Vec::new() };
        if let Some(Incomplete { attempt, .. }) = repaired {
            manifest.replaces.clone_from(&attempt.manifest.replaces);
            manifest.replaces.push(attempt.txn);
        }
        let entry = self.log.propose(txn, transaction.intent, value, &manifest, output.as_ref()).await?;
        if self.log.history.value.as_deref() != previous
            || self.find_incomplete(Some(txn)).await?.as_ref().map(Incomplete::parts) != repaired.map(Incomplete::parts)
        {
            // A conflict. Abort at once, because the open marker blocks the topic's readers.
            return self.session.coordinators.abort(txn).await.map(|()| None);
        }
        if let Some(mut output) = output {
            let batches = Arc::new(std::mem::take(&mut output.retained));
            lock(&self.session.unconfirmed).insert(self.log.topic.clone(), (txn, batches));
            self.session.keep(self.settings, output);
        }
        transaction.commit().await.map(|()| Some(entry))
    }

    /// The last commit, unless it is complete. `own` is a transaction that has yet to commit.
    async fn find_incomplete(&mut self, own: Option<TxnId>) -> Result<Option<Incomplete>> {
        for attempt in self.log.history.candidates() {
            let known = if attempt.is_committed {
                Some(Outcome::Committed)
            } else {
                self.session.coordinators.outcome(attempt.txn)
            };
            if own == Some(attempt.txn) || known == Some(Outcome::Aborted) {
                continue;
            }
            let statuses = self.session.buffers.statuses(&attempt, known).await?;
            // Nothing proves that this attempt has committed (rule 2), so there is nothing to complete.
            if known.is_none() && !statuses.contains(&Status::Committed) {
                continue;
            }
            let mut missing = Vec::from_iter(attempt.manifest.rows.iter().copied().zip(statuses));
            // An `Unknown` part may have been delivered, so writing it again could duplicate rows.
            missing.retain(|(_, status)| matches!(status, Status::Open | Status::Aborted));
            if !attempt.has_marker || !missing.is_empty() {
                return Ok(Some(Incomplete { attempt, missing }));
            }
            self.log.history.confirm(attempt.txn);
        }
        Ok(None)
    }

    async fn repair(&mut self, incomplete: &Incomplete) -> Result<()> {
        let previous = self.log.history.value.clone();
        let repair = Repair::prepare(self, incomplete).await?;
        let mut output = self.session.output(self.settings).await?;
        let mut transaction = PulsarTransaction::begin(self.session, self.settings, self.log).await?;
        repair.send(&self.session.client, &mut output, transaction.sending(self.session, self.settings)).await?;
        transaction.output = Some(output);
        self.decide(transaction, previous.as_deref(), &repair.marker, Some(incomplete)).await.map(drop)
    }

    /// Releases what a repair might have needed: the batches in memory, and transactions that must not commit.
    async fn clean_up(&mut self) -> Result<()> {
        lock(&self.session.unconfirmed).remove(&self.log.topic);
        if !self.log.history.abandoned.is_empty() {
            self.log.orphans.clear_output(&self.log.history.abandoned).await?;
            self.log.history.abandoned.clear();
        }
        Ok(())
    }
}
