//! Limits how many partitions run as separate jobs at once. The others wait in order, and only while they have input.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use ratified_runtime::spi::LagProbe;
use tokio::{
    sync::{Mutex, Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

use crate::source::KafkaPosition;

/// How long a partition with a backlog keeps its slot while others wait.
const SLICE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LAG_INTERVAL: Duration = Duration::from_secs(1);

const DEFAULT_COUNT: usize = 8;
/// The threads of a partition's consumer.
const SOURCE_THREADS: usize = 4;

pub(super) struct Slots {
    free: Semaphore,
    /// The slots that one partition takes while `is_crowded`. The sink's threads count as further consumers.
    crowded_weight: u32,
    /// Whether the copy has more jobs than `DEFAULT_COUNT`.
    is_crowded: AtomicBool,
    waiting: AtomicUsize,
    /// Each probe blocks a thread.
    probing: Mutex<()>,
}

struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Slots {
    /// `sink_threads` are those that each partition needs in the sink. They matter unless the program has set a count.
    pub(super) fn new(count: Option<usize>, sink_threads: usize) -> Self {
        let free = Semaphore::new(count.unwrap_or(DEFAULT_COUNT).clamp(1, Semaphore::MAX_PERMITS));
        let weight = if count.is_some() { 1 } else { (1 + sink_threads.div_ceil(SOURCE_THREADS)).min(DEFAULT_COUNT) };
        Self {
            free,
            crowded_weight: weight as u32,
            is_crowded: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            probing: Mutex::new(()),
        }
    }

    pub(super) fn set_assigned(&self, jobs: usize) {
        self.is_crowded.store(jobs > DEFAULT_COUNT, Relaxed);
    }

    pub(super) async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        self.free.acquire_many(if self.is_crowded.load(Relaxed) { self.crowded_weight } else { 1 }).await.ok()
    }

    /// Returns when the holder of a slot should give it up.
    pub(super) async fn until_wanted(&self, is_caught_up: impl Fn() -> bool) {
        let began = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            if self.waiting.load(Relaxed) > 0 && (is_caught_up() || began.elapsed() >= SLICE) {
                return;
            }
        }
    }

    /// Returns when a partition without a slot needs one.
    pub(super) async fn until_behind(&self, probe: &dyn LagProbe<KafkaPosition>, position: Option<&KafkaPosition>) {
        loop {
            let probing = self.probing.lock().await;
            if position.is_none() || probe.lag(position).await.is_ok_and(|lag| lag.lag_records != Some(0)) {
                return;
            }
            drop(probing);
            sleep(LAG_INTERVAL).await;
        }
    }
}
