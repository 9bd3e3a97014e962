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

use batch::Load;
pub(super) use batch::{Operation, Parcel};
use queue::{HELD_UP, Lane, Mark};
use ratified_protocol::ClientName;
use tokio::{runtime::Handle, sync::oneshot, time::Instant};

use super::connection::{
    response::Reply,
    send::{self, Says},
    transport::HttpTransport,
};
use crate::error::Cause;

/// A call that waits for the next request.
struct Waiting {
    client: Mark,
    parcel: Parcel,
    answer: oneshot::Sender<Given>,
}

/// What a call that has waited is told.
enum Given {
    /// Its answer, as if it had been asked alone.
    Reply(Result<Reply, Cause>),
    /// To ask by itself; in the place of the request before, if that has ended.
    Alone(Option<Slot>),
}

/// A caller's way into the requests of its process.
#[derive(Clone)]
pub(super) struct Gathering {
    lanes: Arc<Lanes>,
    way: Arc<Way>,
}

/// How a caller reaches the call over many clients.
struct Way {
    url: reqwest::Url,
    transport: Arc<dyn HttpTransport>,
}

/// What is in flight to one coordinator, and what waits. Only calls that say the same of their callers can share a request.
#[derive(Default)]
struct Lanes {
    open: Mutex<BTreeMap<Arc<Says>, Lane>>,
    /// Set once the coordinator turned out not to have the call.
    is_unknown: AtomicBool,
}

impl Gathering {
    /// Joins the calls of all callers of this process that go this way to the coordinator below `url`.
    pub(super) fn of_this_process(way: &str, url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { lanes: registry::lanes(way), way: Arc::new(Way { url, transport }) }
    }

    /// Joins the calls of the clones of one [`super::CoordinatorApi`].
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn of_clones(url: reqwest::Url, transport: Arc<dyn HttpTransport>) -> Self {
        Self { lanes: Arc::default(), way: Arc::new(Way { url, transport }) }
    }

    /// The answer to one call of this client, if it comes by the `end`: `alone` asks it by itself, `parcel` says how it is asked
    /// together with others.
    pub(super) async fn ask<F: Future<Output = Result<Reply, Cause>>>(
        &self,
        client: &ClientName,
        says: &Arc<Says>,
        end: Instant,
        parcel: impl FnOnce() -> Option<Parcel>,
        alone: impl FnOnce() -> F,
    ) -> Result<Reply, Cause> {
        if self.lanes.is_unknown.load(Ordering::Relaxed) {
            return alone().await;
        }
        let mut given = match self.enter(client, says, parcel) {
            Entered::Free(slot) => return alone_in(Some(slot), alone()).await,
            Entered::Unfit => return alone().await,
            Entered::Waits(given) => given,
        };
        let told = loop {
            match tokio::time::timeout_at(end.min(Instant::now() + HELD_UP), &mut given).await {
                Ok(told) => break told,
                Err(_) if Instant::now() >= end => return Err(send::late()),
                Err(_) => self.overtake(says),
            }
        };
        match told {
            Ok(Given::Reply(reply)) => reply,
            Ok(Given::Alone(slot)) => alone_in(slot.map(|slot| slot.by(&self.way)), alone()).await,
            // Whatever carried it is gone, with the runtime it ran in: it may have been carried out. Asking again tells.
            Err(_) => alone().await,
        }
    }

    fn enter(&self, client: &ClientName, says: &Arc<Says>, parcel: impl FnOnce() -> Option<Parcel>) -> Entered {
        let client = Mark::of(client);
        if let Some(place) = self.lanes.lock().entry(says.clone()).or_default().enter(client) {
            return Entered::Free(self.slot(says, place));
        }
        // Made without the lock, which all callers need.
        let Some(parcel) = parcel() else { return Entered::Unfit };
        let (answer, given) = oneshot::channel();
        let mut open = self.lanes.lock();
        let lane = open.entry(says.clone()).or_default();
        // What was in flight may have ended meanwhile.
        if let Some(place) = lane.enter(client) {
            return Entered::Free(self.slot(says, place));
        }
        let may_leave = lane.wait(Waiting { client, parcel, answer });
        drop(open);
        if may_leave {
            self.lanes.depart(&self.way, says, None);
        }
        Entered::Waits(given)
    }

    /// Lets those that wait leave beside a request that does not come back.
    fn overtake(&self, says: &Arc<Says>) {
        if let Some(lane) = self.lanes.lock().get_mut(says) {
            lane.give_up();
        }
        self.lanes.depart(&self.way, says, None);
    }

    fn slot(&self, says: &Arc<Says>, place: usize) -> Slot {
        Slot { lanes: self.lanes.clone(), way: self.way.clone(), says: says.clone(), place }
    }
}

async fn alone_in(slot: Option<Slot>, alone: impl Future<Output = Result<Reply, Cause>>) -> Result<Reply, Cause> {
    let reply = alone.await;
    drop(slot);
    reply
}

enum Entered {
    /// Nothing is in flight: it leaves at once.
    Free(Slot),
    /// It is too large to share a request.
    Unfit,
    Waits(oneshot::Receiver<Given>),
}

impl Lanes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<Says>, Lane>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What leaves next in this lane, and its place. A place that has `ended` is given to nobody who comes meanwhile.
    fn next(&self, says: &Says, ended: Option<usize>) -> Option<(usize, Load)> {
        let mut open = self.lock();
        let lane = open.get_mut(says)?;
        if let Some(place) = ended {
            lane.leave(place);
        }
        let next = lane.next();
        if lane.is_idle() {
            open.remove(says);
        }
        next
    }

    /// Lets what waits leave this way, as far as there are places for it.
    fn depart(self: &Arc<Self>, way: &Arc<Way>, says: &Arc<Says>, mut ended: Option<usize>) {
        while let Some((place, load)) = self.next(says, ended.take()) {
            let slot = Slot { lanes: self.clone(), way: way.clone(), says: says.clone(), place };
            match (load.single(), Handle::try_current()) {
                // A call that is no longer waited for gives the place back by dropping it.
                (Ok(only), _) => drop(only.answer.send(Given::Alone(Some(slot)))),
                (Err(load), Ok(runtime)) => drop(runtime.spawn(slot.send(load))),
                (Err(load), Err(_)) => load.dismiss(),
            }
        }
    }
}

/// A place in flight. When its request has ended, however it ended, the place goes to those that wait.
struct Slot {
    lanes: Arc<Lanes>,
    way: Arc<Way>,
    says: Arc<Says>,
    place: usize,
}

impl Slot {
    /// The same place for the caller that goes this way: connections belong to the runtime of who made them.
    fn by(mut self, way: &Arc<Way>) -> Self {
        self.way = way.clone();
        self
    }

    async fn send(self, load: Load) {
        let request = send::post(self.way.url.clone(), &self.says, load.body());
        metrics::counter!("ratified_sdk_gathered_calls_total").increment(load.calls());
        let reply = send::fetch(&*self.way.transport, request, load.end()).await;
        if let Some(lane) = self.lanes.lock().get_mut(&self.says) {
            lane.answered(self.place);
        }
        if load.answer(reply) == batch::Answered::CallIsUnknown && !self.lanes.is_unknown.swap(true, Ordering::Relaxed)
        {
            tracing::info!("the coordinator does not support /v1/batch; sending requests individually");
        }
        // Who was answered often asks again at once. With a moment for all of them they leave together, not one ahead of the
        // others.
        tokio::task::yield_now().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.lanes.depart(&self.way, &self.says, Some(self.place));
    }
}
