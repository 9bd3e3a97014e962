//! Runs the coordinator as a process of the network simulation. Its HTTP router, recovery and group commit are the real
//! code. Only its disk, its clock and the loop that drives them are simulated.
//!
//! At startup, `load` rebuilds the coordinator's state from the disk. Each request then takes this path:
//!
//! 1. The HTTP router (`Frontend`) queues it in an `Inbox`.
//! 2. The loop (`Writer`) passes it to the `Pipeline`, which is the group commit. The pipeline applies the request to
//!    the state machine, adds the changes to a batch, and holds back the response.
//! 3. The writer writes and syncs that batch. The pipeline then *releases* the response, and the writer sends it.
//!
//! The real coordinator's writer uses two threads. The one in this file does the same work with tasks, so that it runs
//! on the simulated clock.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use ratified_coordinator::{
    Config,
    spi::{
        Clock, Frontend, Periods,
        store::{Claim, Store, StoreError},
        writer::{BatchCapacity, Inbox, Pipeline, RandomIds, Release, Sweeps, load},
    },
};
use ratified_core::{Input, Limits, MachineResponse, Now, Ticket, Uptime};
use ratified_protocol::{Code, LoadNonce, WallTime};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::{
    clock::{START_UNIX_MS, with_racing_clock},
    disk::Disk,
    world::{COORDINATOR, World},
};
use crate::defects::SeededDefect;

const BATCH_CAPACITY: BatchCapacity = BatchCapacity { requests: 8, bytes: 1 << 20 };
/// How often the writer runs each *sweep*: a scan of the state for timed-out transactions or for expired data.
const SWEEP_PERIODS: Periods = Periods { timeouts_ms: 1000, expiry_ms: 300_000, gc_ms: 300_000 };

/// The clock of one coordinator process. Its *uptime* is the total running time of all coordinator processes on this
/// store, so it continues from the stored value after a restart.
struct SimClock {
    world: World,
    /// The simulated time at which this process began to load.
    started_ms: u64,
    /// The uptime of the earlier processes. `load` reads it from the store and passes it to `resume`.
    earlier_uptime_ms: AtomicU64,
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let now_ms = self.world.now_ms();
        let earlier_uptime_ms = self.earlier_uptime_ms.load(Ordering::SeqCst);
        let uptime = Uptime::from_millis(now_ms - self.started_ms).plus_millis(earlier_uptime_ms);
        Now { uptime, wall: WallTime::from_unix_millis(START_UNIX_MS + now_ms) }
    }

    fn resume(&self, from: Uptime) {
        self.earlier_uptime_ms.fetch_add(from.as_millis(), Ordering::SeqCst);
    }
}

/// Creates the coordinator's HTTP side, which rejects requests until [`run_writer`] has loaded the store.
pub(crate) fn new_frontend() -> Frontend {
    let mut config = Config::local("not-used");
    config.server_names = vec!["coordinator".parse().expect("a DNS name")];
    // `Frontend::new` creates a metrics recorder, and the first one in a process busy-waits for 200 ms to calibrate its
    // clock. Simulated time does not advance during a busy wait, so that wait would never end. `with_racing_clock`
    // substitutes a clock that advances at each reading.
    with_racing_clock(|| Frontend::new(&config)).expect("the configuration names no token file")
}

/// Runs the coordinator until its host crashes.
pub async fn run(world: World) {
    let frontend = new_frontend();
    let listener = turmoil::net::TcpListener::bind("0.0.0.0:7117").await.expect("a free port");
    tokio::spawn(serve_http(listener, frontend.router()));
    // Requests that arrive during this delay find the coordinator still loading.
    world.sleep_up_to(200).await;
    run_writer(frontend, world).await;
}

/// Loads the store, and handles the requests that reach the frontend's router.
///
/// If the store fails, this requests a crash of the host, because the real coordinator exits.
pub(crate) async fn run_writer(frontend: Frontend, world: World) {
    let clock =
        Arc::new(SimClock { world: world.clone(), started_ms: world.now_ms(), earlier_uptime_ms: AtomicU64::new(0) });
    let mut disk = Disk(world.clone());
    // A load needs two ids, which are random in production but must be reproducible here. The nonce distinguishes this
    // start from all others, so it is the current time. The cluster id names the store if it is new.
    let nonce = LoadNonce::new(Uuid::from_u128(world.now_ms().into()));
    let drawn = RandomIds { cluster_id: Uuid::from_bytes([7; 16]), nonce };
    match load(&mut disk, Limits::default(), BATCH_CAPACITY, clock.as_ref(), drawn) {
        Ok(loaded) => {
            // `history` records the coordinator's starts on this store. The load count is their number, like an owner
            // epoch.
            world.trace(format!("coordinator load {}", loaded.history.store_id().max_load_count()));
            // The queue holds at most 100 requests and 1 MiB.
            let inbox = Arc::new(Inbox::new(clock.clone(), 100, 1 << 20));
            frontend.open(inbox.clone(), loaded.history);
            let sweeps = Sweeps::new(SWEEP_PERIODS, clock.now().uptime);
            let writer = Writer {
                world: world.clone(),
                pipeline: loaded.pipeline,
                claim: loaded.claim,
                inbox,
                sweeps,
                clock,
                replies: BTreeMap::new(),
                next_ticket: 0,
                disk,
                sync_result: Arc::default(),
            };
            writer.run().await;
        }
        Err(error) => {
            world.trace(format!("coordinator load failed: {error}"));
            // Only an injected disk error may fail the load.
            if !error.to_string().contains("input/output error") {
                world.record_violation(format!("the load is refused: {error}"));
            }
        }
    }
    // The load or a later write has failed. Reject further requests, and then exit by crashing the host.
    frontend.close(Code::StorageUnavailable);
    world.count("coordinator exits");
    world.sleep_up_to(100).await;
    world.request_crash(COORDINATOR);
    std::future::pending::<()>().await;
}

async fn serve_http(listener: turmoil::net::TcpListener, router: Router) {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(2));
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let service = TowerToHyperService::new(router.clone());
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        tokio::spawn(async move { drop(connection.await) });
    }
}

/// Applies queued requests, writes them in batches, and responds once their batch is synced.
struct Writer {
    world: World,
    pipeline: Pipeline,
    /// The fencing token that each write carries.
    claim: Claim,
    inbox: Arc<Inbox>,
    sweeps: Sweeps,
    clock: Arc<SimClock>,
    /// Where to send the response to each request in the pipeline. A `Ticket` is the request's sequence number.
    replies: BTreeMap<Ticket, oneshot::Sender<Result<MachineResponse, Code>>>,
    next_ticket: u64,
    disk: Disk,
    /// The sync task leaves its result here, and the writer takes it in the next iteration of its loop.
    sync_result: Arc<Mutex<Option<Result<(), StoreError>>>>,
}

impl Writer {
    /// Runs until the store fails, and then fails all waiting requests.
    async fn run(mut self) {
        let Err(error) = self.serve().await;
        self.world.trace(format!("coordinator: {error}"));
        self.inbox.close(Code::StorageUnavailable);
        for (ticket, code) in self.pipeline.fail() {
            self.reply(ticket, Err(code));
        }
    }

    /// Runs the writer's loop. One iteration is called a *turn*.
    async fn serve(&mut self) -> Result<std::convert::Infallible, StoreError> {
        loop {
            self.send_released();
            // Take as many queued requests (`turn.requests`) as fit in the next batch.
            let capacity = self.pipeline.remaining_capacity();
            let turn = self.inbox.take(capacity);
            // If a sync has ended, the pipeline can release the responses that waited for it.
            let sync_result = self.sync_result.lock().expect("no panic").take();
            if let Some(sync_result) = sync_result {
                sync_result?;
                self.pipeline.synced();
            }
            // Apply the sweeps that are due, if the batch has space. `deadline` is the next time at which something
            // times out. The sweeps run as of `sweep_at`, the arrival time of the oldest queued request. A commit that
            // arrived in time therefore cannot lose to its timeout by waiting in the queue.
            if capacity.requests > 0 {
                let deadline = self.pipeline.machine().next_deadline();
                for sweep in self.sweeps.take_due(turn.sweep_at.uptime, deadline) {
                    // The last argument is the size of the request body, which a sweep does not have.
                    self.pipeline.step(turn.sweep_at, Input::Sweep(sweep), 0)?;
                }
            }
            // Apply the requests, and remember where to send each response.
            let is_idle = turn.requests.is_empty();
            for arrival in turn.requests {
                let ticket = Ticket(self.next_ticket);
                self.next_ticket += 1;
                self.replies.insert(ticket, arrival.reply);
                let input = Input::Request { ticket, request: arrival.request };
                self.pipeline.step(arrival.now, input, arrival.bytes)?;
            }
            self.send_released();
            self.write_batch()?;
            if is_idle {
                self.wait_for_work().await;
            }
        }
    }

    /// Waits for a request, the end of a sync or the next sweep.
    async fn wait_for_work(&self) {
        let wake_at = self.sweeps.wake_at(self.pipeline.machine().next_deadline());
        // No sweep can run while the batch is full, so only the end of the sync matters then.
        let has_capacity = self.pipeline.remaining_capacity().requests > 0;
        let timeout_ms = if has_capacity { wake_at.millis_since(self.clock.now().uptime) } else { 60_000 };
        let _ = tokio::time::timeout(Duration::from_millis(timeout_ms.max(1)), self.inbox.changed()).await;
    }

    /// Writes the next batch and spawns its sync, unless there is nothing to write or a sync is in flight.
    fn write_batch(&mut self) -> Result<(), StoreError> {
        // `seal` closes the current batch, so that later changes join the next one.
        let Some(batch) = self.pipeline.seal()? else { return Ok(()) };
        self.world.count("batches");
        self.disk.write(self.claim, batch)?;
        // This planted defect reports the batch as synced before it is. The pipeline then releases its responses, so a
        // crash can lose a change that a client has seen confirmed.
        if self.world.defect == SeededDefect::RepliesBeforeSync {
            self.pipeline.synced();
        }
        if self.world.draw_fault_one_in(60) {
            self.world.count("killed before the sync");
            self.world.request_crash(COORDINATOR);
        }
        // Sync in a separate task, which takes a random time. Meanwhile the writer fills the next batch.
        let world = self.world.clone();
        let inbox = self.inbox.clone();
        let mut disk = self.disk.clone();
        let sync_result = self.sync_result.clone();
        tokio::spawn(async move {
            if world.draw_fault_one_in(30) {
                world.count("slow syncs");
                world.sleep_up_to(900).await;
            } else {
                world.sleep_up_to(12).await;
            }
            *sync_result.lock().expect("no panic") = Some(disk.sync());
            inbox.wake_writer();
        });
        Ok(())
    }

    /// Sends the responses that the pipeline has released, and ignores the log events among them. A sweep does only a
    /// limited amount of work per turn, so this also schedules the unfinished sweeps for the next turn.
    fn send_released(&mut self) {
        for release in self.pipeline.take_released() {
            if let Release::Reply(ticket, response) = release {
                self.reply(ticket, Ok(response));
            }
        }
        for sweep in self.pipeline.take_unfinished_sweeps() {
            self.sweeps.continue_next_turn(sweep);
        }
    }

    fn reply(&mut self, ticket: Ticket, response: Result<MachineResponse, Code>) {
        if let Some(reply) = self.replies.remove(&ticket) {
            let _ = reply.send(response);
        }
    }
}
