//! Concurrent calls of one process to one coordinator join one request while another is in flight; once many wait, a second one
//! leaves beside it. There is no timer: a lone call leaves at once, as a request of its own. Each call is timed, retried, judged
//! and fenced as if it were alone, and the calls of one client leave in their order.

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

use batch::Batch;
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

/// A call that waits for the next request.
struct QueuedCall {
    client: ClientHash,
    operation: EncodedOperation,
    result_sender: oneshot::Sender<CallResult>,
}

/// What a call that has waited is told.
enum CallResult {
    /// Its answer, as if it had been asked alone.
    Response(Result<RawResponse, Cause>),
    /// To ask by itself; in the place of the request before, if that has ended.
    SendAlone(Option<SlotGuard>),
}

/// A caller's way into the requests of its process.
#[derive(Clone)]
pub(super) struct Batcher {
    queues: Arc<CallQueues>,
    target: Arc<BatchTarget>,
}

/// How a caller reaches the call over many clients.
struct BatchTarget {
    url: reqwest::Url,
    transport: Arc<dyn HttpTransport>,
}

/// What is in flight to one coordinator, and what waits. Only calls that say the same of their callers can share a request.
#[derive(Default)]
struct CallQueues {
    by_headers: Mutex<BTreeMap<Arc<CallerHeaders>, CallQueue>>,
    /// Set once the coordinator turned out not to have the call.
    is_batching_unsupported: AtomicBool,
}

impl Batcher {
    /// Joins the calls of all callers of this process that go this way to the coordinator below `url`.
    pub(super) fn shared_by_process(way: &str, url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { queues: registry::shared_queues(way), target: Arc::new(BatchTarget { url, transport }) }
    }

    /// Joins the calls of the clones of one [`super::CoordinatorApi`].
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn shared_by_clones(url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { queues: Arc::default(), target: Arc::new(BatchTarget { url, transport }) }
    }

    /// The answer to one call of this client, if it comes by the `end`: `alone` asks it by itself, `parcel` says how it is asked
    /// together with others.
    pub(super) async fn send<F: Future<Output = Result<RawResponse, Cause>>>(
        &self,
        client: &ClientName,
        says: &Arc<CallerHeaders>,
        end: Instant,
        parcel: impl FnOnce() -> Option<EncodedOperation>,
        alone: impl FnOnce() -> F,
    ) -> Result<RawResponse, Cause> {
        if self.queues.is_batching_unsupported.load(Ordering::Relaxed) {
            return alone().await;
        }
        let mut given = match self.enter(client, says, parcel) {
            Entered::Free(slot) => return alone_in(Some(slot), alone()).await,
            Entered::Unfit => return alone().await,
            Entered::Waits(given) => given,
        };
        let told = loop {
            match tokio::time::timeout_at(end.min(Instant::now() + STALL_TIMEOUT), &mut given).await {
                Ok(told) => break told,
                Err(_) if Instant::now() >= end => return Err(send::timeout_error()),
                Err(_) => self.bypass_stalled(says),
            }
        };
        match told {
            Ok(CallResult::Response(reply)) => reply,
            Ok(CallResult::SendAlone(slot)) => alone_in(slot.map(|slot| slot.with_target(&self.target)), alone()).await,
            // Whatever carried it is gone, with the runtime it ran in: it may have been carried out. Asking again tells.
            Err(_) => alone().await,
        }
    }

    fn enter(
        &self,
        client: &ClientName,
        says: &Arc<CallerHeaders>,
        parcel: impl FnOnce() -> Option<EncodedOperation>,
    ) -> Entered {
        let client = ClientHash::of(client);
        if let Some(place) = self.queues.lock().entry(says.clone()).or_default().try_acquire_slot(client) {
            return Entered::Free(self.slot(says, place));
        }
        // Made without the lock, which all callers need.
        let Some(parcel) = parcel() else { return Entered::Unfit };
        let (answer, given) = oneshot::channel();
        let mut open = self.queues.lock();
        let lane = open.entry(says.clone()).or_default();
        // What was in flight may have ended meanwhile.
        if let Some(place) = lane.try_acquire_slot(client) {
            return Entered::Free(self.slot(says, place));
        }
        let may_leave = lane.enqueue(QueuedCall { client, operation: parcel, result_sender: answer });
        drop(open);
        if may_leave {
            self.queues.dispatch(&self.target, says, None);
        }
        Entered::Waits(given)
    }

    /// Lets those that wait leave beside a request that does not come back.
    fn bypass_stalled(&self, says: &Arc<CallerHeaders>) {
        if let Some(lane) = self.queues.lock().get_mut(says) {
            lane.mark_stalled();
        }
        self.queues.dispatch(&self.target, says, None);
    }

    fn slot(&self, says: &Arc<CallerHeaders>, place: usize) -> SlotGuard {
        SlotGuard { queues: self.queues.clone(), target: self.target.clone(), headers: says.clone(), index: place }
    }
}

async fn alone_in(
    slot: Option<SlotGuard>,
    alone: impl Future<Output = Result<RawResponse, Cause>>,
) -> Result<RawResponse, Cause> {
    let reply = alone.await;
    drop(slot);
    reply
}

enum Entered {
    /// Nothing is in flight: it leaves at once.
    Free(SlotGuard),
    /// It is too large to share a request.
    Unfit,
    Waits(oneshot::Receiver<CallResult>),
}

impl CallQueues {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<CallerHeaders>, CallQueue>> {
        self.by_headers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What leaves next in this lane, and its place. A place that has `ended` is given to nobody who comes meanwhile.
    fn next_batch(&self, says: &CallerHeaders, ended: Option<usize>) -> Option<(usize, Batch)> {
        let mut open = self.lock();
        let lane = open.get_mut(says)?;
        if let Some(place) = ended {
            lane.release_slot(place);
        }
        let next = lane.next_batch();
        if lane.is_idle() {
            open.remove(says);
        }
        next
    }

    /// Lets what waits leave this way, as far as there are places for it.
    fn dispatch(self: &Arc<Self>, way: &Arc<BatchTarget>, says: &Arc<CallerHeaders>, mut ended: Option<usize>) {
        while let Some((place, load)) = self.next_batch(says, ended.take()) {
            let slot = SlotGuard { queues: self.clone(), target: way.clone(), headers: says.clone(), index: place };
            match (load.into_single_call(), Handle::try_current()) {
                // A call that is no longer waited for gives the place back by dropping it.
                (Ok(only), _) => drop(only.result_sender.send(CallResult::SendAlone(Some(slot)))),
                (Err(load), Ok(runtime)) => drop(runtime.spawn(slot.send(load))),
                (Err(load), Err(_)) => load.send_individually(),
            }
        }
    }
}

/// A place in flight. When its request has ended, however it ended, the place goes to those that wait.
struct SlotGuard {
    queues: Arc<CallQueues>,
    target: Arc<BatchTarget>,
    headers: Arc<CallerHeaders>,
    index: usize,
}

impl SlotGuard {
    /// The same place for the caller that goes this way: connections belong to the runtime of who made them.
    fn with_target(mut self, way: &Arc<BatchTarget>) -> Self {
        self.target = way.clone();
        self
    }

    async fn send(self, load: Batch) {
        let request = send::build_post(self.target.url.clone(), &self.headers, load.body());
        metrics::counter!("ratified_sdk_gathered_calls_total").increment(load.call_count());
        let reply = send::fetch(&*self.target.transport, request, load.deadline()).await;
        if let Some(lane) = self.queues.lock().get_mut(&self.headers) {
            lane.record_response(self.index);
        }
        if load.distribute_response(reply) == batch::BatchStatus::Unsupported
            && !self.queues.is_batching_unsupported.swap(true, Ordering::Relaxed)
        {
            tracing::info!("the coordinator does not support /v1/batch; sending requests individually");
        }
        // Who was answered often asks again at once. With a moment for all of them they leave together, not one ahead of the
        // others.
        tokio::task::yield_now().await;
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.queues.dispatch(&self.target, &self.headers, Some(self.index));
    }
}
