//! The background task that publishes decided transactions, oldest first.

use std::{
    convert::Infallible,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::FutureExt;
use ratified_protocol::TxnId;
use tokio::sync::Notify;

use super::{Session, staged};
use crate::{
    boxed::boxed,
    commit::{
        claims::{WATCH_PERIOD, watch},
        destination::Status,
        error::RuntimeError,
        metrics::{self, PendingTimer},
        rules::{CommitStep, UnfinishedCommits},
        task::OwnedTask,
    },
    connector::{TxnContext, erased::Handle},
    error::SinkError,
    pending::PendingLog,
};

const REFRESH_PERIOD: Duration = Duration::from_secs(5);

pub(crate) struct QueuedCommit {
    pub(crate) txn: TxnContext,
    /// The sink's handle; `None`: the sink has nothing to apply.
    pub(crate) handle: Option<Handle>,
    /// The handle as snapshots store it.
    pub(crate) encoded: Vec<u8>,
    pub(crate) step: CommitStep,
    pub(crate) timer: PendingTimer,
}

pub(crate) struct CommitQueue {
    queue: Arc<Queue>,
    task: OwnedTask,
}

struct Queue {
    commits: Mutex<UnfinishedCommits<Arc<QueuedCommit>>>,
    wake: Notify,
    status: Status,
}

impl CommitQueue {
    pub(crate) fn start(session: Arc<Session>, pending: Arc<dyn PendingLog>) -> Self {
        let status = session.status.clone();
        let queue = Arc::new(Queue::new(status.clone()));
        let work = run(queue.clone(), session, pending);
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
        self.task.cancel();
    }

    pub(crate) fn enqueue(&self, commits: impl IntoIterator<Item = QueuedCommit>) {
        self.queue.enqueue(commits);
    }

    pub(crate) fn unfinished(&self) -> Vec<Arc<QueuedCommit>> {
        self.queue.lock().unfinished().cloned().collect()
    }
}

impl Queue {
    fn new(status: Status) -> Self {
        Self { commits: Mutex::default(), wake: Notify::new(), status }
    }

    fn lock(&self) -> MutexGuard<'_, UnfinishedCommits<Arc<QueuedCommit>>> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&self, commits: impl IntoIterator<Item = QueuedCommit>) {
        let mut queued = self.lock();
        for commit in commits {
            queued.enqueue(commit.txn.txn_id, Arc::new(commit));
        }
        // Under the lock, so that an older count cannot overwrite this one and end a flush early.
        self.status.update(|progress| progress.queued = queued.count());
        drop(queued);
        self.wake.notify_one();
    }

    fn finished(&self, id: TxnId) {
        let mut queued = self.lock();
        queued.remove(id);
        self.status.update(|progress| {
            progress.queued = queued.count();
            progress.finished = Some(id);
        });
    }
}

/// The age of a pending transaction also grows while its commit is retried.
async fn keep_ages_fresh() -> Infallible {
    loop {
        tokio::time::sleep(REFRESH_PERIOD).await;
        metrics::refresh();
    }
}

/// Runs until a permanent error, and returns it.
async fn run(queue: Arc<Queue>, session: Arc<Session>, pending: Arc<dyn PendingLog>) -> RuntimeError {
    loop {
        let oldest = queue.lock().first().cloned();
        let Some(commit) = oldest else {
            // An idle job still checks that it is not fenced, and that the destination has its last commit.
            let is_idle = tokio::time::timeout(WATCH_PERIOD, queue.wake.notified()).await.is_err();
            if is_idle
                && let Some(claim) = session.claim()
                && let Err(error) = watch(&claim).await
            {
                return error;
            }
            continue;
        };
        if let Err(error) = staged::publish(&session, &commit, &*pending).await {
            return error;
        }
        commit.timer.finished();
        queue.finished(commit.txn.txn_id);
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

    fn commit(number: usize) -> QueuedCommit {
        let txn = TxnContext::new("job.0".parse().unwrap(), id(number), Epoch::new(1));
        QueuedCommit {
            txn,
            handle: Some(Handle::new(())),
            encoded: Vec::new(),
            step: CommitStep::Decide,
            timer: PendingTimer::start(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_age_of_the_oldest_pending_transaction_grows_while_nothing_happens() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let exporter = recorder.handle();
        let _kept = ::metrics::set_default_local_recorder(&recorder);
        let _pending = PendingTimer::start();
        let late = REFRESH_PERIOD + Duration::from_millis(1);
        let _ = tokio::time::timeout(late, keep_ages_fresh()).await;
        // Other tests of the process may have older ones.
        let age = exporter
            .render()
            .lines()
            .find_map(|line| line.strip_prefix("ratified_sdk_oldest_pending_age_seconds ").map(str::to_owned));
        assert!(age.unwrap().parse::<f64>().unwrap() >= 5.0);
    }

    /// If the published count lags the queue, `flush_commits` returns before the last commit, and a job ends with its
    /// last transaction prepared.
    #[test]
    fn the_published_count_always_matches_the_queue() {
        const ROUNDS: usize = 10_000;
        let queue = Queue::new(Status::default());
        let work = |first: usize| {
            for number in first..first + ROUNDS {
                queue.enqueue([commit(number)]);
                queue.finished(id(number));
            }
        };
        let mut wrong = BTreeSet::new();
        std::thread::scope(|threads| {
            let working = [0, ROUNDS].map(|first| threads.spawn(move || work(first)));
            while !working.iter().all(|thread| thread.is_finished()) {
                let queued = queue.lock();
                let published = queue.status.now().queued;
                if published != queued.count() {
                    wrong.insert((published, queued.count()));
                }
            }
        });
        assert_eq!(wrong, BTreeSet::new(), "(published, queued)");
        assert_eq!(queue.status.now().queued, 0);
    }
}
