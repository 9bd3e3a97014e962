//! Configures and opens a participant. `open` recovers the transactions in the pending store (`reconcile.rs`), and then
//! starts the task that polls the coordinator for decisions (`apply/poll.rs`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, ParticipantName, TxnId};
use tokio::sync::watch;

use super::{Observer, OwnedTask, Participant, ParticipantError, Progress, Shared, apply};
use crate::{
    api::CoordinatorApi,
    commit::LostPolicy,
    connector::TwoPhaseSink,
    pending::{MemoryStore, PendingStore},
};

/// Points in a branch's lifecycle where a crash test can observe or kill the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ParticipantPoint {
    /// The transaction is in the pending store, and the participant has not yet registered at the coordinator.
    Noted,
    /// The participant has registered and staged nothing yet.
    Joined,
    /// The staged data and its handle are durable, and the owner has not been notified.
    Flushed,
    /// The decision has arrived and is not applied yet.
    Decided,
    /// The decision is applied and not acknowledged yet.
    Applied,
    /// The decision is acknowledged and still in the pending store.
    Acknowledged,
}

/// The result of recovery when a participant opens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParticipantReport {
    /// The number of earlier transactions whose decisions were applied.
    pub applied: u64,
    /// Transactions that are undecided or still being applied.
    pub pending: Vec<(ClientName, TxnId)>,
    /// Transactions that an earlier process recorded but never joined. Nothing was staged for them.
    pub never_joined: Vec<(ClientName, TxnId)>,
    /// Transactions that were dropped because the coordinator does not know their outcome. Each was already applied,
    /// was never flushed, or was skipped under the `on_forgotten` policy.
    pub forgotten: Vec<(ClientName, TxnId)>,
}

impl ParticipantReport {
    pub(super) fn merge(&mut self, other: Self) {
        self.applied += other.applied;
        self.pending.extend(other.pending);
        self.never_joined.extend(other.never_joined);
        self.forgotten.extend(other.forgotten);
    }
}

/// Configures and opens a [`Participant`].
pub struct ParticipantBuilder<S> {
    name: ParticipantName,
    sink: S,
    coordinator: CoordinatorApi,
    pending: Arc<dyn PendingStore>,
    poll_wait: Duration,
    open_timeout: Duration,
    on_forgotten: LostPolicy,
    observer: Observer,
}

impl<S: TwoPhaseSink> ParticipantBuilder<S> {
    pub(super) fn new(name: ParticipantName, sink: S, coordinator: CoordinatorApi) -> Self {
        Self {
            name,
            sink,
            coordinator,
            pending: Arc::new(MemoryStore::new()),
            poll_wait: Duration::from_secs(30),
            open_timeout: Duration::from_secs(10),
            on_forgotten: LostPolicy::default(),
            observer: Arc::new(|_| {}),
        }
    }

    /// Sets the store for joined transactions and their handles. The default is in memory, which loses flushed branches
    /// in a crash: use a durable store in production.
    #[must_use]
    pub fn pending(mut self, store: impl PendingStore) -> Self {
        self.pending = Arc::new(store);
        self
    }

    /// Sets how long `open` waits for an unavailable sink; 10 seconds by default. Remaining decisions are reported
    /// as pending and applied in the background, independently for each client.
    #[must_use]
    pub fn open_timeout(mut self, timeout: Duration) -> Self {
        self.open_timeout = timeout;
        self
    }

    /// Sets the policy for staged data whose outcome the coordinator does not know. By default `open` fails.
    /// [`LostPolicy::Skip`] continues and leaves the data staged.
    #[must_use]
    pub fn on_forgotten(mut self, policy: LostPolicy) -> Self {
        self.on_forgotten = policy;
        self
    }

    /// Sets a test hook, called synchronously at each [`ParticipantPoint`].
    #[must_use]
    pub fn on_point(mut self, hook: impl Fn(ParticipantPoint) + Send + Sync + 'static) -> Self {
        self.observer = Arc::new(hook);
        self
    }

    /// Applies outstanding decisions for up to [`Self::open_timeout`], then starts polling for new ones.
    ///
    /// # Errors
    /// See [`ParticipantError`]. It is always safe to open again.
    pub async fn open(self) -> Result<Participant<S>, ParticipantError> {
        crate::warnings::reported(self.open_participant()).await
    }

    async fn open_participant(self) -> Result<Participant<S>, ParticipantError> {
        // A pending store names its logs by client. A participant's name has the same syntax, so it serves as one.
        let undecodable = |error: ratified_protocol::IdError| ParticipantError::Undecodable { why: error.to_string() };
        let log_name = self.name.as_str().parse().map_err(undecodable)?;
        let pending_log = self.pending.open(&log_name).await?;
        let coordinator = self.coordinator.with_own_store_tracker();
        // Requests fail if the coordinator's database was replaced or rolled back since the previous process saw it.
        if let Some(store) = pending_log.contents().store {
            coordinator.expect_store(&store)?;
        }
        let sink_error = |error| ParticipantError::Sink { call: "sink.committer", error };
        let committer = self.sink.committer().await.map_err(sink_error)?;
        let shared = Arc::new(Shared {
            name: self.name,
            sink: self.sink,
            committer,
            coordinator,
            pending_log,
            on_forgotten: self.on_forgotten,
            observer: self.observer,
            fenced_epochs: tokio::sync::Mutex::new(BTreeMap::new()),
            joined: std::sync::Mutex::default(),
            progress: watch::Sender::new(Progress::default()),
        });
        let report = shared.recover(self.open_timeout).await?;
        let task = OwnedTask::spawn(apply::poll_decisions(shared.clone(), self.poll_wait));
        Ok(Participant { shared, report, _task: task })
    }
}

/// The options of a [`ParticipantBuilder`] that only tests need.
pub trait ParticipantTuning: Sized {
    /// Sets the long-poll duration for decisions. The default and maximum is 30 seconds.
    #[must_use]
    fn poll_wait(self, wait: Duration) -> Self;
}

impl<S: TwoPhaseSink> ParticipantTuning for ParticipantBuilder<S> {
    fn poll_wait(mut self, wait: Duration) -> Self {
        self.poll_wait = wait;
        self
    }
}
