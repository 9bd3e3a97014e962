//! Deletes the rows of finished transactions from the staging topic, long before retention would.
//!
//! A *sweep* of a partition reads the begin notes in the marker partition of the same number. It then deletes all rows
//! before the oldest unfinished transaction. Each such transaction has a note with the lowest offset of its rows.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use ratified_runtime::{
    SinkError,
    author::{traced, traced_blocking},
};
use rdkafka::message::Message as _;

use super::{
    admin::Admin,
    config::Settings,
    markers::Unfinished,
    plain::SharedPlain,
    reader::{Reader, Stop, stop_if},
    scan_clock::MAX_PAUSE,
};
use crate::mutex::Mutex;

/// The key of the tombstone that a sweep writes to the marker partition, and then reads up to.
const BARRIER: &str = " .";
/// The timeout of each step, and the pause after a failure. Short, because a job that ends waits for its last sweep.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Sweeps in the background, one partition at a time. If a sweep fails, the next one or retention removes its rows.
pub(super) struct Sweeper {
    settings: Arc<Settings>,
    plain: Arc<SharedPlain>,
    schedules: Mutex<BTreeMap<i32, Schedule>>,
    /// The begin notes that each partition's last sweep has read, and when. A sweep holds this lock until it ends.
    unfinished: Mutex<BTreeMap<i32, (Instant, Unfinished)>>,
}

struct Schedule {
    due: Instant,
    is_scheduled: bool,
}

impl Sweeper {
    pub(super) fn new(settings: Arc<Settings>, plain: Arc<SharedPlain>) -> Self {
        Self { settings, plain, schedules: Mutex::default(), unfinished: Mutex::default() }
    }

    /// Schedules a sweep, because a transaction with rows in this partition has ended.
    pub(super) async fn rows_are_done(self: &Arc<Self>, partition: i32) {
        // A runtime that shuts down skips the blocking tasks that have not started.
        if let Some(has_started) = self.schedule(partition) {
            let _ = has_started.await;
        }
    }

    /// Returns a receiver that completes when the sweep's task has started, or `None` if a sweep is already scheduled.
    fn schedule(self: &Arc<Self>, partition: i32) -> Option<tokio::sync::oneshot::Receiver<()>> {
        let mut schedules = self.schedules.lock();
        let schedule =
            schedules.entry(partition).or_insert_with(|| Schedule { due: Instant::now(), is_scheduled: false });
        if std::mem::replace(&mut schedule.is_scheduled, true) {
            return None;
        }
        // A runtime that shuts down drops its timers and then waits for blocking tasks. So the sweep starts when it is
        // due or when the job ends, whichever is first.
        let (timer, expired) = mpsc::channel::<()>();
        let due = schedule.due;
        let sweeper = self.clone();
        let weak_sweeper = Arc::downgrade(self);
        drop(schedules);
        let (started, has_started) = tokio::sync::oneshot::channel();
        let sweeping = tokio::task::spawn_blocking(traced_blocking(move || {
            let _ = started.send(());
            let _ = expired.recv();
            sweeper.sweep(partition).inspect_err(|error| {
                let topic = sweeper.settings.staging_topic();
                tracing::warn!(
                    topic, partition, %error,
                    "cannot delete finished rows; a later sweep or retention will"
                );
            })
        }));
        let retry = async move {
            tokio::time::sleep_until(due.into()).await;
            drop(timer);
            if let Ok(Err(SinkError::Retry { .. })) = sweeping.await {
                tokio::time::sleep(STEP_TIMEOUT).await;
                if let Some(sweeper) = weak_sweeper.upgrade() {
                    sweeper.schedule(partition);
                }
            }
        };
        tokio::spawn(traced(retry));
        Some(has_started)
    }

    /// Deletes the partition's rows that no unfinished transaction needs. Blocks.
    fn sweep(&self, partition: i32) -> Result<(), SinkError> {
        let mut all = self.unfinished.lock();
        let settings = &self.settings;
        let began = Instant::now();
        // Transactions that end from now on schedule the next sweep.
        self.schedules.lock().insert(partition, Schedule { due: began + settings.sweep_every, is_scheduled: false });
        // After a long pause, compaction may have removed the unread tombstone of a note, so the read starts over.
        let recent = all.remove(&partition).filter(|(read_at, _)| read_at.elapsed() < MAX_PAUSE);
        let mut unfinished = recent.map(|(_, unfinished)| unfinished).unwrap_or_default();
        let brokers = settings.brokers.clone().timeout(STEP_TIMEOUT).map_err(SinkError::unusable)?;
        let reader = Reader::open(&brokers)?;
        let markers = settings.markers();
        // The end first, then the barrier: so every row below that end has its note before the barrier.
        let (first, end) = reader.ends((&settings.staging_topic(), partition))?;
        if first == end {
            return Ok(());
        }
        // Without its metadata, librdkafka waits up to a second before it fetches from a topic.
        reader.ends((&markers, partition))?;
        let barrier = block_on(self.plain.get()?.write_record((&markers, partition), BARRIER, None))?;
        let read = reader.read((&markers, partition), unfinished.read_to, STEP_TIMEOUT, |message| {
            unfinished.apply(message.offset(), message.key(), message.payload());
            Ok(stop_if(message.offset() >= barrier))
        });
        read.map_err(Stop::into_error)?;
        let needed = unfinished.needed_from(end);
        all.insert(partition, (began, unfinished));
        if needed > first {
            block_on(async {
                Admin::connect(&settings.brokers)?.delete_below(&settings.staging_topic(), partition, needed).await
            })?;
        }
        Ok(())
    }
}

/// Uses a runtime of its own, because the job's may be shutting down.
fn block_on<T>(step: impl Future<Output = Result<T, SinkError>>) -> Result<T, SinkError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(async { tokio::time::timeout(STEP_TIMEOUT, step).await }).map_err(SinkError::determinate)?
}
