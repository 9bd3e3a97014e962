//! Finishing decided transactions in the background: oldest first, each to the end.

use std::{
    convert::Infallible,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::FutureExt;
use ratified_protocol::{Outcome, TxnId};
use tokio::{sync::Notify, task::JoinHandle};

use super::{
    claims::WATCH_PERIOD,
    decide::{Course, Endings},
    error::RuntimeError,
    metrics::{self, PendingTimer},
    policy::Point,
    session::{Env, Status},
};
use crate::{
    boxed::boxed,
    client::{pending::PendingLog, retry::Limit},
    connector::{TxnContext, erased::Handle},
    error::SinkError,
    warnings,
};

/// How often the age of the oldest pending transaction is told.
const REFRESH_PERIOD: Duration = Duration::from_secs(5);

/// A transaction that must be committed.
pub(crate) struct Ending {
    pub(crate) txn: TxnContext,
    /// The sink's handle; `None`: the sink has nothing to apply.
    pub(crate) handle: Option<Handle>,
    /// The handle as it stands in snapshots.
    pub(crate) encoded: Vec<u8>,
    /// What is next for it.
    pub(crate) course: Course,
    pub(crate) timer: PendingTimer,
}

/// A task that ends with its owner. Nothing is aborted by that: what is prepared stays prepared.
pub(crate) struct OwnedTask(JoinHandle<()>);

impl OwnedTask {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(boxed(warnings::reported(work))))
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The transactions to be finished, and the task that does it.
pub(crate) struct Committer {
    queue: Arc<Queue>,
    task: OwnedTask,
}

struct Queue {
    endings: Mutex<Endings<Arc<Ending>>>,
    wake: Notify,
    status: Status,
}

impl Committer {
    pub(crate) fn start(env: Arc<Env>, log: Arc<dyn PendingLog>) -> Self {
        let status = env.status.clone();
        let queue = Arc::new(Queue::new(status.clone()));
        let work = run(queue.clone(), env, log);
        let task = OwnedTask::spawn(async move {
            let finished = tokio::select! {
                biased;
                finished = AssertUnwindSafe(boxed(work)).catch_unwind() => finished,
                never = keep_ages_fresh() => match never {},
            };
            let panicked = || SinkError::rejected("the committer panicked");
            let error = finished.unwrap_or_else(|_| RuntimeError::Sink { call: "sink.commit", error: panicked() });
            status.fail_in_background(error);
        });
        Self { queue, task }
    }

    /// Leaves the unfinished transactions to the next `open`.
    pub(crate) fn stop(&self) {
        self.task.0.abort();
    }

    /// Hands over transactions to be finished.
    pub(crate) fn enqueue(&self, endings: impl IntoIterator<Item = Ending>) {
        self.queue.enqueue(endings);
    }

    /// What is not finished, ascending.
    pub(crate) fn unfinished(&self) -> Vec<Arc<Ending>> {
        self.queue.lock().unfinished().cloned().collect()
    }
}

impl Queue {
    fn new(status: Status) -> Self {
        Self { endings: Mutex::default(), wake: Notify::new(), status }
    }

    fn lock(&self) -> MutexGuard<'_, Endings<Arc<Ending>>> {
        self.endings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn first(&self) -> Option<Arc<Ending>> {
        self.lock().first().cloned()
    }

    fn enqueue(&self, endings: impl IntoIterator<Item = Ending>) {
        let mut queued = self.lock();
        for ending in endings {
            queued.enqueue(ending.txn.txn_id, Arc::new(ending));
        }
        // Told under the lock: else a count from before could come last, and a flush would not wait for these.
        self.status.update(|progress| progress.ending = queued.count());
        drop(queued);
        self.wake.notify_one();
    }

    fn finished(&self, id: TxnId) {
        let mut queued = self.lock();
        queued.finished(id);
        self.status.update(|progress| {
            progress.ending = queued.count();
            progress.finished = Some(id);
        });
    }
}

/// Ages grow while nothing happens: while a commit is repeated, for example.
async fn keep_ages_fresh() -> Infallible {
    loop {
        tokio::time::sleep(REFRESH_PERIOD).await;
        metrics::refresh();
    }
}

/// Runs until something is definitely wrong; returns what.
async fn run(queue: Arc<Queue>, env: Arc<Env>, log: Arc<dyn PendingLog>) -> RuntimeError {
    loop {
        let Some(ending) = queue.first() else {
            let is_idle = tokio::time::timeout(WATCH_PERIOD, queue.wake.notified()).await.is_err();
            if let Some(guard) = env.guard().filter(|_| is_idle)
                && let Err(error) = guard.watch(&env).await
            {
                return error;
            }
            continue;
        };
        if let Err(error) = finish(&env, &ending, &*log).await {
            return error;
        }
        ending.timer.finished();
        queue.finished(ending.txn.txn_id);
    }
}

async fn finish(env: &Env, ending: &Ending, log: &dyn PendingLog) -> Result<(), RuntimeError> {
    let txn = &ending.txn;
    let Some(handle) = &ending.handle else { return Ok(()) };
    let mut course = ending.course;
    loop {
        course = match course {
            Course::Decide => Course::decided(&env.decide_commit(Limit::Never, &txn.client, txn.txn_id).await?.state),
            Course::Apply(_) => {
                env.observer.pass(Point::Decided);
                // Now or Already was counted; either way the data is visible.
                let _ = env.sink_commit(Limit::Never, txn, handle).await?;
                env.observer.pass(Point::Applied);
                course.applied()
            }
            Course::Acknowledge => {
                env.ack(Limit::Never, txn, Outcome::Committed).await?;
                Course::Done
            }
            Course::Done => {
                env.observer.pass(Point::Acked);
                return Ok(log.remove(txn.txn_id).await?);
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ratified_protocol::Epoch;

    use super::*;

    fn id(number: usize) -> TxnId {
        format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn ending(number: usize) -> Ending {
        let txn = TxnContext::new("job.0".parse().unwrap(), id(number), Epoch::new(1));
        Ending {
            txn,
            handle: Some(Handle::new(())),
            encoded: Vec::new(),
            course: Course::Decide,
            timer: PendingTimer::start(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_age_of_the_oldest_pending_transaction_grows_while_nothing_happens() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let told = recorder.handle();
        let _kept = ::metrics::set_default_local_recorder(&recorder);
        let _pending = PendingTimer::start();
        let late = REFRESH_PERIOD + Duration::from_millis(1);
        let _ = tokio::time::timeout(late, keep_ages_fresh()).await;
        // Other tests of the process may have older ones.
        let age = told
            .render()
            .lines()
            .find_map(|line| line.strip_prefix("ratified_sdk_oldest_pending_age_seconds ").map(str::to_owned));
        assert!(age.unwrap().parse::<f64>().unwrap() >= 5.0);
    }

    /// With a count that is older than the queue `flush_commits` returns before the last commit, and a job ends with its
    /// last transaction prepared.
    #[test]
    fn the_count_that_is_told_is_that_of_the_queue_at_every_instant() {
        const ROUNDS: usize = 10_000;
        let queue = Queue::new(Status::default());
        let work = |first: usize| {
            for number in first..first + ROUNDS {
                queue.enqueue([ending(number)]);
                queue.finished(id(number));
            }
        };
        let mut wrong = BTreeSet::new();
        std::thread::scope(|threads| {
            let working = [0, ROUNDS].map(|first| threads.spawn(move || work(first)));
            while !working.iter().all(|thread| thread.is_finished()) {
                let queued = queue.lock();
                let told = queue.status.now().ending;
                if told != queued.count() {
                    wrong.insert((told, queued.count()));
                }
            }
        });
        assert_eq!(wrong, BTreeSet::new(), "(told, queued)");
        assert_eq!(queue.status.now().ending, 0);
    }
}
