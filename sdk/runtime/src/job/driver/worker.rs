//! Runs a stage ahead of its consumer.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    thread,
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};
use tracing::{Instrument, instrument::WithSubscriber};

use crate::{boxed::boxed, error::Cause, job::JobError};

/// The batches that a stage may be ahead, including the one in progress.
const QUEUED_BATCHES: usize = 3;
/// The same for a stage that [needs more](Producer::batches_ahead).
const MAX_QUEUED_BATCHES: usize = 32;

pub(super) trait Producer: Send + 'static {
    type Item: Send + 'static;

    /// `None` and errors are final.
    fn next(&mut self) -> impl Future<Output = Result<Option<Self::Item>, JobError>> + Send;

    /// How many batches like this one the stage should be ahead, if the usual number is too low.
    fn batches_ahead(&self, _: &Self::Item) -> usize {
        0
    }
}

/// Errors and panics travel through the queue, so that they arrive after the batches before them.
type Message<P> = thread::Result<Result<Option<<P as Producer>::Item>, JobError>>;

pub(super) enum Stage<P: Producer> {
    Inline(P),
    /// The queue, and a message that was taken from it while waiting.
    Ahead(mpsc::Receiver<Message<P>>, Option<Message<P>>),
    Closed,
}

impl<P: Producer> Stage<P> {
    pub(super) fn start(name: &str, mut producer: P, runs_ahead: bool) -> Result<(Self, Option<Worker>), JobError> {
        if !runs_ahead {
            return Ok((Self::Inline(producer), None));
        }
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_BATCHES);
        let worker = Worker::spawn(name, async move {
            let mut depth = QUEUED_BATCHES;
            // That many slots are free once fewer than `depth` batches wait.
            while let Some(slot) =
                sender.reserve_many(MAX_QUEUED_BATCHES - depth + 1).await.ok().and_then(|mut slots| slots.next())
            {
                let message = AssertUnwindSafe(boxed(producer.next())).catch_unwind().await;
                let is_last = !matches!(message, Ok(Ok(Some(_))));
                if let Ok(Ok(Some(item))) = &message {
                    depth = producer.batches_ahead(item).clamp(QUEUED_BATCHES, MAX_QUEUED_BATCHES);
                }
                slot.send(message);
                if is_last {
                    break;
                }
            }
        })?;
        Ok((Self::Ahead(receiver, None), Some(worker)))
    }

    pub(super) fn has_item(&self) -> bool {
        matches!(self, Self::Ahead(receiver, received) if received.is_some() || !receiver.is_empty())
    }

    /// Waits for an item without taking it, and returns `false` at the deadline. An inline stage cannot be waited for.
    pub(super) async fn wait_until(&mut self, deadline: Instant) -> bool {
        let Self::Ahead(receiver, received @ None) = self else { return true };
        timeout_at(deadline, receiver.recv()).await.map(|message| *received = message).is_ok()
    }

    pub(super) async fn next(&mut self) -> Result<Option<P::Item>, JobError> {
        let message = match self {
            Self::Inline(producer) => return boxed(producer.next()).await,
            Self::Ahead(_, received @ Some(_)) => received.take(),
            Self::Ahead(receiver, None) => receiver.recv().await,
            Self::Closed => None,
        };
        let message =
            message.ok_or_else(|| JobError::Source(Cause::new("reading was cancelled; run the job again")))?;
        message.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Work that is cancelled when this value is dropped.
pub(super) struct Worker {
    cancel: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Worker {
    /// Uses a thread unless the runtime has only one. As tasks, busy stages would delay the sink's connections, and
    /// Tokio would keep stages that wake each other on one core.
    fn spawn(name: &str, work: impl Future<Output = ()> + Send + 'static) -> Result<Self, JobError> {
        let (cancel, cancelled) = oneshot::channel();
        let (running, ended) = oneshot::channel();
        let work = boxed(work.in_current_span().with_current_subscriber());
        let work = async move {
            tokio::select! {
                biased;
                _ = cancelled => {}
                () = work => {}
            }
            drop(running);
        };
        let runtime = Handle::current();
        if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            runtime.spawn(work);
        } else {
            let run = move || runtime.block_on(work);
            thread::Builder::new().name(name.to_owned()).spawn(run).map_err(|error| {
                JobError::Source(Cause::new(format!(
                    "cannot start a thread: {error}; raise the process's thread limit"
                )))
            })?;
        }
        Ok(Self { cancel, ended })
    }

    pub(super) async fn cancel(self) {
        drop(self.cancel);
        let _ = self.ended.await;
    }

    pub(super) async fn finish_within(mut self, grace: Duration) {
        if tokio::time::timeout(grace, &mut self.ended).await.is_err() {
            self.cancel().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    struct Counter {
        produced: Arc<AtomicUsize>,
        wanted: usize,
    }

    impl Producer for Counter {
        type Item = usize;

        async fn next(&mut self) -> Result<Option<usize>, JobError> {
            Ok(Some(self.produced.fetch_add(1, Relaxed)))
        }

        fn batches_ahead(&self, _: &usize) -> usize {
            self.wanted
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stage_runs_as_far_ahead_as_it_needs_within_limits() {
        for (wanted, expected) in [(0, QUEUED_BATCHES), (10, 10), (1000, MAX_QUEUED_BATCHES)] {
            let produced = Arc::new(AtomicUsize::new(0));
            let (mut stage, _worker) = Stage::start("", Counter { produced: produced.clone(), wanted }, true).unwrap();
            assert_eq!(stage.next().await.unwrap(), Some(0));
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(produced.load(Relaxed), 1 + expected);
        }
    }
}
