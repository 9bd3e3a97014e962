//! Lets a sink in another process, or on another host, take part in a transaction.
//!
//! The *owner* is the client that begins a transaction. It sends its client name, the transaction id and its epoch to
//! each participant over any channel. Each participant [joins](Participant::join), stages records,
//! [flushes](Branch::flush) and notifies the owner, which commits once all have flushed. Each participant then polls
//! the coordinator for the decision, applies it and acknowledges. The coordinator retains the transaction until all
//! have acknowledged.
//!
//! ```text
//! owner          begin ---------- ids ---------> ...        ... flushed by all -> commit
//! participant                      join  write  flush -> "flushed"      poll -> apply -> acknowledge
//! ```
//!
//! The sink can be any [`TwoPhaseSink`]. Give each participant a durable [`PendingStore`](crate::pending::PendingStore)
//! in its own directory for crash recovery. If the owner dies with the transaction open, its successor's `open` or the
//! transaction timeout aborts it.
//!
//! * Keep a participant's name stable and use it in one process at a time. The coordinator retains decisions for that
//!   name until it returns or an operator retires it.
//! * The owner must not commit before every participant has flushed. Unflushed records are lost, and the participant
//!   stops with an error.
//! * Errors are sticky: once the participant has stopped, later calls return the same error. Fix the cause and open the
//!   participant again to resume.
//!
//! ```no_run
//! # use ratified::{ClientName, CoordinatorApi, Epoch, TxnId};
//! # use ratified::{engine::participant::Participant, pending::FileStore, sinks::file::FileSink};
//! # async fn notify_owner() {}
//! # async fn take_part(client: ClientName, txn_id: TxnId, epoch: Epoch) -> Result<(), Box<dyn std::error::Error>> {
//! let sink = FileSink::json_lines("out", "rows".parse()?).build()?;
//! let coordinator = CoordinatorApi::new("http://127.0.0.1:7117")?;
//! let participant = Participant::builder("warehouse-2".parse()?, sink, coordinator)
//!     .pending(FileStore::new("participant"))
//!     .open()
//!     .await?;
//!
//! // For each transaction received from an owner:
//! let branch = participant.join(&client, txn_id, epoch).await?;
//! branch.write(vec!["a row".to_owned()]).await?;
//! branch.flush().await?;
//! notify_owner().await;
//! // The decision is applied in the background.
//! # Ok(()) }
//! ```

// The path of one transaction:
//
// 1. Join. The participant records the transaction in its pending store, registers at the coordinator, and begins in
//    the sink (`join.rs`).
// 2. Prepare. `Branch::write` stages records. `Branch::flush` makes them durable and stores the sink's handle, which
//    identifies them (`prepare.rs`).
// 3. Poll. A background task long-polls the coordinator for decisions (`apply/poll.rs`).
// 4. Apply. It commits or aborts in the sink, acknowledges, and removes the pending entry (`apply/mod.rs`).
// 5. Reconcile. Polls miss a transaction in which the coordinator does not wait for this participant, for example after
//    a crash before the registration. At open, and when a poll returns no decision, the participant therefore looks up
//    each joined transaction at the coordinator (`reconcile.rs`).
//
// `joined_txn.rs` has a transaction's state in memory, and `pending_entry.rs` its entry on disk. `reported(..)` only
// makes sure that warnings are printed even if the program has set up no logging.

mod apply;
pub(crate) mod builder;
mod error;
mod join;
mod joined_txn;
mod pending_entry;
mod prepare;
mod reconcile;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ratified_protocol::{ClientName, Epoch, ParticipantName, TxnId};
use tokio::sync::watch;

pub(crate) use self::builder::{ParticipantPoint, ParticipantReport};
use self::joined_txn::JoinedTxn;
pub use self::{builder::ParticipantBuilder, error::ParticipantError, prepare::Branch};
use crate::{
    api::CoordinatorApi,
    commit::{LostPolicy, OwnedTask},
    connector::TwoPhaseSink,
    pending::PendingLog,
};

/// A running participant. Dropping it aborts nothing: the next process with this name applies outstanding decisions.
pub struct Participant<S: TwoPhaseSink> {
    shared: Arc<Shared<S>>,
    report: ParticipantReport,
    _task: OwnedTask,
}

impl<S: TwoPhaseSink> fmt::Debug for Participant<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Participant").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

/// A call of this marks a step at which a crash test can kill the process.
type Observer = Arc<dyn Fn(ParticipantPoint) + Send + Sync>;

struct Shared<S: TwoPhaseSink> {
    name: ParticipantName,
    sink: S,
    committer: S::Committer,
    coordinator: CoordinatorApi,
    /// The local record of the joined transactions, from which the next process recovers them.
    pending_log: Arc<dyn PendingLog>,
    /// Whether to stop or to continue if the coordinator does not know the outcome of flushed records.
    on_forgotten: LostPolicy,
    observer: Observer,
    /// The highest epoch of each client with which the sink has been fenced.
    fenced_epochs: tokio::sync::Mutex<BTreeMap<ClientName, Epoch>>,
    /// The transactions that are joined, or being joined, and not finished.
    joined: Mutex<BTreeMap<TxnId, Arc<JoinedTxn<S>>>>,
    progress: watch::Sender<Progress>,
}

#[derive(Debug, Clone, Default)]
struct Progress {
    error: Option<ParticipantError>,
    pending: usize,
}

impl<S: TwoPhaseSink> Participant<S> {
    /// Creates a builder for a participant that writes to `sink`.
    pub fn builder(name: ParticipantName, sink: S, coordinator: CoordinatorApi) -> ParticipantBuilder<S> {
        ParticipantBuilder::new(name, sink, coordinator)
    }

    /// Returns the result of recovery during `open`.
    pub fn report(&self) -> &ParticipantReport {
        &self.report
    }

    /// Waits until every joined transaction is decided and applied.
    ///
    /// # Errors
    /// The sticky error, if the participant has stopped.
    pub async fn until_idle(&self) -> Result<(), ParticipantError> {
        let mut progress = self.shared.progress.subscribe();
        // The wait cannot fail, because `self` keeps the channel open.
        let _ = progress.wait_for(|progress| progress.pending == 0 || progress.error.is_some()).await;
        self.shared.ensure_running()
    }

    /// Waits until the participant stops and returns the cause.
    pub async fn failed(&self) -> ParticipantError {
        let mut progress = self.shared.progress.subscribe();
        loop {
            let error = progress.borrow_and_update().error.clone();
            if let Some(error) = error {
                return error;
            }
            let _ = progress.changed().await; // This cannot fail, because `self` keeps the channel open.
        }
    }
}

impl<S: TwoPhaseSink> Shared<S> {
    fn ensure_running(&self) -> Result<(), ParticipantError> {
        self.progress.borrow().error.clone().map_or(Ok(()), Err)
    }

    /// Stops the participant. Only the first error is kept.
    fn fail(&self, error: ParticipantError) {
        self.progress.send_modify(|progress| {
            if progress.error.is_none() {
                tracing::error!(participant = %self.name, %error, "participant stopped");
                progress.error = Some(error);
            }
        });
    }

    fn lock_joined(&self) -> MutexGuard<'_, BTreeMap<TxnId, Arc<JoinedTxn<S>>>> {
        self.joined.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find_joined(&self, txn_id: TxnId) -> Option<Arc<JoinedTxn<S>>> {
        self.lock_joined().get(&txn_id).cloned()
    }

    fn all_joined(&self) -> Vec<Arc<JoinedTxn<S>>> {
        self.lock_joined().values().cloned().collect()
    }

    fn joined_by_client(&self) -> BTreeMap<ClientName, Vec<Arc<JoinedTxn<S>>>> {
        let mut by_client = BTreeMap::<_, Vec<_>>::new();
        for joined in self.all_joined() {
            by_client.entry(joined.txn.client.clone()).or_default().push(joined);
        }
        by_client
    }

    fn insert_joined(&self, joined: &Arc<JoinedTxn<S>>) -> Result<(), ParticipantError> {
        let txn_id = joined.txn.txn_id;
        let mut by_id = self.lock_joined();
        if by_id.contains_key(&txn_id) {
            return Err(ParticipantError::Twice { client: joined.txn.client.clone(), txn_id });
        }
        by_id.insert(txn_id, joined.clone());
        self.publish_pending_count(by_id);
        Ok(())
    }

    fn remove_joined(&self, txn_id: TxnId) {
        let mut by_id = self.lock_joined();
        by_id.remove(&txn_id);
        self.publish_pending_count(by_id);
    }

    /// Publishes the number of joined transactions, and then releases the lock, so that counts arrive in order.
    fn publish_pending_count(&self, by_id: MutexGuard<'_, BTreeMap<TxnId, Arc<JoinedTxn<S>>>>) {
        self.progress.send_modify(|progress| progress.pending = by_id.len());
        drop(by_id);
    }

    /// Saves the identity of the coordinator's database (its *store*) in the local pending log, if it has changed. The
    /// next process with this name can then detect that the database was replaced or restored from a backup.
    async fn record_store_identity(&self) -> Result<(), ParticipantError> {
        match self.coordinator.known_store() {
            Some(store) if self.pending_log.contents().store.as_ref() != Some(&store) => {
                Ok(self.pending_log.note_store(store).await?)
            }
            _ => Ok(()),
        }
    }
}
