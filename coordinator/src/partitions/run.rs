//! Runs one partition (a share of the coordinator's data) on the calling thread:
//!
//! 1. Load the partition's store.
//! 2. Start its *writer*, which takes requests from a queue (the *inbox*), applies them and makes them durable.
//! 3. Publish the inbox in the table that routes requests. A `RouteRegistration` is the permission to do so.
//! 4. Wait until the writer ends.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Instant,
};

use super::table::{RouteRegistration, ServingPartition};
use crate::{
    clock::{Clock, SystemClock},
    config::Config,
    error::Failure,
    store::{ErrorKind, Store},
    telemetry::metrics::Metrics,
    writer,
    writer::{BatchCapacity, Inbox, RandomIds, Writer, WriterExit, WriterThreads},
};

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::cluster::tenure";

/// Loads a partition and serves it. Calls `on_serving` once requests are accepted. Blocks until its inbox is closed,
/// its store fails or is taken over, or the code panics. No request is left waiting.
pub(crate) fn run_partition(
    config: &Config,
    store: Box<dyn Store>,
    registration: &RouteRegistration,
    metrics: &Arc<Metrics>,
    on_serving: impl FnOnce(),
) -> Result<(), Failure> {
    let caught = catch_unwind(AssertUnwindSafe(|| load_and_serve(config, store, registration, metrics, on_serving)));
    caught.unwrap_or_else(|_| Err(Failure::Defect("it panicked".to_owned())))
}

fn load_and_serve(
    config: &Config,
    mut store: Box<dyn Store>,
    registration: &RouteRegistration,
    metrics: &Arc<Metrics>,
    on_serving: impl FnOnce(),
) -> Result<(), Failure> {
    let started = Instant::now();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let capacity = BatchCapacity { requests: config.max_batch_requests, bytes: config.max_batch_bytes };
    let loaded = writer::load(store.as_mut(), config.limits, capacity, clock.as_ref(), RandomIds::generate());
    let loaded = loaded.map_err(Failure::Load)?;
    metrics.record_load(started.elapsed());
    metrics.track_store(&store.status());
    if let Some(cluster_metrics) = metrics.cluster() {
        cluster_metrics.record_load(registration.partition(), started.elapsed(), &store.status());
    }

    // The store's id and its recent starts, by which a client's request reveals a store that was rolled back.
    let history = loaded.history.clone();
    let records = loaded.records;
    // A shared store is one that another process can take over, such as etcd or PostgreSQL.
    let is_shared = store.is_shared();
    let inbox = Inbox::new(clock.clone(), config.max_queue, config.max_queue_bytes)
        .with_shared_usage(registration.queue_usage());
    let inbox = Arc::new(inbox);
    let writer = Writer::new(loaded, store, inbox.clone(), clock, metrics.clone(), config)
        .with_shared_memory(registration.memory_bytes());
    let threads =
        WriterThreads::start(writer).map_err(|e| Failure::Defect(format!("cannot start the writer threads: {e}")))?;
    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(target: LOG_TARGET, store = %history.store_id(), records, took_ms, "loaded");
    registration.start_serving(ServingPartition::new(inbox, history).with_shared_store(is_shared));
    on_serving();

    match threads.wait() {
        WriterExit::Stopped => Ok(()),
        WriterExit::Failed(error) if error.kind() == ErrorKind::LostOwnership => Err(Failure::LostOwnership(error)),
        WriterExit::Failed(error) => Err(Failure::Storage(error)),
    }
}
