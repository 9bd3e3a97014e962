//! One partition, from the load of its store to its end.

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

/// Loads a partition from its store and serves it until it is told to stop; `loaded` is called when requests are carried
/// out. Blocks for as long.
///
/// # Errors
/// The load was refused, or the partition had to be given up. Everybody who waited has been answered.
pub(crate) fn run_partition(
    config: &Config,
    store: Box<dyn Store>,
    tenancy: &RouteRegistration,
    metrics: &Arc<Metrics>,
    loaded: impl FnOnce(),
) -> Result<(), Failure> {
    let served = catch_unwind(AssertUnwindSafe(|| load_and_serve(config, store, tenancy, metrics, loaded)));
    served.unwrap_or_else(|_| Err(Failure::Defect("it panicked".to_owned())))
}

fn load_and_serve(
    config: &Config,
    mut store: Box<dyn Store>,
    tenancy: &RouteRegistration,
    metrics: &Arc<Metrics>,
    serving: impl FnOnce(),
) -> Result<(), Failure> {
    let began = Instant::now();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let room = BatchCapacity { requests: config.max_batch_requests, bytes: config.max_batch_bytes };
    let loaded = writer::load(store.as_mut(), config.limits, room, clock.as_ref(), RandomIds::generate());
    let loaded = loaded.map_err(Failure::Load)?;
    metrics.record_load(began.elapsed());
    metrics.track_store(&store.status());
    if let Some(shared) = metrics.cluster() {
        shared.record_load(tenancy.partition(), began.elapsed(), &store.status());
    }
    let (history, records, is_shared) = (loaded.history.clone(), loaded.records, store.is_shared());
    let inbox =
        Inbox::new(clock.clone(), config.max_queue, config.max_queue_bytes).with_shared_usage(tenancy.queue_usage());
    let inbox = Arc::new(inbox);
    let writer = WriterThreads::start(Writer::new(loaded, store, inbox.clone(), clock, metrics.clone(), config))
        .map_err(|e| Failure::Defect(format!("cannot start the writer threads: {e}")))?;
    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(store = %history.store_id(), records, took_ms, "loaded");
    tenancy.start_serving(ServingPartition::new(inbox, history).with_shared_store(is_shared));
    serving();
    match writer.wait() {
        WriterExit::Stopped => Ok(()),
        WriterExit::Failed(error) if error.kind() == ErrorKind::LostOwnership => Err(Failure::LostOwnership(error)),
        WriterExit::Failed(error) => Err(Failure::Storage(error)),
    }
}
