//! Sends a half message: begins its transaction, stages its records in the sink, and prepares it at the coordinator.
//!
//! The sender may die before it decides, so the prepare request lets any instance finish the message: it stores the
//! sink's handle, and schedules the check-back.

use std::{sync::PoisonError, time::Duration};

use ratified_protocol::{BeginRequest, CheckBack, Labels, Payload, PrepareRequest, TxnId};
use tokio::{runtime::Handle, time::Instant};

use super::{Half, HalfError, HalfId, HalfMessages, Instance, error::to_half_error};
use crate::{
    commit::{Envelope, Point, encode_handle},
    connector::{Slot, TwoPhaseSink, TxnContext},
    error::{ApiError, Cause},
    warnings::reported,
};

/// How long `send` retries temporary errors of the sink's `begin`, and how long the abort of a failed send is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl<S: TwoPhaseSink> HalfMessages<S> {
    /// Stages a message durably without publishing it. Begin the local transaction after this returns.
    ///
    /// # Errors
    /// See [`HalfError`]. The message is aborted; do not begin the local transaction.
    pub async fn send(&self, records: Vec<S::Record>) -> Result<Half<S>, HalfError> {
        self.send_labelled(Labels::default(), records).await
    }

    /// Like [`Self::send`], with labels for the check callback, such as an order's key.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_labelled(&self, labels: Labels, records: Vec<S::Record>) -> Result<Half<S>, HalfError> {
        let instance = &self.instance;
        instance.ensure_running()?;
        let id = HalfId::new(instance.client.clone(), instance.next_txn_id()?);
        // The guard's `Half` is used only for the abort, which needs no payload.
        let abort_on_drop =
            AbortOnDrop(Some(Half { instance: instance.clone(), id: id.clone(), payload: Payload::default() }));
        reported(instance.begin(&id, labels)).await?;
        let payload = reported(instance.stage(&id, records)).await?;
        reported(instance.prepare(&id, &payload)).await?;
        abort_on_drop.disarm();
        Ok(Half { instance: instance.clone(), id, payload })
    }
}

impl<S: TwoPhaseSink> Instance<S> {
    fn next_txn_id(&self) -> Result<TxnId, HalfError> {
        let txn_id = self.ids.lock().unwrap_or_else(PoisonError::into_inner).draw();
        Ok(txn_id.map_err(|error| ApiError::Setup(Cause::new(error)))?)
    }

    /// Begins the transaction with the whole group as its participant, so that any instance can acknowledge it.
    async fn begin(&self, id: &HalfId, labels: Labels) -> Result<(), HalfError> {
        let request = BeginRequest {
            epoch: Some(self.epoch),
            require_prepare: true,
            participants: self.group.clone().into(),
            labels,
            ..BeginRequest::default()
        };
        let response = self.coordinator.begin(&id.client, id.txn_id, &request).await;
        response.map_err(|error| self.handle_request_error(id, error))?;
        self.observer.pass(Point::Begun);
        Ok(())
    }

    /// Stages the records in the sink. Returns the sink's handle, encoded as the payload of the prepare request.
    async fn stage(&self, id: &HalfId, records: Vec<S::Record>) -> Result<Payload, HalfError> {
        let txn = TxnContext::new(id.client.clone(), id.txn_id, self.epoch);
        let retry_delays = self.coordinator.retry_delays();
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let handle = self.writers.stage(&self.sink, &txn, records, retry_delays, deadline).await?;
        self.observer.pass(Point::PreCommitted);
        // An `Envelope`, the payload of streaming jobs, has a worker's index (`Slot`), a handle and a source position.
        // A half message needs only the handle.
        let payload =
            encode_handle(&handle).and_then(|handle| Envelope::new(Slot::new(0), Some(handle), None).to_payload());
        payload.map_err(|error| HalfError::Handle { why: error.to_string() })
    }

    async fn prepare(&self, id: &HalfId, payload: &Payload) -> Result<(), HalfError> {
        let mut check_back = CheckBack::new(self.group.clone());
        check_back.after_ms = self.settings.first_check_delay;
        check_back.every_ms = self.settings.check_interval;
        let request = PrepareRequest {
            epoch: Some(self.epoch),
            checkpoint_id: None,
            payload: Some(payload.clone()),
            prepared_timeout_ms: self.settings.prepared_timeout,
            check_back: Some(check_back),
        };
        let response = self.coordinator.prepare(&id.client, id.txn_id, &request).await;
        response.map_err(|error| self.handle_request_error(id, error))?;
        self.observer.pass(Point::Prepared);
        Ok(())
    }

    fn handle_request_error(&self, id: &HalfId, error: ApiError) -> HalfError {
        let error = to_half_error(id, error);
        if matches!(error, HalfError::Fenced { .. }) {
            self.fail(error.clone());
        }
        error
    }
}

/// Aborts a message whose `send` fails or is cancelled. It holds `None` once the send has succeeded.
struct AbortOnDrop<S: TwoPhaseSink>(Option<Half<S>>);

impl<S: TwoPhaseSink> AbortOnDrop<S> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl<S: TwoPhaseSink> Drop for AbortOnDrop<S> {
    fn drop(&mut self) {
        let Some(half) = self.0.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            // The abort is best effort. If it fails, the transaction times out, or a check decides it.
            let coordinator = half.instance.coordinator.with_deadline(Instant::now() + RETRY_TIMEOUT);
            if let Err(error) = half.abort(&coordinator).await {
                tracing::debug!(id = %half.id, %error, "cannot abort a message whose send failed");
            }
        });
    }
}
