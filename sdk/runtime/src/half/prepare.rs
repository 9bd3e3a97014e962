//! Sends a half message: begins its transaction, stages its records in the sink, and prepares it at the coordinator.
//!
//! The prepare request stores the sink's handle, so that any instance of the group can apply the decision. It also
//! schedules the check-back, which decides the message if its sender does not.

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

/// How long staging waits for a sink that fails for now, and how long a message that is given up is taken back for.
const PATIENCE: Duration = Duration::from_secs(10);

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
        let shared = &self.instance;
        shared.ensure_running()?;
        let id = HalfId::new(shared.client.clone(), shared.draw()?);
        let unsent = Unsent(Some(Half { instance: shared.clone(), id: id.clone(), payload: Payload::default() }));
        reported(shared.begin(&id, labels)).await?;
        let payload = reported(shared.stage(&id, records)).await?;
        reported(shared.prepare(&id, &payload)).await?;
        unsent.sent();
        Ok(Half { instance: shared.clone(), id, payload })
    }
}

impl<S: TwoPhaseSink> Instance<S> {
    fn draw(&self) -> Result<TxnId, HalfError> {
        let drawn = self.ids.lock().unwrap_or_else(PoisonError::into_inner).draw();
        Ok(drawn.map_err(|error| ApiError::Setup(Cause::new(error)))?)
    }

    async fn begin(&self, id: &HalfId, labels: Labels) -> Result<(), HalfError> {
        let request = BeginRequest {
            epoch: Some(self.epoch),
            require_prepare: true,
            participants: self.group.clone().into(),
            labels,
            ..BeginRequest::default()
        };
        let begun = self.coordinator.begin(&id.client, id.txn_id, &request).await;
        begun.map_err(|error| self.refused(id, error))?;
        self.observer.pass(Point::Begun);
        Ok(())
    }

    async fn stage(&self, id: &HalfId, records: Vec<S::Record>) -> Result<Payload, HalfError> {
        let txn = TxnContext::new(id.client.clone(), id.txn_id, self.epoch);
        let until = (self.coordinator.retry_delays(), Instant::now() + PATIENCE);
        let handle = self.writers.stage(&self.sink, &txn, records, until).await?;
        self.observer.pass(Point::PreCommitted);
        let payload =
            encode_handle(&handle).and_then(|handle| Envelope::new(Slot::new(0), Some(handle), None).to_payload());
        payload.map_err(|error| HalfError::Handle { why: error.to_string() })
    }

    async fn prepare(&self, id: &HalfId, payload: &Payload) -> Result<(), HalfError> {
        let mut asked = CheckBack::new(self.group.clone());
        (asked.after_ms, asked.every_ms) = (self.settings.first_check_delay, self.settings.check_interval);
        let request = PrepareRequest {
            epoch: Some(self.epoch),
            checkpoint_id: None,
            payload: Some(payload.clone()),
            prepared_timeout_ms: Some(self.settings.prepared_timeout),
            check_back: Some(asked),
        };
        let prepared = self.coordinator.prepare(&id.client, id.txn_id, &request).await;
        prepared.map_err(|error| self.refused(id, error))?;
        self.observer.pass(Point::Prepared);
        Ok(())
    }

    /// An instance that was overtaken sends nothing more.
    fn refused(&self, id: &HalfId, error: ApiError) -> HalfError {
        let error = to_half_error(id, error);
        if matches!(error, HalfError::Fenced { .. }) {
            self.fail(error.clone());
        }
        error
    }
}

/// A message on its way. Whatever ends that, an error or a caller that has gone, takes it back.
struct Unsent<S: TwoPhaseSink>(Option<Half<S>>);

impl<S: TwoPhaseSink> Unsent<S> {
    fn sent(mut self) {
        self.0 = None;
    }
}

impl<S: TwoPhaseSink> Drop for Unsent<S> {
    fn drop(&mut self) {
        let (Some(half), Ok(runtime)) = (self.0.take(), Handle::try_current()) else { return };
        runtime.spawn(async move {
            // If it does not come through, the transaction runs into its timeout, or the group is asked.
            let coordinator = half.instance.coordinator.with_deadline(Instant::now() + PATIENCE);
            if let Err(error) = half.abort(&coordinator).await {
                tracing::debug!(id = %half.id, %error, "cannot abort a message whose send failed");
            }
        });
    }
}
