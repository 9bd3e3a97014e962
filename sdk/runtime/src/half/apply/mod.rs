//! Applies the decisions of half messages (commit or abort) to the sink, and acknowledges them to the coordinator.
//!
//! Each process of the sending service is an *instance*, and applies the decisions of its own messages:
//!
//! 1. A decision enters the queue (`queue.rs`). It comes from the application's `commit` or `rollback`, from recovery
//!    after a restart, or from polling the coordinator.
//! 2. When the queue's order allows it, a task commits or aborts the message in the sink, and retries temporary errors.
//! 3. The task acknowledges the decision in the group's name, so that the coordinator can finish the transaction.
//!
//! If an instance stalls, another one runs steps 2 and 3 for it (`takeover.rs`). Two instances can therefore apply the
//! same decision.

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

pub(super) struct DecidedMessage {
    pub(super) id: HalfId,
    pub(super) outcome: Outcome,
    /// The epoch of the sending process. Epochs number the successive processes of an instance, for fencing.
    pub(super) epoch: Epoch,
    /// The encoded *handle* by which the sink finds the message's staged records. The sender stored it at the
    /// coordinator as the transaction's payload. A commit needs it, and fetches it from there if it is `None`.
    pub(super) payload: Option<Payload>,
}

impl<S: TwoPhaseSink> Instance<S> {
    /// `called_at` is where the queue ended when the application called `commit`. The message waits only for the
    /// commits before that position. It is `None` if the decision has another source. See [`ApplyQueue::push`].
    pub(super) fn enqueue_decision(&self, message: DecidedMessage, called_at: Option<QueuePosition>) {
        self.apply_queue.send_modify(|queue| queue.push(message.id.txn_id, message.outcome, called_at, message));
    }

    /// Applies the queued decisions. Stops at the first failure, so that no later message is published before the
    /// failed one.
    pub(super) async fn run_apply_queue(self: Arc<Self>) {
        let mut queue_changes = self.apply_queue.subscribe();
        let mut running = JoinSet::new();
        let error = loop {
            self.apply_queue.send_if_modified(|queue| {
                while running.len() < MAX_CONCURRENT_TASKS
                    && let Some(message) = queue.start_next()
                {
                    running.spawn(reported(self.clone().apply_and_acknowledge(message)));
                }
                // Do not notify the queue's subscribers, or this loop would wake itself.
                false
            });
            tokio::select! {
                _ = queue_changes.changed() => {}
                Some(joined) = running.join_next() => match joined {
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

    async fn apply_and_acknowledge(self: Arc<Self>, message: DecidedMessage) -> Result<(), HalfError> {
        let txn_id = message.id.txn_id;
        // The fetch may show that nothing is left to apply. The decision is then only removed from the queue.
        let lacks_handle = message.outcome == Outcome::Committed && message.payload.is_none();
        let unapplied = if lacks_handle { self.fetch_unapplied_decision(&message.id).await? } else { Some(message) };
        if let Some(message) = unapplied {
            self.apply(&message).await?;
            self.apply_queue.send_modify(|queue| queue.mark_published(txn_id));
            self.acknowledge(&message).await?;
        }
        self.apply_queue.send_modify(|queue| queue.mark_acknowledged(txn_id));
        Ok(())
    }

    /// Fetches a message's decision from the coordinator. Returns `None` if there is nothing to apply: the group has
    /// acknowledged the decision, the coordinator no longer has the transaction, or it is undecided.
    async fn fetch_unapplied_decision(&self, id: &HalfId) -> Result<Option<DecidedMessage>, HalfError> {
        let txn = match self.retry_until_response(|| self.coordinator.get(&id.client, id.txn_id, None)).await {
            Ok(txn) => txn,
            Err(error)
                if matches!(error.code(), Some(Code::OutcomeExpired | Code::TxnNotFound | Code::ClientNotFound)) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        let mut participants = txn.participants.iter().flatten();
        let awaits_ack = participants.any(|participant| participant.name == self.group && !participant.acked);
        if !awaits_ack {
            return Ok(None);
        }
        let epoch = txn.epoch.unwrap_or(Epoch::FIRST);
        Ok(txn.state.outcome().map(|outcome| DecidedMessage { id: id.clone(), outcome, epoch, payload: txn.payload }))
    }

    async fn apply(&self, message: &DecidedMessage) -> Result<Option<Committed>, HalfError> {
        let committed = match self.apply_to_sink(message).await {
            Ok(committed) => committed,
            Err(error) => match self.fetch_unapplied_decision(&message.id).await? {
                Some(_) => return Err(error),
                // Another instance has applied and acknowledged the decision, so this attempt was a repetition. A sink
                // may forget an acknowledged commit and then fail its repetition, so the error is harmless.
                None => Some(Committed::Already),
            },
        };
        // `observer.pass` marks a step at which a crash test can kill the process.
        self.observer.pass(Point::Applied);
        Ok(committed)
    }

    /// Commits or aborts in the sink, and retries until the sink succeeds or rejects the call. Returns whether a commit
    /// was new or repeated, and `None` for an abort.
    async fn apply_to_sink(&self, message: &DecidedMessage) -> Result<Option<Committed>, HalfError> {
        let DecidedMessage { id, outcome, epoch, payload } = message;
        let txn = TxnContext::new(id.client.clone(), id.txn_id, *epoch).with_commit_order(CommitOrder::Concurrent);
        let handle = payload.as_ref().map(decode_payload::<S>).transpose()?.flatten();
        let delays = self.coordinator.retry_delays();
        let committer = &self.committer;
        match (outcome, &handle) {
            (Outcome::Committed, Some(handle)) => {
                let call = "sink.commit";
                let applied =
                    until_sink_settles(call, delays, RetryLimit::Unlimited, || committer.commit(&txn, handle)).await;
                let committed = applied.map_err(|error| HalfError::Sink { call, error })?;
                metrics::committed(committed);
                Ok(Some(committed))
            }
            (Outcome::Committed, None) => {
                Err(HalfError::Handle { why: format!("the coordinator has no handle for committed message {id}") })
            }
            (Outcome::Aborted, handle) => {
                let call = "sink.abort";
                let handle = handle.as_ref();
                let applied =
                    until_sink_settles(call, delays, RetryLimit::Unlimited, || committer.abort(&txn, handle)).await;
                applied.map_err(|error| HalfError::Sink { call, error })?;
                metrics::aborted();
                Ok(None)
            }
        }
    }

    async fn acknowledge(&self, message: &DecidedMessage) -> Result<(), HalfError> {
        let DecidedMessage { id, outcome, .. } = message;
        match self.retry_until_response(|| self.coordinator.ack(&id.client, id.txn_id, &self.group, *outcome)).await {
            Ok(_) => {}
            // Another instance acknowledged first, and the coordinator has since dropped the outcome.
            Err(error) if error.code() == Some(Code::OutcomeExpired) => {}
            Err(error) => return Err(error.into()),
        }
        self.observer.pass(Point::Acked);
        Ok(())
    }

    /// Polls the coordinator for this instance's messages that were decided elsewhere, and queues them. A timeout or an
    /// operator can decide a message. So can a check-back, in which the coordinator requests the outcome of the local
    /// transaction from any instance of the group.
    pub(super) async fn poll_decisions(self: Arc<Self>) {
        let mut cursor = None::<String>;
        loop {
            let poll = || self.coordinator.decisions(&self.group, Some(POLL_WAIT), cursor.as_deref());
            let page = match self.retry_until_response(poll).await {
                Ok(_) if self.ensure_running().is_err() => return,
                Ok(page) => page,
                Err(error) => return self.fail(error.into()),
            };
            for decision in page.decisions {
                self.enqueue_if_own(decision);
            }
            cursor = Some(page.cursor);
        }
    }

    /// Queues a polled decision if this instance sent the message. A poll returns the whole group's decisions.
    fn enqueue_if_own(&self, decision: Decision) {
        let id = HalfId::new(decision.client_name, decision.txn_id);
        match decision.outcome.known() {
            None => tracing::error!(%id, outcome = %decision.outcome, "unknown outcome; upgrade this instance"),
            Some(outcome) if id.client == self.client => {
                let message = DecidedMessage { id, outcome, epoch: self.epoch, payload: decision.payload };
                self.enqueue_decision(message, None);
            }
            Some(_) => {}
        }
    }

    async fn retry_until_response<T, F>(&self, request: impl Fn() -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        loop {
            match request().await {
                // The call has already retried with backoff until its own deadline, so no delay is needed here.
                Err(error @ ApiError::Unavailable { .. }) => self.warn_no_response(&error),
                response => return response,
            }
        }
    }

    pub(super) fn warn_no_response(&self, error: &ApiError) {
        tracing::warn!(group = %self.group, %error, "no response from the coordinator; retrying");
    }
}

fn decode_payload<S: TwoPhaseSink>(payload: &Payload) -> Result<Option<S::Handle>, HalfError> {
    let unreadable = |error: crate::commit::RuntimeError| HalfError::Handle { why: error.to_string() };
    let envelope = Envelope::from_payload(payload).map_err(unreadable)?;
    envelope.handle.map(|encoded| decode_handle(&encoded)).transpose().map_err(unreadable)
}
