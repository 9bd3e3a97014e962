//! A prepared message, `Half`, and the two calls with which its sender decides it. Both record the decision at the
//! coordinator, and then queue it for the task that applies it to the sink (`apply/`).

use std::{fmt, sync::Arc};

use ratified_protocol::{CommitRequest, EpochRequest, Outcome, Payload, TxnId};

use super::{
    HalfError, HalfId, Instance,
    apply::{DecidedMessage, QueuePosition},
    error::to_half_error,
};
use crate::{api::CoordinatorApi, commit::Point, connector::TwoPhaseSink, warnings::reported};

/// A staged, undecided message. If it is dropped, a check decides it.
#[must_use = "commit or roll it back after the local transaction; otherwise a check decides it"]
pub struct Half<S: TwoPhaseSink> {
    pub(super) instance: Arc<Instance<S>>,
    pub(super) id: HalfId,
    /// The sink's encoded handle, which identifies the staged records.
    pub(super) payload: Payload,
}

impl<S: TwoPhaseSink> fmt::Debug for Half<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Half").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Half<S> {
    /// Returns the message's unique id.
    pub const fn id(&self) -> &HalfId {
        &self.id
    }

    /// Returns the transaction id. Store it in the local transaction so that a check can find it.
    pub const fn txn_id(&self) -> TxnId {
        self.id.txn_id
    }

    /// Commits the message; call it after the local transaction has committed. It returns once the decision is durable,
    /// and the message is published in the background. The request is retried until the coordinator responds. If you
    /// drop the future, a check decides the message.
    ///
    /// # Errors
    /// [`HalfError::Discarded`] if the message was already discarded. Send it again or compensate.
    pub async fn commit(&self) -> Result<(), HalfError> {
        self.instance.observer.pass(Point::LocallyCommitted);
        let HalfId { client, txn_id } = &self.id;
        // Note the current end of the queue. The commits that are already in it must be published before this one. Any
        // that are queued later overlap with this call, so they have no order (`apply/queue.rs`).
        let called_at = self.instance.apply_queue.borrow().end();
        let response =
            reported(self.instance.coordinator.commit(client, *txn_id, &CommitRequest::default(), None)).await;
        response.map_err(|error| to_half_error(&self.id, error))?;
        self.enqueue(Outcome::Committed, Some(called_at));
        Ok(())
    }

    /// Discards the message. Call it only if the local transaction can never commit.
    ///
    /// # Errors
    /// [`HalfError::Committed`] if the message was already committed.
    pub async fn rollback(&self) -> Result<(), HalfError> {
        reported(self.abort(&self.instance.coordinator)).await?;
        self.enqueue(Outcome::Aborted, None);
        Ok(())
    }

    /// Records the abort at the coordinator. This does not remove the staged records from the sink.
    pub(super) async fn abort(&self, coordinator: &CoordinatorApi) -> Result<(), HalfError> {
        // With the epoch, the coordinator rejects the abort if a newer process with this name has fenced this one.
        let request = EpochRequest { epoch: Some(self.instance.epoch) };
        let response = coordinator.abort(&self.id.client, self.id.txn_id, &request, None).await;
        response.map(drop).map_err(|error| to_half_error(&self.id, error))
    }

    /// Queues the decision for the sink. `called_at` is the queue's end when `commit` was called; an abort has none.
    fn enqueue(&self, outcome: Outcome, called_at: Option<QueuePosition>) {
        self.instance.observer.pass(Point::Decided);
        let message = DecidedMessage {
            id: self.id.clone(),
            outcome,
            epoch: self.instance.epoch,
            payload: Some(self.payload.clone()),
        };
        self.instance.enqueue_decision(message, called_at);
    }
}
