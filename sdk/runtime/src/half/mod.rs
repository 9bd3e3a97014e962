//! Half messages (PIP-31): update a database and publish a message atomically, without an outbox table.
//!
//! The message is staged in a [`TwoPhaseSink`] and prepared at the coordinator before the local transaction begins. It
//! stays invisible until it is committed. If the process dies first, the coordinator sends a *check* to the *group*
//! (all instances of the service), and any instance looks up the outcome in the database.
//!
//! ```text
//! send -> staged, prepared      local transaction commits       commit -> visible
//!                               ... the process dies here ...   a check returns COMMIT, ABORT or UNKNOWN
//! ```
//!
//! ```no_run
//! # use ratified::{CoordinatorApi, half::HalfMessages, protocol::{Check, Verdict}, sinks::file::FileSink};
//! # async fn charge(message: ratified::TxnId) -> Result<(), std::io::Error> { Ok(()) }
//! # async fn was_charged(message: ratified::TxnId) -> Result<Verdict, std::io::Error> { Ok(Verdict::Unknown) }
//! # async fn pay() -> Result<(), Box<dyn std::error::Error>> {
//! let sink = FileSink::json_lines("out", "payments".parse()?).build()?;
//! let coordinator = CoordinatorApi::new("http://127.0.0.1:7117")?;
//! let messages = HalfMessages::builder("payments".parse()?, "host-7", sink, coordinator)
//!     .serve_checks(|check: Check| was_charged(check.txn_id))
//!     .open()
//!     .await?;
//!
//! let message = messages.send(vec!["charged 17.50".to_owned()]).await?;
//! match charge(message.txn_id()).await {
//!     Ok(()) => message.commit().await?,
//!     // Only if the charge certainly failed. When in doubt, drop the message and let a check decide.
//!     Err(_) => message.rollback().await?,
//! }
//! # Ok(()) }
//! ```
//!
//! * Each running process needs its own instance name. If a name is not reused after a restart, the group finishes its
//!   messages.
//! * The check callback must record an abort in the database before returning it, so that a running local transaction
//!   cannot commit afterwards. `DecisionRow` in `ratified-postgres` does this.
//! * If one [`Half::commit`] of an instance returns before another is called, their messages are published in that order.
//! * The credential needs `write` on `<group>~*`, and `enlist` and `apply` on the group.
//!
//! [`HalfMessagesBuilder`] has the timeouts. A check that finds a committed transaction for a discarded message logs an error
//! and increments `ratified_sdk_half_contradicted_total`.
//!
//! If the sink permanently rejects a committed message, the instance stops and [`HalfMessages::failed`] returns the error. The
//! message is kept, so fix the sink and open the instance again.
//!
//! # Order
//!
//! * An instance publishes its messages in the order of their commits, unless those overlap. In Kafka, this holds within a
//!   partition.
//! * Overlapping commits, and those of different instances, have no order.
//! * After a takeover, the sender's decided messages keep their order. Newer messages of other instances, including the
//!   sender's replacement, can overtake them.
//! * After a restart under the same name, decided messages precede new ones. The group's oldest 1,000 keep their commit order,
//!   and the rest follow in the order in which they were sent.
//! * A message that a check decides is ordered by the time of that check, so it may follow later messages.

mod answer;
mod apply;
mod builder;
mod crew;
mod error;
mod id;
mod queue;
mod takeover;
mod writers;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ratified_protocol::{
    BeginRequest, CheckBack, ClientName, CommitRequest, EndReason, Epoch, EpochRequest, Labels, Outcome,
    ParticipantName, Payload, PrepareRequest, Told, TxnId,
};
use tokio::{runtime::Handle, sync::watch, time::Instant};

use self::{
    apply::Decided,
    builder::Settings,
    crew::Crew,
    error::about,
    queue::{Queue, Sequence},
    writers::Writers,
};
pub use self::{
    builder::{HalfMessagesBuilder, HalfReport},
    error::HalfError,
    id::HalfId,
};
use crate::{
    api::CoordinatorApi,
    commit::{Envelope, Observer, OwnedTask, Point, encode_handle, metrics},
    connector::{Slot, TwoPhaseSink, TxnContext},
    error::{ApiError, Cause},
    ids::IdSource,
    warnings::reported,
};

/// How many decisions, takeovers or checks are worked on at a time.
const AT_ONCE: usize = 16;
/// How long staging waits for a sink that fails for now, and how long a message that is given up is taken back for.
const PATIENCE: Duration = Duration::from_secs(10);

/// The state of a message (PIP-31).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HalfState {
    /// The outcome of the local transaction has not been reported.
    Unknown,
    /// The message is published, or will be.
    Committed,
    /// The message was discarded, for this reason.
    Rollback(Option<Told<EndReason>>),
}

/// One instance of a service that sends half messages. If it is dropped, the group finishes its messages.
pub struct HalfMessages<S: TwoPhaseSink> {
    shared: Arc<Shared<S>>,
    report: HalfReport,
    _tasks: Vec<OwnedTask>,
}

impl<S: TwoPhaseSink> fmt::Debug for HalfMessages<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HalfMessages").field("client", &self.shared.client).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Drop for HalfMessages<S> {
    fn drop(&mut self) {
        self.shared.taking_over.stop();
        self.shared.answering.stop();
    }
}

/// What senders, their messages and the background share.
struct Shared<S: TwoPhaseSink> {
    group: ParticipantName,
    client: ClientName,
    epoch: Epoch,
    sink: S,
    committer: S::Committer,
    coordinator: CoordinatorApi,
    settings: Settings,
    writers: Writers<S>,
    ids: Mutex<IdSource>,
    queue: watch::Sender<Queue<Decided>>,
    taking_over: Crew<ClientName>,
    answering: Crew<HalfId>,
    observer: Observer,
    failed: watch::Sender<Option<HalfError>>,
}

impl<S: TwoPhaseSink> HalfMessages<S> {
    /// Configures an instance of `group`. Its client name, `<group>~<instance>`, can have up to 200 characters.
    pub fn builder(
        group: ParticipantName,
        instance: &str,
        sink: S,
        coordinator: CoordinatorApi,
    ) -> HalfMessagesBuilder<S> {
        HalfMessagesBuilder::new(group, instance, sink, coordinator)
    }

    /// Returns the counts of unfinished messages found at open.
    pub fn report(&self) -> HalfReport {
        self.report
    }

    /// Stages a message durably without publishing it. Begin the local transaction after this returns.
    ///
    /// # Errors
    /// See [`HalfError`]. The message is aborted; do not begin the local transaction.
    pub async fn send(&self, records: Vec<S::Record>) -> Result<Half<S>, HalfError> {
        self.send_labelled(Labels::default(), records).await
    }

    /// Like [`Self::send`], with labels for the check callback, such as an order's key.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_labelled(&self, labels: Labels, records: Vec<S::Record>) -> Result<Half<S>, HalfError> {
        let shared = &self.shared;
        shared.check()?;
        let id = HalfId::new(shared.client.clone(), shared.draw()?);
        let unsent = Unsent(Some(Half { shared: shared.clone(), id: id.clone(), payload: Payload::default() }));
        reported(shared.begin(&id, labels)).await?;
        let payload = reported(shared.stage(&id, records)).await?;
        reported(shared.prepare(&id, &payload)).await?;
        unsent.sent();
        Ok(Half { shared: shared.clone(), id, payload })
    }

    /// Returns the state of a message of any instance (PIP-31 `getStateOfMessage`).
    ///
    /// # Errors
    /// [`HalfError::NotKnown`]: it was never sent, or its outcome is no longer kept.
    pub async fn state_of(&self, id: &HalfId) -> Result<HalfState, HalfError> {
        let told = self.shared.coordinator.get(&id.client, id.txn_id, None).await.map_err(|error| about(id, error))?;
        Ok(match told.state.outcome() {
            None => HalfState::Unknown,
            Some(Outcome::Committed) => HalfState::Committed,
            Some(Outcome::Aborted) => HalfState::Rollback(told.end_reason),
        })
    }

    /// Waits until every message decided through this instance is applied, and no takeover or check is running.
    ///
    /// # Errors
    /// The error that stopped this instance.
    pub async fn until_idle(&self) -> Result<(), HalfError> {
        // The sender lives as long as `self`.
        let _ = self.shared.queue.subscribe().wait_for(Queue::is_idle).await;
        self.shared.taking_over.until_idle().await;
        self.shared.answering.until_idle().await;
        self.shared.check()
    }

    /// Waits until this instance fails and returns the error. Fix the cause, then open the instance again.
    pub async fn failed(&self) -> HalfError {
        let mut failed = self.shared.failed.subscribe();
        loop {
            let error = failed.borrow_and_update().clone();
            if let Some(error) = error {
                return error;
            }
            // The sender lives as long as `self`.
            let _ = failed.changed().await;
        }
    }
}

/// A staged, undecided message. If it is dropped, a check decides it.
#[must_use = "commit or roll it back after the local transaction; otherwise a check decides it"]
pub struct Half<S: TwoPhaseSink> {
    shared: Arc<Shared<S>>,
    id: HalfId,
    payload: Payload,
}

impl<S: TwoPhaseSink> fmt::Debug for Half<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Half").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Half<S> {
    /// Returns the message's unique id.
    pub const fn id(&self) -> &HalfId {
        &self.id
    }

    /// Returns the transaction id. Store it in the local transaction so that a check can find it.
    pub const fn txn_id(&self) -> TxnId {
        self.id.txn_id
    }

    /// Commits the message; call it after the local transaction has committed. It returns once the decision is durable,
    /// and the message is published in the background. The request is retried until the coordinator responds. If you
    /// drop the future, a check decides the message.
    ///
    /// # Errors
    /// [`HalfError::Discarded`] if the message was already discarded. Send it again or compensate.
    pub async fn commit(&self) -> Result<(), HalfError> {
        self.shared.observer.pass(Point::LocallyCommitted);
        let (client, txn_id) = (&self.id.client, self.id.txn_id);
        let called_at = self.shared.queue.borrow().end();
        let decided = reported(self.shared.coordinator.commit(client, txn_id, &CommitRequest::default(), None)).await;
        decided.map_err(|error| about(&self.id, error))?;
        self.decided(Outcome::Committed, Some(called_at));
        Ok(())
    }

    /// Discards the message. Call it only if the local transaction can never commit.
    ///
    /// # Errors
    /// [`HalfError::Committed`] if the message was already committed.
    pub async fn rollback(&self) -> Result<(), HalfError> {
        reported(self.abort(&self.shared.coordinator)).await?;
        self.decided(Outcome::Aborted, None);
        Ok(())
    }

    async fn abort(&self, coordinator: &CoordinatorApi) -> Result<(), HalfError> {
        let request = EpochRequest { epoch: Some(self.shared.epoch) };
        let decided = coordinator.abort(&self.id.client, self.id.txn_id, &request, None).await;
        decided.map(drop).map_err(|error| about(&self.id, error))
    }

    fn decided(&self, outcome: Outcome, called_at: Option<Sequence>) {
        self.shared.observer.pass(Point::Decided);
        let (id, payload) = (self.id.clone(), Some(self.payload.clone()));
        self.shared.apply_soon(Decided { id, outcome, epoch: self.shared.epoch, payload }, called_at);
    }
}

/// A message on its way. Whatever ends that, an error or a caller that has gone, takes it back.
struct Unsent<S: TwoPhaseSink>(Option<Half<S>>);

impl<S: TwoPhaseSink> Unsent<S> {
    fn sent(mut self) {
        self.0 = None;
    }
}

impl<S: TwoPhaseSink> Drop for Unsent<S> {
    fn drop(&mut self) {
        let (Some(half), Ok(runtime)) = (self.0.take(), Handle::try_current()) else { return };
        runtime.spawn(async move {
            // If it does not come through, the transaction runs into its timeout, or the group is asked.
            let coordinator = half.shared.coordinator.until(Instant::now() + PATIENCE);
            if let Err(error) = half.abort(&coordinator).await {
                tracing::debug!(id = %half.id, %error, "cannot abort a message whose send failed");
            }
        });
    }
}

impl<S: TwoPhaseSink> Shared<S> {
    fn check(&self) -> Result<(), HalfError> {
        self.failed.borrow().clone().map_or(Ok(()), Err)
    }

    /// Stops sending; the first error stays.
    fn fail(&self, error: HalfError) {
        self.failed.send_modify(|failed| {
            if failed.is_none() {
                metrics::failed();
                tracing::error!(client = %self.client, %error, "this half-message instance has stopped; fix the cause and reopen it");
                *failed = Some(error);
            }
        });
    }

    fn draw(&self) -> Result<TxnId, HalfError> {
        let drawn = self.ids.lock().unwrap_or_else(PoisonError::into_inner).draw();
        Ok(drawn.map_err(|error| ApiError::Setup(Cause::new(error)))?)
    }

    async fn begin(&self, id: &HalfId, labels: Labels) -> Result<(), HalfError> {
        let request = BeginRequest {
            epoch: Some(self.epoch),
            require_prepare: true,
            participants: self.group.clone().into(),
            labels,
            ..BeginRequest::default()
        };
        let begun = self.coordinator.begin(&id.client, id.txn_id, &request).await;
        begun.map_err(|error| self.refused(id, error))?;
        self.observer.pass(Point::Begun);
        Ok(())
    }

    async fn stage(&self, id: &HalfId, records: Vec<S::Record>) -> Result<Payload, HalfError> {
        let txn = TxnContext::new(id.client.clone(), id.txn_id, self.epoch);
        let until = (self.coordinator.delays(), Instant::now() + PATIENCE);
        let handle = self.writers.stage(&self.sink, &txn, records, until).await?;
        self.observer.pass(Point::PreCommitted);
        let payload =
            encode_handle(&handle).and_then(|handle| Envelope::new(Slot::new(0), Some(handle), None).to_payload());
        payload.map_err(|error| HalfError::Handle { why: error.to_string() })
    }

    async fn prepare(&self, id: &HalfId, payload: &Payload) -> Result<(), HalfError> {
        let mut asked = CheckBack::new(self.group.clone());
        (asked.after_ms, asked.every_ms) = (self.settings.first_check, self.settings.next_check);
        let request = PrepareRequest {
            epoch: Some(self.epoch),
            checkpoint_id: None,
            payload: Some(payload.clone()),
            prepared_timeout_ms: Some(self.settings.max_unknown),
            check_back: Some(asked),
        };
        let prepared = self.coordinator.prepare(&id.client, id.txn_id, &request).await;
        prepared.map_err(|error| self.refused(id, error))?;
        self.observer.pass(Point::Prepared);
        Ok(())
    }

    /// An instance that was overtaken sends nothing more.
    fn refused(&self, id: &HalfId, error: ApiError) -> HalfError {
        let error = about(id, error);
        if matches!(error, HalfError::Fenced { .. }) {
            self.fail(error.clone());
        }
        error
    }
}
