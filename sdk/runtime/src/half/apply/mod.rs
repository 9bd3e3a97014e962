//! Applies decisions to the sink and acknowledges them.
//!
//! 1. A decision about one of this instance's messages enters the queue (`queue.rs`). It comes from `commit` or
//!    `rollback`, from recovery, or from polling the coordinator.
//! 2. When the queue's order allows it, a task commits or aborts the message in the sink, and retries temporary errors.
//! 3. The task acknowledges the decision, so that the coordinator can finish the transaction.
//!
//! `takeover.rs` runs steps 2 and 3 for the messages of a stalled instance.

mod queue;
mod takeover;

use std::{future::Future, sync::Arc, time::Duration};

use ratified_protocol::{Code, Decision, Epoch, Outcome, Payload};
use tokio::task::JoinSet;

pub(super) use self::queue::{ApplyQueue, QueuePosition};
use super::{HalfError, HalfId, Instance, MAX_CONCURRENT_TASKS};
use crate::{
    backoff::RetryLimit,
    commit::{Envelope, Point, decode_handle, metrics, until_sink_settles},
    connector::{CommitOrder, Committed, SinkCommitter, TwoPhaseSink, TxnContext},
    error::{ApiError, SinkError},
    warnings::reported,
};

/// How long the coordinator may hold a request for new decisions.
const POLL_WAIT: Duration = Duration::from_secs(5);

/// A decision that is to be applied.
pub(super) struct DecidedMessage {
    pub(super) id: HalfId,
    pub(super) outcome: Outcome,
    pub(super) epoch: Epoch,
    /// What `prepare` gave; without it a commit has to be looked up.
    pub(super) payload: Option<Payload>,
}

impl<S: TwoPhaseSink> Instance<S> {
    /// Queues a decision of this instance.
    pub(super) fn enqueue_decision(&self, decided: DecidedMessage, called_at: Option<QueuePosition>) {
        self.apply_queue.send_modify(|queue| queue.push(decided.id.txn_id, decided.outcome, called_at, decided));
    }

    /// Works through the queue. Stops at the first failure, so that no later message overtakes the failed one.
    pub(super) async fn run_apply_queue(self: Arc<Self>) {
        let (mut changes, mut running) = (self.apply_queue.subscribe(), JoinSet::new());
        let error = loop {
            self.apply_queue.send_if_modified(|queue| {
                while running.len() < MAX_CONCURRENT_TASKS
                    && let Some(decided) = queue.start_next()
                {
                    running.spawn(reported(self.clone().finish(decided)));
                }
                false
            });
            tokio::select! {
                _ = changes.changed() => {}
                Some(ended) = running.join_next() => match ended {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => break error,
                    // The runtime is shutting down.
                    Err(error) if error.is_cancelled() => return,
                    Err(panic) => break HalfError::Sink { call: "sink.commit", error: SinkError::unusable(panic) },
                },
            }
        };
        self.fail(error);
        self.apply_queue.send_modify(ApplyQueue::halt);
    }

    async fn finish(self: Arc<Self>, decided: DecidedMessage) -> Result<(), HalfError> {
        let txn_id = decided.id.txn_id;
        let lacks_handle = decided.outcome == Outcome::Committed && decided.payload.is_none();
        let decided = if lacks_handle { self.fetch_unapplied_decision(&decided.id).await? } else { Some(decided) };
        if let Some(decided) = decided {
            self.apply(&decided).await?;
            self.apply_queue.send_modify(|queue| queue.mark_published(txn_id));
            self.acknowledge(&decided).await?;
        }
        self.apply_queue.send_modify(|queue| queue.mark_acknowledged(txn_id));
        Ok(())
    }

    /// A decision as it is now; nothing if the group has applied it.
    async fn fetch_unapplied_decision(&self, id: &HalfId) -> Result<Option<DecidedMessage>, HalfError> {
        let told = match self.until_answered(|| self.coordinator.get(&id.client, id.txn_id, None)).await {
            Ok(told) => told,
            Err(error)
                if matches!(error.code(), Some(Code::OutcomeExpired | Code::TxnNotFound | Code::ClientNotFound)) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        let is_awaited = told.participants.iter().flatten().any(|one| one.name == self.group && !one.acked);
        let outcome = told.state.outcome().filter(|_| is_awaited);
        let epoch = told.epoch.unwrap_or(Epoch::FIRST);
        Ok(outcome.map(|outcome| DecidedMessage { id: id.clone(), outcome, epoch, payload: told.payload }))
    }

    /// Applies a decision, retrying until the sink succeeds or rejects it. Returns what a commit found.
    async fn apply(&self, decided: &DecidedMessage) -> Result<Option<Committed>, HalfError> {
        let found = match self.apply_to_sink(decided).await {
            Ok(found) => found,
            Err(error) => match self.fetch_unapplied_decision(&decided.id).await? {
                Some(_) => return Err(error),
                // Another instance has applied and acknowledged it, so the sink no longer needs to have the proof.
                None => Some(Committed::Already),
            },
        };
        self.observer.pass(Point::Applied);
        Ok(found)
    }

    async fn apply_to_sink(&self, decided: &DecidedMessage) -> Result<Option<Committed>, HalfError> {
        let DecidedMessage { id, outcome, epoch, payload } = decided;
        let txn = TxnContext::new(id.client.clone(), id.txn_id, *epoch).with_commit_order(CommitOrder::Concurrent);
        let handle = payload.as_ref().map(handle_of::<S>).transpose()?.flatten();
        let (delays, committer) = (self.coordinator.retry_delays(), &self.committer);
        match (outcome, &handle) {
            (Outcome::Committed, Some(handle)) => {
                let call = "sink.commit";
                let applied =
                    until_sink_settles(call, delays, RetryLimit::Unlimited, || committer.commit(&txn, handle)).await;
                let found = applied.map_err(|error| HalfError::Sink { call, error })?;
                metrics::committed(found);
                Ok(Some(found))
            }
            (Outcome::Committed, None) => {
                Err(HalfError::Handle { why: format!("the coordinator has no handle for committed message {id}") })
            }
            (Outcome::Aborted, handle) => {
                let (call, handle) = ("sink.abort", handle.as_ref());
                let applied =
                    until_sink_settles(call, delays, RetryLimit::Unlimited, || committer.abort(&txn, handle)).await;
                applied.map_err(|error| HalfError::Sink { call, error })?;
                metrics::aborted();
                Ok(None)
            }
        }
    }

    async fn acknowledge(&self, DecidedMessage { id, outcome, .. }: &DecidedMessage) -> Result<(), HalfError> {
        match self.until_answered(|| self.coordinator.ack(&id.client, id.txn_id, &self.group, *outcome)).await {
            // Another instance was faster, and nothing is kept of it any more.
            Err(error) if error.code() != Some(Code::OutcomeExpired) => return Err(error.into()),
            _ => {}
        }
        self.observer.pass(Point::Acked);
        Ok(())
    }

    /// Queues this instance's messages that were decided elsewhere: by a check, a timeout or an operator.
    pub(super) async fn poll_decisions(self: Arc<Self>) {
        let mut cursor = None::<String>;
        loop {
            let poll = || self.coordinator.decisions(&self.group, Some(POLL_WAIT), cursor.as_deref());
            let page = match self.until_answered(poll).await {
                Ok(_) if self.ensure_running().is_err() => return,
                Ok(page) => page,
                Err(error) => return self.fail(error.into()),
            };
            page.decisions.into_iter().for_each(|decision| self.take(decision));
            cursor = Some(page.cursor);
        }
    }

    fn take(&self, decision: Decision) {
        let id = HalfId::new(decision.client_name, decision.txn_id);
        match decision.outcome.known() {
            None => tracing::error!(%id, outcome = %decision.outcome, "unknown outcome; upgrade this instance"),
            Some(outcome) if id.client == self.client => {
                self.enqueue_decision(
                    DecidedMessage { id, outcome, epoch: self.epoch, payload: decision.payload },
                    None,
                );
            }
            Some(_) => {}
        }
    }

    async fn until_answered<T, F>(&self, request: impl Fn() -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        loop {
            match request().await {
                Err(error @ ApiError::Unanswered { .. }) => self.warn_no_response(&error),
                response => return response,
            }
        }
    }

    pub(super) fn warn_no_response(&self, error: &ApiError) {
        tracing::warn!(group = %self.group, %error, "no response from the coordinator; retrying");
    }
}

fn handle_of<S: TwoPhaseSink>(payload: &Payload) -> Result<Option<S::Handle>, HalfError> {
    let unreadable = |error: crate::commit::RuntimeError| HalfError::Handle { why: error.to_string() };
    let envelope = Envelope::from_payload(payload).map_err(unreadable)?;
    envelope.handle.map(|encoded| decode_handle(&encoded)).transpose().map_err(unreadable)
}
