//! [`Client`]: transactions for a program that stages and publishes its work itself.
//!
//! A client is a stable name, like Kafka's `transactional.id`. Each process that opens the name is a *copy* of it.
//!
//! 1. `open` loads the pending file, the local record of unfinished ids. It then takes a new epoch at the coordinator,
//!    which fences every other copy (`builder.rs`). A standby first waits until the name is free (`standby.rs`,
//!    `release.rs`).
//! 2. `begin` syncs a new id to the pending file (`pending_file/`). It then begins the transaction at the coordinator,
//!    with the client as its participant: the party that must acknowledge the outcome (`txn.rs`).
//! 3. While the program stages its work, a thread keeps the transaction from timing out (`keep_alive.rs`).
//! 4. `commit` sends the decision. `api/retry.rs` retries it until the outcome is known or the deadline passes, and
//!    `final_response.rs` interprets the result. The coordinator keeps the payload until step 5.
//! 5. `finish` removes the id, and acknowledges the outcome (`final_response.rs`).
//!
//! After a crash or an error, `recover` looks up every id that is pending locally or unfinished at the coordinator,
//! unless the program still holds that transaction (`recovery.rs`, `shared.rs`).

mod builder;
mod error;
mod fatal_errors;
mod final_response;
mod keep_alive;
mod loss_check;
mod payload;
mod pending_file;
mod recovery;
mod release;
mod shared;
mod standby;
mod txn;

use std::{fmt, sync::Arc};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Code, Outcome, TxnId};

pub use self::{
    builder::ClientBuilder,
    error::TxnError,
    payload::LastCommit,
    txn::{AbortedTxn, CommittedTxn, OpenTxn, PreparedTxn, Recovered},
};
use self::{release::ReleaseReason, shared::Shared};
use crate::warnings::reported as with_stderr_warnings;

/// Commits transactions under a stable name, and finds their outcomes after a crash.
///
/// Clones share one client, and each task can have its own transactions. Every call is retried with backoff until the
/// [deadline](ClientBuilder::deadline), and can be cancelled. With several tasks, `last_commit` is the commit that
/// began last, and earlier transactions may have aborted.
///
/// ```no_run
/// # use ratified::{BoxError, TxnId};
/// # fn stage(_: TxnId) -> Result<String, BoxError> { Ok(String::new()) }
/// # fn publish(_: String) -> Result<(), BoxError> { Ok(()) }
/// # fn discard(_: TxnId) -> Result<(), BoxError> { Ok(()) }
/// use ratified::{Client, client::Recovered};
///
/// # async fn run(url: &str) -> Result<(), BoxError> {
/// let client = Client::named("orders").coordinator(url).pending_dir("orders.pending").open().await?;
/// for txn in client.recover().await? {
///     match txn {
///         Recovered::Committed(txn) => { publish(txn.payload()?)?; txn.finish().await? }
///         Recovered::Aborted(txn) => { discard(txn.id())?; txn.finish().await? }
///         Recovered::Prepared(_) => unreachable!("this program never prepares"),
///     }
/// }
/// let txn = client.begin().await?;
/// let staged = stage(txn.id())?;
/// let txn = txn.commit(&staged).await?;
/// publish(txn.payload()?)?;
/// txn.finish().await?;
/// # Ok(())
/// # }
/// ```
///
/// `publish` and `discard` run again after a crash before `finish`, so they must be idempotent.
///
/// To commit across two PostgreSQL databases, `stage` ends with `PREPARE TRANSACTION` in each, under a name that
/// contains the id and the database. `publish` runs `COMMIT PREPARED`, and `discard` runs `ROLLBACK PREPARED`. A
/// repeated call fails with SQLSTATE 42704, which both ignore. This does not need [`OpenTxn::prepare`]. See
/// `docs/guides/client.md`.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

/// What the coordinator knows about a transaction id. See [`Client::outcome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnOutcome {
    /// It was committed.
    Committed,
    /// It was aborted, timed out or was fenced.
    Aborted,
    /// It is open or prepared.
    Undecided,
    /// The client has not begun this id.
    NotBegun,
    /// The id is older than the retained outcomes. It may have been committed.
    Expired,
}

impl Client {
    /// Configures a client. The name must be the same after a restart, and no job or other program may use it.
    pub fn named(name: impl fmt::Display) -> ClientBuilder {
        ClientBuilder::new(name.to_string())
    }

    /// Returns the client's name.
    pub fn name(&self) -> &ClientName {
        &self.0.name
    }

    /// Returns the unfinished transactions for which the program holds no value, such as an `OpenTxn`, oldest first.
    /// Call it after `open`, and after an error or a cancellation has dropped a transaction.
    ///
    /// It repeats a commit that this process has started, and aborts a transaction that was dropped while it was open.
    /// It drops an id that another copy has finished and that has since expired.
    ///
    /// A fenced copy gets only its aborted transactions. It must discard their work itself, because it may have staged
    /// that work after its successor had recovered.
    ///
    /// # Errors
    /// [`TxnError::OutcomeLost`] after a restore, [`TxnError::Fenced`] if a fenced copy has nothing to discard, or the
    /// coordinator is unavailable. All transactions stay pending.
    pub async fn recover(&self) -> Result<Vec<Recovered>, TxnError> {
        with_stderr_warnings(recovery::recover(&self.0)).await
    }

    /// Helps to clean up leftover staged work: pass the transaction ids of the work that you find, and it returns those
    /// that are aborted. A fenced copy leaves such work if it dies before it has called [`recover`](Self::recover). Any
    /// copy may call this at any time, and it changes nothing.
    ///
    /// It never returns the id of another client. Nor does it return an expired one, which may have been committed.
    ///
    /// # Errors
    /// As for [`outcome`](Self::outcome).
    pub fn discardable(&self, staged: impl IntoIterator<Item = TxnId>) -> BoxFuture<'_, Result<Vec<TxnId>, TxnError>> {
        // A future that held the caller's iterator might not be `Send`.
        Box::pin(with_stderr_warnings(recovery::discardable(self, Vec::from_iter(staged))))
    }

    /// Lets a [standby](ClientBuilder::standby) take over at once. This fences the client's clones, and aborts their
    /// open transactions. A client that is only dropped is replaced after the standby timeout.
    ///
    /// # Errors
    /// The coordinator is unavailable.
    pub async fn close(self) -> Result<(), TxnError> {
        let closed =
            with_stderr_warnings(ReleaseReason::Closed.release_client(&self.0.api(), self.name(), self.0.epoch)).await;
        closed.map_err(|error| self.0.map_fatal_error(error))
    }

    /// Begins a transaction. Its id is on disk before this returns.
    ///
    /// # Errors
    /// The client is fenced, the pending directory cannot be written, or the coordinator is unavailable.
    pub async fn begin(&self) -> Result<OpenTxn, TxnError> {
        with_stderr_warnings(OpenTxn::begin(self.0.lease_new()?)).await
    }

    /// Repeats a commit that was cancelled or ended in [`TxnError::OutcomeUnknown`], in this process or a later one.
    ///
    /// # Errors
    /// As for [`OpenTxn::commit`]. A restart aborts an unprepared transaction whose commit had not reached the
    /// coordinator.
    pub async fn retry_commit(&self, id: TxnId) -> Result<CommittedTxn, TxnError> {
        match with_stderr_warnings(recovery::resolve(self.0.lease_dropped(id)?)).await? {
            Some(Recovered::Committed(txn)) => Ok(txn),
            Some(Recovered::Prepared(txn)) => txn.commit().await,
            Some(Recovered::Aborted(txn)) => Err(TxnError::Aborted { id, reason: txn.reason() }),
            None => Err(TxnError::NotPending { id }),
        }
    }

    /// Returns the committed transaction that began last, as far as this client knows. The coordinator retains it
    /// without a time limit, so its payload can hold a source position. Read it after [`recover`](Self::recover).
    pub fn last_commit(&self) -> Option<LastCommit> {
        self.0.last_commit()
    }

    /// Looks up any id of this client at the coordinator, which retains the outcomes of finished transactions for a
    /// limited time. This changes nothing.
    ///
    /// # Errors
    /// The coordinator is unavailable, or has lost the client.
    pub async fn outcome(&self, id: TxnId) -> Result<TxnOutcome, TxnError> {
        match with_stderr_warnings(self.0.api().get(self.name(), id, None)).await {
            Ok(txn) => Ok(match recovery::known_state(&txn)?.outcome() {
                Some(Outcome::Committed) => TxnOutcome::Committed,
                Some(Outcome::Aborted) => TxnOutcome::Aborted,
                None => TxnOutcome::Undecided,
            }),
            Err(error) if error.code() == Some(Code::TxnNotFound) => Ok(TxnOutcome::NotBegun),
            Err(error) if error.code() == Some(Code::OutcomeExpired) => Ok(TxnOutcome::Expired),
            Err(error) => Err(self.0.map_api_error(id, error)),
        }
    }

    /// Drops an id that [`TxnError::OutcomeLost`] has named, once you have published or discarded its work yourself. It
    /// does nothing for any other id.
    ///
    /// # Errors
    /// The coordinator is unavailable, or the pending directory cannot be written.
    pub async fn forget(&self, id: TxnId) -> Result<(), TxnError> {
        match self.0.lease_dropped(id) {
            Ok(lease) => with_stderr_warnings(recovery::forget_if_lost(lease)).await,
            // The id is finished, unknown or held by another task.
            Err(_) => Ok(()),
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(self.name()).finish()
    }
}
