//! Applies a transaction's decision (commit or abort) to a participant's sink, and acknowledges it to the coordinator.
//!
//! A *participant* is a sink that takes part in a transaction that another client, the *owner*, begins and decides.
//! Before the decision, the participant *flushes* its staged records: it makes them durable, and saves the sink's
//! *handle*, which identifies them. The handle goes to the *pending store*, the participant's local record of its
//! unfinished transactions.
//!
//! `poll.rs` fetches the decisions. Those of one client are applied in order, and clients do not wait for each other.

mod poll;

use ratified_protocol::{ClientName, Code, Decision, Outcome, TxnId};

pub(super) use self::poll::poll_decisions;
use super::{ParticipantError, ParticipantPoint, Shared, error::to_participant_error, joined_txn::Phase};
use crate::{
    backoff::RetryLimit,
    commit::{metrics, until_sink_settles},
    connector::{SinkCommitter, TwoPhaseSink, TxnContext},
};

impl<S: TwoPhaseSink> Shared<S> {
    async fn apply_all(&self, decisions: Vec<Decision>) -> Result<(), ParticipantError> {
        for Decision { client_name, txn_id, outcome, .. } in decisions {
            let applied = match outcome.known() {
                Some(outcome) => self.apply_and_acknowledge(&client_name, txn_id, outcome, RetryLimit::Unlimited).await,
                None => Err(ParticipantError::OutcomeUnknown { client: client_name.clone(), txn_id, outcome }),
            };
            if let Err(error) = applied {
                tracing::error!(participant = %self.name, %error, "failed to apply a decision");
                return Err(error);
            }
        }
        Ok(())
    }

    /// Applies a decision, acknowledges it, and forgets the transaction. Temporary errors of the sink are retried
    /// until `limit`. Repeating the call is safe, because the sink recognises a decision that it has already applied.
    pub(super) async fn apply_and_acknowledge(
        &self,
        client: &ClientName,
        txn_id: TxnId,
        outcome: Outcome,
        limit: RetryLimit,
    ) -> Result<(), ParticipantError> {
        let Some(txn) = self.apply(client, txn_id, outcome, limit).await? else { return Ok(()) };
        self.acknowledge(&txn, outcome).await?;
        // A call of `observer` marks a step at which a crash test can kill the process.
        (self.observer)(ParticipantPoint::Acknowledged);
        self.forget_finished(txn_id).await
    }

    /// Commits or aborts the transaction in the sink, and returns its context for the acknowledgement. Returns `None`
    /// if the decision was already applied and acknowledged.
    pub(super) async fn apply(
        &self,
        client: &ClientName,
        txn_id: TxnId,
        outcome: Outcome,
        limit: RetryLimit,
    ) -> Result<Option<TxnContext>, ParticipantError> {
        let Some(joined) = self.find_joined(txn_id).filter(|joined| joined.txn.client == *client) else {
            // The pending store was lost, or never had the transaction. Without a handle, only an abort can succeed.
            let Some(txn) = self.fetch_unacknowledged(client, txn_id).await? else { return Ok(None) };
            (self.observer)(ParticipantPoint::Decided);
            self.apply_to_sink(&txn, outcome, None, limit).await?;
            return Ok(Some(txn));
        };
        (self.observer)(ParticipantPoint::Decided);
        let mut state = joined.state.lock().await;
        // A commit needs flushed records. `Decided` is accepted too, because this call may be a retry.
        if outcome == Outcome::Committed && !matches!(state.phase, Phase::Flushed | Phase::Decided) {
            return Err(self.not_flushed_error(&joined.txn));
        }
        state.phase = Phase::Decided;
        // Drop the writer, so that the resources that it holds, such as locks, cannot block the commit or abort.
        state.writer = None;
        let handle = state.handle.clone();
        drop(state);
        self.apply_to_sink(&joined.txn, outcome, handle, limit).await?;
        Ok(Some(joined.txn.clone()))
    }

    async fn apply_to_sink(
        &self,
        txn: &TxnContext,
        outcome: Outcome,
        handle: Option<S::Handle>,
        limit: RetryLimit,
    ) -> Result<(), ParticipantError> {
        let delays = self.coordinator.retry_delays();
        let committer = &self.committer;
        match (outcome, &handle) {
            (Outcome::Committed, Some(handle)) => {
                let call = "sink.commit";
                let applied = until_sink_settles(call, delays, limit, || committer.commit(txn, handle)).await;
                let committed = applied.map_err(|error| ParticipantError::Sink { call, error })?;
                metrics::committed(committed);
            }
            (Outcome::Committed, None) => return Err(self.not_flushed_error(txn)),
            (Outcome::Aborted, handle) => {
                let call = "sink.abort";
                let handle = handle.as_ref();
                let applied = until_sink_settles(call, delays, limit, || committer.abort(txn, handle)).await;
                applied.map_err(|error| ParticipantError::Sink { call, error })?;
                metrics::aborted();
            }
        }
        (self.observer)(ParticipantPoint::Applied);
        Ok(())
    }

    async fn acknowledge(&self, txn: &TxnContext, outcome: Outcome) -> Result<(), ParticipantError> {
        match self.coordinator.ack(&txn.client, txn.txn_id, &self.name, outcome).await {
            Ok(_) => Ok(()),
            // The coordinator drops the outcome only of a finished transaction. This participant has therefore already
            // acknowledged, or an operator has retired it so that the transaction could finish without it.
            Err(error) if error.code() == Some(Code::OutcomeExpired) => Ok(()),
            Err(error) => Err(to_participant_error(&self.name, txn, error)),
        }
    }

    /// Fetches the ids and the epoch of a transaction that this participant has no record of. Returns `None` if the
    /// coordinator expects no acknowledgement. For example, a poll can report a decision again while its
    /// acknowledgement is in flight, and the participant has dropped its record by the time it handles that response.
    async fn fetch_unacknowledged(
        &self,
        client: &ClientName,
        txn_id: TxnId,
    ) -> Result<Option<TxnContext>, ParticipantError> {
        let txn = match self.coordinator.get(client, txn_id, None).await {
            Ok(txn) => txn,
            Err(error) if error.code() == Some(Code::OutcomeExpired) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let mut participants = txn.participants.iter().flatten();
        let awaits_ack = participants.any(|participant| participant.name == self.name && !participant.acked);
        if !awaits_ack {
            return Ok(None);
        }
        let epoch = txn.epoch.unwrap_or(ratified_protocol::Epoch::FIRST);
        Ok(Some(TxnContext::new(client.clone(), txn_id, epoch)))
    }

    fn not_flushed_error(&self, txn: &TxnContext) -> ParticipantError {
        ParticipantError::NotFlushed { participant: self.name.clone(), client: txn.client.clone(), txn_id: txn.txn_id }
    }
}
