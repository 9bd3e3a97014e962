//! Configures and opens an instance. `open` fences the previous process with the same instance name, resumes that
//! process's messages, and starts the background tasks.

use std::{
    future::Future,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified_protocol::{Check, Incarnation, OpenRequest, ParticipantName, TimeoutMs, Verdict};
use tokio::sync::watch;
use uuid::Uuid;

use super::{
    HalfError, HalfMessages, Instance, MAX_CONCURRENT_TASKS,
    apply::ApplyQueue,
    check_back::{CheckCallback, box_check_callback},
    worker_pool::WorkerPool,
    writer_pool::WriterPool,
};
use crate::{
    api::CoordinatorApi,
    commit::{Observer, OwnedTask},
    connector::{SinkCommitter, TwoPhaseSink},
    error::SinkError,
    ids::{IdSource, this_process},
};

/// The validated timeouts of an instance. The builder's methods describe them.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    /// How long a message may stay undecided before the coordinator discards it. `max_unknown` sets it.
    pub(super) prepared_timeout: Option<TimeoutMs>,
    pub(super) first_check_delay: TimeoutMs,
    pub(super) check_interval: TimeoutMs,
    pub(super) check_timeout: Duration,
    pub(super) takeover_timeout: Duration,
}

/// Unfinished messages of this instance's previous process. They are resumed in the background.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HalfReport {
    /// Messages that were decided but not applied.
    pub decided: usize,
    /// Messages that are still undecided.
    pub unknown: usize,
}

/// Configures a [`HalfMessages`] instance.
pub struct HalfMessagesBuilder<S> {
    group: ParticipantName,
    instance_name: String,
    sink: S,
    coordinator: CoordinatorApi,
    max_unknown: Option<Duration>,
    first_check: Duration,
    next_check: Duration,
    check_timeout: Duration,
    takeover: Duration,
    writers: usize,
    check_callback: Option<CheckCallback>,
    observer: Observer,
}

impl<S: TwoPhaseSink> HalfMessagesBuilder<S> {
    pub(super) fn new(group: ParticipantName, instance: &str, sink: S, coordinator: CoordinatorApi) -> Self {
        Self {
            group,
            instance_name: instance.to_owned(),
            sink,
            coordinator,
            max_unknown: None,
            first_check: Duration::from_secs(6),
            next_check: Duration::from_secs(30),
            check_timeout: Duration::from_secs(10),
            takeover: Duration::from_secs(5),
            writers: 8,
            check_callback: None,
            observer: Observer::default(),
        }
    }

    /// Sets how long a message may stay undecided before it is discarded (`maxMessageUnknownTime` in Pulsar's proposal
    /// PIP-31). A longer outage of the whole group then loses the messages of committed transactions. Default: no
    /// limit; maximum: 7 days.
    #[must_use]
    pub fn max_unknown(mut self, time: Duration) -> Self {
        self.max_unknown = Some(time);
        self
    }

    /// Sets the delay before the first check of an undecided message, and the interval between later checks. `first`
    /// should exceed the duration of a local transaction. Defaults: 6 and 30 seconds.
    #[must_use]
    pub fn checks(mut self, first: Duration, every: Duration) -> Self {
        self.first_check = first;
        self.next_check = every;
        self
    }

    /// Sets how long the [check callback](Self::serve_checks) may run. After that its future is dropped and the result
    /// is [`Verdict::Unknown`]. Default: 10 seconds.
    #[must_use]
    pub fn check_timeout(mut self, timeout: Duration) -> Self {
        self.check_timeout = timeout;
        self
    }

    /// Sets how long another instance may make no progress on its decided messages before this instance applies them.
    /// Default: 5 seconds; minimum: 1 ms.
    #[must_use]
    pub fn takeover(mut self, after: Duration) -> Self {
        self.takeover = after;
        self
    }

    /// Sets how many messages are staged concurrently, each by its own sink writer. Default: 8.
    #[must_use]
    pub fn writers(mut self, count: usize) -> Self {
        self.writers = count;
        self
    }

    /// Registers the check callback, which returns the outcome of a message's local transaction. It is called for
    /// messages of any instance, and must not block the thread. At least one instance of the group needs one.
    ///
    /// Return [`Verdict::Abort`] only if the local transaction can never commit. If it may still be running, return
    /// [`Verdict::Unknown`]. An error, a panic or a [timeout](Self::check_timeout) also counts as unknown, and the
    /// check is repeated.
    #[must_use]
    pub fn serve_checks<F, Fut, E>(mut self, callback: F) -> Self
    where
        F: Fn(Check) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.check_callback = Some(box_check_callback(callback));
        self
    }

    /// Registers a test hook, called synchronously whenever a message passes a [`Point`](crate::spi::Point).
    #[cfg(feature = "drill")]
    #[must_use]
    pub fn on_point(mut self, hook: impl Fn(crate::commit::Point) + Send + Sync + 'static) -> Self {
        self.observer = Observer(Arc::new(hook));
        self
    }

    fn validate_settings(&self) -> Result<Settings, HalfError> {
        let validate = |key, time: Duration| {
            let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            TimeoutMs::try_from(millis).map_err(|_| HalfError::OutOfBounds { key, bounds: "1 ms..=7 days" })
        };
        if self.writers == 0 {
            return Err(HalfError::OutOfBounds { key: "writers", bounds: "at least 1" });
        }
        Ok(Settings {
            prepared_timeout: self.max_unknown.map(|time| validate("max_unknown", time)).transpose()?,
            first_check_delay: validate("first check", self.first_check)?,
            check_interval: validate("next check", self.next_check)?,
            check_timeout: validate("check_timeout", self.check_timeout)?.as_duration(),
            takeover_timeout: validate("takeover", self.takeover)?.as_duration(),
        })
    }

    /// Opens the instance, fences its previous process and resumes that process's messages. Opening never rolls back a
    /// prepared message.
    ///
    /// # Errors
    /// See [`HalfError`]. Opening again is always safe.
    pub async fn open(self) -> Result<HalfMessages<S>, HalfError> {
        crate::warnings::reported(self.open_instance()).await
    }

    async fn open_instance(self) -> Result<HalfMessages<S>, HalfError> {
        // An ordered sink needs each transaction to be visible before the next begins. Each half message is its own
        // transaction, and many are in progress at once.
        if self.sink.capabilities().is_ordered {
            let why = "the sink needs ordered transactions, which half messages cannot guarantee; use Job or JobSink";
            return Err(HalfError::Sink { call: "sink.is_ordered", error: SinkError::unusable(why) });
        }
        let settings = self.validate_settings()?;
        let group = self.group.to_string();
        let instance = self.instance_name;
        // At the coordinator, the instance is a *client* (like a Kafka `transactional.id`) named `<group>~<instance>`.
        let client = format!("{group}~{instance}").parse().map_err(|why| HalfError::Name { group, instance, why })?;

        // The API remembers the identity of the coordinator's database. Other users of it must not change that.
        let coordinator = self.coordinator.with_own_store_tracker();
        // Opening the client raises its epoch, and the coordinator then rejects (fences) the previous process. The
        // incarnation is a random id by which the coordinator recognises a retry of this request.
        let mut request = OpenRequest::new(Incarnation::new(Uuid::new_v4()));
        // `owner` describes this process, for the error that the fenced process receives.
        request.owner = this_process().try_into().ok();
        request.create = true;
        let opened = coordinator.open(&client, &request).await?;
        let sink_error = |call| move |error| HalfError::Sink { call, error };
        let committer = self.sink.committer().await.map_err(sink_error("sink.committer"))?;
        committer.fence(&client, opened.epoch).await.map_err(sink_error("sink.fence"))?;

        let instance = Arc::new(Instance {
            group: self.group,
            client,
            epoch: opened.epoch,
            writers: WriterPool::new(self.writers),
            sink: self.sink,
            committer,
            coordinator,
            settings,
            // New transaction ids must exceed all that this client has used: the newest that the coordinator still
            // stores, and the highest whose outcome it has already deleted (`evicted_through`).
            ids: Mutex::new(IdSource::above(opened.newest_txn_id.into_iter().chain(opened.evicted_through))),
            apply_queue: watch::Sender::new(ApplyQueue::new()),
            takeover_pool: WorkerPool::new(MAX_CONCURRENT_TASKS),
            check_pool: WorkerPool::new(MAX_CONCURRENT_TASKS),
            observer: self.observer,
            failure: watch::Sender::new(None),
        });
        // The previous process's decisions are queued first, so that they are published before any new message.
        let unfinished = instance.sort_by_decision_order(opened.unfinished).await?;
        let report = instance.resume_unfinished(unfinished, self.check_callback.as_ref());
        let mut tasks = vec![
            OwnedTask::spawn(instance.clone().poll_decisions()),
            OwnedTask::spawn(instance.clone().run_apply_queue()),
            OwnedTask::spawn(instance.clone().watch_for_stalled_instances()),
        ];
        if let Some(callback) = self.check_callback {
            tasks.push(OwnedTask::spawn(instance.clone().poll_checks(callback)));
        }
        Ok(HalfMessages { instance, report, _tasks: tasks })
    }
}
