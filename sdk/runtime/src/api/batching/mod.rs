//! Batches a process's concurrent calls to one coordinator into `POST /v1/batch` requests.
//!
//! A *call* is one operation, such as a commit, and a *request* is one HTTP exchange. There is no linger timer. Calls
//! accumulate only while another request is in flight:
//!
//! 1. If no request is in flight, a call takes a *slot*, the permit for one request, and is sent alone at once.
//! 2. Otherwise the call is encoded and queued. `queue.rs` decides when the queued calls are sent: normally when a slot
//!    is released, and earlier if many calls are waiting.
//! 3. The queued calls are sent as one request, and its response is split into one for each call (`batch.rs`).
//!
//! Batching is invisible to the retry loop (`../retry.rs`), which times out, validates and retries each call as if it
//! had been sent alone. Calls with the same client name are sent in order.

mod batch;
mod queue;
mod registry;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use batch::{Batch, BatchStatus};
pub(super) use batch::{EncodedOperation, Operation};
use queue::{CallQueue, ClientHash, STALL_TIMEOUT};
use ratified_protocol::ClientName;
use tokio::{runtime::Handle, sync::oneshot, time::Instant};

use super::connection::{
    response::RawResponse,
    send::{self, CallerHeaders},
    transport::HttpTransport,
};
use crate::error::Cause;

struct QueuedCall {
    client: ClientHash,
    operation: EncodedOperation,
    /// Closed if the caller has timed out or was cancelled.
    result_sender: oneshot::Sender<CallResult>,
}

enum CallResult {
    /// The call's part of the batch response, in the form of a response to a single request.
    Response(Result<RawResponse, Cause>),
    /// The caller must send the call itself. It gets a slot if its call was the only one in the batch, and none if a
    /// batch has yielded no usable result for it.
    SendAlone(Option<SlotGuard>),
}

/// One endpoint's access to the queues, which other `CoordinatorApi` values in the process may share.
#[derive(Clone)]
pub(super) struct Batcher {
    queues: Arc<CallQueues>,
    target: Arc<BatchTarget>,
}

struct BatchTarget {
    url: reqwest::Url,
    transport: Arc<dyn HttpTransport>,
}

/// The queues for one coordinator URL.
#[derive(Default)]
struct CallQueues {
    /// A request has only one set of headers, such as the token and the trace context, so each set has its own queue.
    by_headers: Mutex<BTreeMap<Arc<CallerHeaders>, CallQueue>>,
    /// Set once `/v1/batch` has returned 404 or 405. All later calls are sent alone.
    is_batching_unsupported: AtomicBool,
}

enum Admission {
    SendNow(SlotGuard),
    /// The call does not fit into a batch, and is sent alone without a slot.
    TooLarge,
    Queued(oneshot::Receiver<CallResult>),
}

impl Batcher {
    /// Creates a batcher that shares its queues with all others in this process that have the same `key`.
    pub(super) fn shared_by_process(key: &str, url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { queues: registry::shared_queues(key), target: Arc::new(BatchTarget { url, transport }) }
    }

    /// Creates a batcher with its own queues, which only the clones of one [`super::CoordinatorApi`] share.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn shared_by_clones(url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { queues: Arc::default(), target: Arc::new(BatchTarget { url, transport }) }
    }

    /// Sends one call, alone or in a batch, and returns its response or fails at `deadline`.
    ///
    /// `encode` returns the call as a batch item, or `None` if it is too large. `send_alone` sends it as a request of
    /// its own. Each runs only if it is needed.
    pub(super) async fn send<F: Future<Output = Result<RawResponse, Cause>>>(
        &self,
        client: &ClientName,
        headers: &Arc<CallerHeaders>,
        deadline: Instant,
        encode: impl FnOnce() -> Option<EncodedOperation>,
        send_alone: impl FnOnce() -> F,
    ) -> Result<RawResponse, Cause> {
        if self.queues.is_batching_unsupported.load(Ordering::Relaxed) {
            return send_alone().await;
        }
        let mut result_receiver = match self.admit(client, headers, encode) {
            Admission::SendNow(slot) => return send_holding_slot(Some(slot), send_alone()).await,
            Admission::TooLarge => return send_alone().await,
            Admission::Queued(result_receiver) => result_receiver,
        };
        // No background task watches for stalled requests. Each waiting call wakes up to check for them.
        let result = loop {
            let wake_at = deadline.min(Instant::now() + STALL_TIMEOUT);
            match tokio::time::timeout_at(wake_at, &mut result_receiver).await {
                Ok(result) => break result,
                Err(_) if Instant::now() >= deadline => return Err(send::timeout_error()),
                Err(_) => self.bypass_stalled(headers),
            }
        };
        match result {
            Ok(CallResult::Response(response)) => response,
            Ok(CallResult::SendAlone(slot)) => {
                let slot = slot.map(|slot| slot.with_target(&self.target));
                send_holding_slot(slot, send_alone()).await
            }
            // The task that was sending the batch has been dropped with its runtime. The call may have taken effect,
            // but it is idempotent, so sending it again reveals the result.
            Err(_) => send_alone().await,
        }
    }

    fn admit(
        &self,
        client: &ClientName,
        headers: &Arc<CallerHeaders>,
        encode: impl FnOnce() -> Option<EncodedOperation>,
    ) -> Admission {
        let client = ClientHash::of(client);
        if let Some(index) = self.queues.lock().entry(headers.clone()).or_default().try_acquire_slot(client) {
            return Admission::SendNow(self.slot_guard(headers, index));
        }
        // The call is encoded outside the lock, which all callers contend for.
        let Some(operation) = encode() else { return Admission::TooLarge };
        let (result_sender, result_receiver) = oneshot::channel();
        let mut queues = self.queues.lock();
        let queue = queues.entry(headers.clone()).or_default();
        // The request in flight may have ended in the meantime. Nothing would then dispatch a queued call.
        if let Some(index) = queue.try_acquire_slot(client) {
            return Admission::SendNow(self.slot_guard(headers, index));
        }
        let should_dispatch = queue.enqueue(QueuedCall { client, operation, result_sender });
        drop(queues);
        if should_dispatch {
            self.queues.dispatch(&self.target, headers, None);
        }
        Admission::Queued(result_receiver)
    }

    /// Sends the queued calls without waiting for requests that have exceeded [`STALL_TIMEOUT`].
    fn bypass_stalled(&self, headers: &Arc<CallerHeaders>) {
        if let Some(queue) = self.queues.lock().get_mut(headers) {
            queue.mark_stalled();
        }
        self.queues.dispatch(&self.target, headers, None);
    }

    fn slot_guard(&self, headers: &Arc<CallerHeaders>, index: usize) -> SlotGuard {
        SlotGuard { queues: self.queues.clone(), target: self.target.clone(), headers: headers.clone(), index }
    }
}

async fn send_holding_slot(
    slot: Option<SlotGuard>,
    request: impl Future<Output = Result<RawResponse, Cause>>,
) -> Result<RawResponse, Cause> {
    let response = request.await;
    drop(slot);
    response
}

impl CallQueues {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<CallerHeaders>, CallQueue>> {
        self.by_headers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases `finished_slot`, and returns the next batch to send with the index of its slot.
    ///
    /// Both happen under one lock, so that a new call cannot take the slot ahead of the queued ones.
    fn next_batch(&self, headers: &CallerHeaders, finished_slot: Option<usize>) -> Option<(usize, Batch)> {
        let mut queues = self.lock();
        let queue = queues.get_mut(headers)?;
        if let Some(index) = finished_slot {
            queue.release_slot(index);
        }
        let next = queue.next_batch();
        if queue.is_idle() {
            queues.remove(headers);
        }
        next
    }

    /// Releases `finished_slot`, and starts as many batches as the queue allows.
    fn dispatch(
        self: &Arc<Self>,
        target: &Arc<BatchTarget>,
        headers: &Arc<CallerHeaders>,
        mut finished_slot: Option<usize>,
    ) {
        while let Some((index, batch)) = self.next_batch(headers, finished_slot.take()) {
            let slot = SlotGuard { queues: self.clone(), target: target.clone(), headers: headers.clone(), index };
            match (batch.into_single_call(), Handle::try_current()) {
                // If the caller has gone, the message is dropped, which releases the slot again.
                (Ok(call), _) => drop(call.result_sender.send(CallResult::SendAlone(Some(slot)))),
                (Err(batch), Ok(runtime)) => drop(runtime.spawn(slot.send(batch))),
                // A slot can be dropped outside a Tokio runtime, where no task can be spawned.
                (Err(batch), Err(_)) => batch.send_individually(),
            }
        }
    }
}

/// Holds one slot of a queue. Dropping it, even by cancellation, releases the slot and dispatches the queued calls.
struct SlotGuard {
    queues: Arc<CallQueues>,
    target: Arc<BatchTarget>,
    headers: Arc<CallerHeaders>,
    index: usize,
}

impl SlotGuard {
    /// Switches to the transport of the caller that takes over the slot. The previous holder's connections belong to
    /// that holder's runtime, which may stop.
    fn with_target(mut self, target: &Arc<BatchTarget>) -> Self {
        self.target = target.clone();
        self
    }

    async fn send(self, batch: Batch) {
        let request = send::build_post(self.target.url.clone(), &self.headers, batch.body());
        metrics::counter!("ratified_sdk_gathered_calls_total").increment(batch.call_count());
        let response = send::fetch(&*self.target.transport, request, batch.deadline()).await;
        if let Some(queue) = self.queues.lock().get_mut(&self.headers) {
            queue.record_response(self.index);
        }
        if batch.distribute_response(response) == BatchStatus::Unsupported {
            let was_known = self.queues.is_batching_unsupported.swap(true, Ordering::Relaxed);
            if !was_known {
                tracing::info!("the coordinator does not support /v1/batch; sending requests individually");
            }
        }
        // Callers often make their next call at once. Yielding before the slot is released lets them all join the next
        // batch. Otherwise the first of them would be sent alone.
        tokio::task::yield_now().await;
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.queues.dispatch(&self.target, &self.headers, Some(self.index));
    }
}
