//! Half messages, as in RocketMQ and Pulsar's proposal PIP-31: update a database and publish a message atomically,
//! without an outbox table.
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
//! # use ratified::{CoordinatorApi, half::HalfMessages, protocol::Verdict, sinks::file::FileSink};
//! # use ratified::protocol::Check;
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
//! * Each running process needs its own instance name. If no process reopens a name after a crash, the other instances
//!   of the group finish its messages.
//! * The check callback must record an abort in the database before returning it, so that a running local transaction
//!   cannot commit afterwards. `DecisionRow` in `ratified-postgres` does this.
//! * The credential needs the permission `write` on the client names `<group>~*`, and `enlist` and `apply`
//!   on the group.
//!
//! [`HalfMessagesBuilder`] has the timeouts. A check may find that the local transaction has committed although its
//! message was already discarded. It then logs an error and increments `ratified_sdk_half_contradicted_total`.
//!
//! If the sink permanently rejects a committed message, the instance stops and [`HalfMessages::failed`] returns the
//! error. The message is kept, so fix the sink and open the instance again.
//!
//! # Order
//!
//! * If one [`Half::commit`] of an instance returns before another is called, their messages are published in that
//!   order. In Kafka, this holds within a partition.
//! * Overlapping commits, and those of different instances, have no order.
//! * If an instance stalls, another one takes over its decided messages and keeps their order. Newer messages of other
//!   instances can be published before them, including those of a replacement that has a different name.
//! * After a restart under the same name, the previous process's decided messages precede new ones. Recovery reads the
//!   commit order from the group's oldest 1,000 unacknowledged decisions. Any messages beyond those follow in the order
//!   in which they were sent.
//! * A message that a check decides is ordered by the time of that check, so it may follow later messages.

// The path of one message:
//
// 1. Prepare. `send` begins a transaction, stages the records in the sink, and prepares the transaction at the
//    coordinator together with the sink's handle, which identifies the staged records (`prepare.rs`, `writer_pool.rs`).
// 2. Decide. The application runs its local transaction, and then commits or rolls back the message (`decide.rs`).
// 3. Check back. If no decision arrives, the coordinator sends a check to the group. An instance runs the check
//    callback and reports its result, which decides the message (`check_back.rs`).
// 4. Apply. The sender commits or aborts the staged records in the sink, and acknowledges the decision (`apply/`).
// 5. Take over. If the sender makes no progress, another instance applies its decisions (`apply/takeover.rs`).
//
// `builder.rs` opens an *instance* (one process of the service), and `recovery.rs` resumes the messages of its previous
// process. `reported(..)` only makes sure that warnings are printed even if the program has set up no logging.

mod apply;
pub(crate) mod builder;
mod check_back;
mod decide;
mod error;
mod id;
mod prepare;
mod recovery;
mod worker_pool;
mod writer_pool;

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use ratified_protocol::{ClientName, EndReason, Epoch, MaybeKnown, Outcome, ParticipantName};
use tokio::sync::watch;

use self::{
    apply::{ApplyQueue, DecidedMessage},
    builder::Settings,
    error::to_half_error,
    worker_pool::WorkerPool,
    writer_pool::WriterPool,
};

pub(crate) use self::builder::HalfReport;
pub use self::{builder::HalfMessagesBuilder, decide::Half, error::HalfError, id::HalfId};
use crate::{
    api::CoordinatorApi,
    commit::{Observer, OwnedTask, metrics},
    connector::TwoPhaseSink,
    ids::IdSource,
};

/// The limit on decisions that are applied concurrently. Takeovers and checks each have the same limit.
const MAX_CONCURRENT_TASKS: usize = 16;

/// The state of a message. The variants are named as in Pulsar's proposal PIP-31.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HalfState {
    /// The outcome of the local transaction has not been reported.
    Unknown,
    /// The message is published, or will be.
    Committed,
    /// The message was discarded, for this reason.
    Rollback(Option<MaybeKnown<EndReason>>),
}

/// One instance of a service that sends half messages. If it is dropped, the group finishes its messages.
pub struct HalfMessages<S: TwoPhaseSink> {
    instance: Arc<Instance<S>>,
    report: HalfReport,
    /// The background tasks, which are cancelled when this value is dropped.
    _tasks: Vec<OwnedTask>,
}

impl<S: TwoPhaseSink> fmt::Debug for HalfMessages<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HalfMessages").field("client", &self.instance.client).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Drop for HalfMessages<S> {
    fn drop(&mut self) {
        self.instance.takeover_pool.stop();
        self.instance.check_pool.stop();
    }
}

/// The state that `HalfMessages`, its undecided messages and its background tasks share.
struct Instance<S: TwoPhaseSink> {
    /// The group is the only participant of each message's transaction, so any instance may acknowledge a decision.
    group: ParticipantName,
    /// `<group>~<instance>`: the client that owns this instance's transactions at the coordinator.
    client: ClientName,
    epoch: Epoch,
    sink: S,
    committer: S::Committer,
    coordinator: CoordinatorApi,
    settings: Settings,
    writers: WriterPool<S>,
    ids: Mutex<IdSource>,
    /// This instance's decided messages that are not yet applied to the sink and acknowledged.
    apply_queue: watch::Sender<ApplyQueue<DecidedMessage>>,
    /// Runs one task for each stalled instance whose decisions this instance applies.
    takeover_pool: WorkerPool<ClientName>,
    /// Runs one task for each message that is being checked.
    check_pool: WorkerPool<HalfId>,
    /// `observer.pass` marks a step at which a crash test can kill the process.
    observer: Observer,
    /// The error that stopped this instance, or `None` while it runs.
    failure: watch::Sender<Option<HalfError>>,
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

    /// Returns how many unfinished messages the previous process with this name had left when this instance opened.
    pub fn report(&self) -> HalfReport {
        self.report
    }

    /// Returns the state of a message of any instance (PIP-31 `getStateOfMessage`).
    ///
    /// # Errors
    /// [`HalfError::NotKnown`]: it was never sent, or its outcome is no longer kept.
    pub async fn state_of(&self, id: &HalfId) -> Result<HalfState, HalfError> {
        let response = self.instance.coordinator.get(&id.client, id.txn_id, None).await;
        let txn = response.map_err(|error| to_half_error(id, error))?;
        Ok(match txn.state.outcome() {
            None => HalfState::Unknown,
            Some(Outcome::Committed) => HalfState::Committed,
            Some(Outcome::Aborted) => HalfState::Rollback(txn.end_reason),
        })
    }

    /// Waits until every message decided through this instance is applied, and no takeover or check is running.
    ///
    /// # Errors
    /// The error that stopped this instance.
    pub async fn until_idle(&self) -> Result<(), HalfError> {
        // The wait cannot fail, because `self` keeps the channel open.
        let _ = self.instance.apply_queue.subscribe().wait_for(ApplyQueue::is_idle).await;
        self.instance.takeover_pool.until_idle().await;
        self.instance.check_pool.until_idle().await;
        self.instance.ensure_running()
    }

    /// Waits until this instance fails and returns the error. Fix the cause, then open the instance again.
    pub async fn failed(&self) -> HalfError {
        let mut failure = self.instance.failure.subscribe();
        loop {
            let error = failure.borrow_and_update().clone();
            if let Some(error) = error {
                return error;
            }
            // The wait cannot fail, because `self` keeps the channel open.
            let _ = failure.changed().await;
        }
    }
}

impl<S: TwoPhaseSink> Instance<S> {
    fn ensure_running(&self) -> Result<(), HalfError> {
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }

    /// Stops the instance, so that every later `send` fails. Only the first error is kept.
    fn fail(&self, error: HalfError) {
        self.failure.send_modify(|failure| {
            if failure.is_none() {
                metrics::failed();
                tracing::error!(
                    client = %self.client,
                    %error,
                    "this half-message instance has stopped; fix the cause and reopen it"
                );
                *failure = Some(error);
            }
        });
    }
}
