//! Finishes a participant's transactions by looking each one up at the coordinator.
//!
//! A poll reports a decision only if the coordinator is waiting for this participant's acknowledgement. Polling alone
//! would therefore leave a transaction in the pending store forever in these cases:
//!
//! * The process crashed, or the join failed, before the participant had registered.
//! * An operator has *retired* the participant, so that the coordinator no longer waits for it.
//! * The coordinator no longer knows the transaction.
//!
//! The lookup covers these. It runs at `open`, and whenever a poll returns no decision.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use ratified_protocol::{Code, Txn, TxnId};
use tokio::time::Instant;

use super::{
    ParticipantError, ParticipantReport, Shared,
    joined_txn::{JoinedTxn, Phase},
    pending_entry::PendingEntry,
};
use crate::{
    backoff::RetryLimit,
    commit::LostPolicy,
    connector::{SinkCommitter, TwoPhaseSink},
    error::SinkError,
};

/// A copy of a joined transaction's state, taken before the request to the coordinator.
struct LocalState {
    phase: Phase,
    /// Whether this process has begun the transaction in the sink, which it does at the end of a successful join. It is
    /// `false` if an earlier process joined, or if the join failed or was cancelled.
    has_writer: bool,
}

impl<S: TwoPhaseSink> Shared<S> {
    /// Loads the transactions of the previous process from the pending store, and applies those that are decided.
    ///
    /// Clients are recovered concurrently. Temporary errors of the sink are retried for `timeout`, and the remaining
    /// decisions are then left to the background task.
    pub(super) async fn recover(&self, timeout: Duration) -> Result<ParticipantReport, ParticipantError> {
        let mut report = ParticipantReport::default();
        for (txn_id, entry) in self.pending_log.contents().entries {
            // Without data, the entry has only the transaction's id, and a lookup would also need its client. A flush
            // syncs that data, so the process crashed before it flushed, and nothing needs committing. Drop the entry.
            // If the participant had registered, a poll still reports the decision.
            let Some(entry) = entry else {
                self.pending_log.remove(txn_id).await?;
                continue;
            };
            let joined = JoinedTxn::from_entry(txn_id, PendingEntry::decode(&entry)?);
            self.insert_joined(&Arc::new(joined))?;
        }
        let limit = RetryLimit::Until(Instant::now() + timeout);
        let by_client = self.joined_by_client().into_values();
        let client_reports = join_all(by_client.map(|txns| self.reconcile_all(txns, limit))).await;
        for client_report in client_reports {
            report.merge(client_report?);
        }
        report.pending =
            self.all_joined().iter().map(|joined| (joined.txn.client.clone(), joined.txn.txn_id)).collect();
        Ok(report)
    }

    /// Reconciles the transactions of one client, oldest first. An error that concerns only one transaction is returned
    /// at the end, so that it does not keep the others from finishing.
    pub(super) async fn reconcile_all(
        &self,
        txns: Vec<Arc<JoinedTxn<S>>>,
        limit: RetryLimit,
    ) -> Result<ParticipantReport, ParticipantError> {
        let mut report = ParticipantReport::default();
        let mut first_error = None;
        for joined in txns {
            match self.reconcile(&joined, &mut report, limit).await {
                Ok(()) => {}
                // The sink still fails at the time limit. Stop here, because the client's later transactions must not
                // be applied before this one. The background task retries them.
                Err(ParticipantError::Sink { call, error: error @ SinkError::Retry { .. } }) => {
                    tracing::warn!(participant = %self.name, call, %error, "recovery continues in the background");
                    break;
                }
                // A failure of the coordinator or of the pending store would affect the other transactions too.
                Err(error @ (ParticipantError::Coordinator(_) | ParticipantError::Pending(_))) => return Err(error),
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }
        first_error.map_or(Ok(report), Err)
    }

    async fn reconcile(
        &self,
        joined: &JoinedTxn<S>,
        report: &mut ParticipantReport,
        limit: RetryLimit,
    ) -> Result<(), ParticipantError> {
        let mut local = {
            let state = joined.state.lock().await;
            LocalState { phase: state.phase.clone(), has_writer: state.writer.is_some() }
        };
        if matches!(local.phase, Phase::Joining) {
            // A join that is still running may register at any moment, so leave it alone.
            if !joined.is_abandoned() {
                return Ok(());
            }
            // The call of `join` was cancelled or failed, so nothing can write to this transaction. Treat it like one
            // that an earlier process joined: open, and without a writer. Only the local copy changes.
            local.phase = Phase::Open;
        }
        match self.coordinator.get(&joined.txn.client, joined.txn.txn_id, None).await {
            Ok(txn) => self.reconcile_known(joined, &local, &txn, report, limit).await,
            Err(error) => match error.code() {
                Some(code @ (Code::TxnNotFound | Code::ClientNotFound | Code::OutcomeExpired)) => {
                    self.reconcile_forgotten(joined, &local.phase, code, report).await
                }
                _ => Err(error.into()),
            },
        }
    }

    async fn reconcile_known(
        &self,
        joined: &JoinedTxn<S>,
        local: &LocalState,
        txn: &Txn,
        report: &mut ParticipantReport,
        limit: RetryLimit,
    ) -> Result<(), ParticipantError> {
        let client = &joined.txn.client;
        let txn_id = joined.txn.txn_id;
        let is_registered = txn.participants.iter().flatten().any(|participant| participant.name == self.name);
        if let Some(outcome) = txn.state.outcome() {
            // Save the identity of the coordinator's database before applying its decision. A restart then notices if
            // that database was rolled back to before the decision.
            self.record_store_identity().await?;
            if is_registered {
                self.apply_and_acknowledge(client, txn_id, outcome, limit).await?;
                report.applied += 1;
                return Ok(());
            }
            // The participant was retired before the decision. The coordinator expects no acknowledgement, but the
            // outcome still applies to the staged records.
            tracing::warn!(participant = %self.name, %client, %txn_id, "decided without this participant");
            self.apply(client, txn_id, outcome, limit).await?;
            report.applied += 1;
            return self.forget_finished(txn_id).await;
        }
        if is_registered {
            // The transaction is undecided, and a poll will report its decision.
            return Ok(());
        }
        match local.phase {
            // No join has completed in this process, and nothing was flushed. The join therefore ended before it had
            // registered. The coordinator does not wait for this participant, so drop the transaction.
            Phase::Open if !local.has_writer => {
                report.never_joined.push((client.clone(), txn_id));
                self.forget_finished(txn_id).await
            }
            // The participant got as far as staging, so it had registered. An operator must have retired it since.
            _ => Err(ParticipantError::Retired { participant: self.name.clone() }),
        }
    }

    /// Handles a transaction that the coordinator does not know, or whose outcome it has deleted.
    ///
    /// If the sink holds no flushed records of it, the outcome was applied earlier or there is nothing to commit. If it
    /// does hold some, `on_forgotten` chooses between failing and leaving them staged.
    async fn reconcile_forgotten(
        &self,
        joined: &JoinedTxn<S>,
        phase: &Phase,
        code: Code,
        report: &mut ParticipantReport,
    ) -> Result<(), ParticipantError> {
        let client = joined.txn.client.clone();
        let txn_id = joined.txn.txn_id;
        let staged = self.committer.list_staged(&client).await;
        let staged = staged.map_err(|error| ParticipantError::Sink { call: "sink.list_staged", error })?;
        // `list_staged` returns the transactions whose records the sink still holds without a decision.
        let is_staged = staged.contains(&txn_id) && matches!(phase, Phase::Flushed);
        if is_staged && self.on_forgotten == LostPolicy::Fail {
            return Err(ParticipantError::Forgotten { client, txn_id, code });
        }
        tracing::warn!(participant = %self.name, %client, %txn_id, ?code, is_staged, "unknown outcome; skipping");
        report.forgotten.push((client, txn_id));
        self.forget_finished(txn_id).await
    }

    pub(super) async fn forget_finished(&self, txn_id: TxnId) -> Result<(), ParticipantError> {
        self.pending_log.remove(txn_id).await?;
        self.remove_joined(txn_id);
        Ok(())
    }
}
