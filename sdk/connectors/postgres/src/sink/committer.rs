//! Publishes or removes a staged transaction, and finds the outcome of a direct one.

use std::{collections::BTreeSet, fmt, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::Outcome;
use ratified_runtime::{ClientName, Committed, Epoch, SinkCommitter, SinkError, TxnContext, TxnId, author::Claims};
use tokio::sync::{Mutex, MutexGuard};

use super::{
    claims::ClaimRows,
    commit, commit_row,
    config::{PostgresStep, Settings},
    connect::{COMMITTER, Connected},
    control, direct,
    fence::Owners,
    handle::{Method, PostgresHandle, Staging},
    identity, ledger, markers,
    pool::Pool,
    pruning::Pruner,
    seen::SeenCommits,
};
use crate::database::Session;

/// Commits and aborts transactions one at a time, reconnecting when needed. On a new connection, it publishes nothing
/// for a client until it has found that client's last commit there.
#[derive(Clone)]
pub struct PostgresCommitter {
    pub(super) settings: Arc<Settings>,
    state: Arc<Mutex<State>>,
    pool: Arc<Pool>,
}

struct State {
    /// The id of the connection that was used last.
    connection: u64,
    /// The commits that a new connection must have too. If it lacks one, a failover has lost it.
    seen: SeenCommits,
    pruner: Pruner,
}

/// The connection, for one call. It closes unless it is released, since after a failure the server may be busy on it.
pub(super) struct Lease<'a> {
    state: MutexGuard<'a, State>,
    pool: &'a Pool,
    connected: Connected,
}

impl Lease<'_> {
    pub(super) fn session(&self) -> &Session {
        &self.connected.session
    }

    pub(super) fn seen(&mut self) -> &mut SeenCommits {
        &mut self.state.seen
    }

    pub(super) fn release(self) {
        self.pool.put(self.connected);
    }
}

impl fmt::Debug for PostgresCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresCommitter").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

impl PostgresCommitter {
    pub(super) async fn open(settings: Arc<Settings>) -> Result<Self, SinkError> {
        let pool = Pool::of(&settings.database);
        let connected = pool.take(&settings, COMMITTER).await?;
        control::check_without_creating(&connected.session, &settings).await?;
        let state = State { connection: connected.id, seen: SeenCommits::default(), pruner: Pruner::default() };
        pool.put(connected);
        Ok(Self { settings, state: Arc::new(Mutex::new(state)), pool })
    }

    pub(super) async fn lease(&self) -> Result<Lease<'_>, SinkError> {
        let mut state = self.state.lock().await;
        let connected = self.pool.take(&self.settings, COMMITTER).await?;
        if state.connection != connected.id {
            state.connection = connected.id;
            state.seen.reconnected();
        }
        Ok(Lease { state, pool: &self.pool, connected })
    }

    fn check_name(&self, txn: &TxnContext, handle: &PostgresHandle) -> Result<(), SinkError> {
        let ours = self.settings.sink.as_str();
        if handle.sink == ours {
            return Ok(());
        }
        Err(SinkError::rejected(format!(
            "{} was staged by the sink {}, not {ours}; use the old name until it is committed",
            txn.txn_id, handle.sink
        )))
    }
}

#[async_trait]
impl SinkCommitter for PostgresCommitter {
    type Handle = PostgresHandle;

    /// [`Committed::Already`] only if the marker row was found, or if this process has itself decided the transaction.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if the rows violate a constraint of their table. [`SinkError::lost`] if they are neither
    /// staged nor marked, or if the server lacks an earlier commit.
    async fn commit(&self, txn: &TxnContext, handle: &PostgresHandle) -> Result<Committed, SinkError> {
        let settings = &self.settings;
        self.check_name(txn, handle)?;
        if txn.record.is_some() {
            // The job passes its commit record only after the writer's `decide` has succeeded in this process. That
            // `COMMIT` has published the rows, and the next transaction checks its marker.
            return Ok(Committed::Already);
        }
        let mut lease = self.lease().await?;
        for earlier in lease.seen().unconfirmed(&txn.client) {
            let earlier = TxnContext::new(txn.client.clone(), earlier, txn.epoch);
            markers::require_seen(lease.session(), settings, &earlier).await?;
        }
        lease.seen().confirm(&txn.client);
        let committed = match handle.method {
            Method::Direct { .. } => direct::confirm(lease.session(), settings, txn).await?,
            Method::Staged(Staging::Prepared) => commit::commit(&lease.connected, settings, txn).await?,
            Method::Staged(Staging::Ledger) => ledger::commit(lease.session(), settings, txn).await?,
        };
        // A direct commit is new, although `confirm` returns `Already`. Any other `Already` is a replay. That may be
        // old, so it must not count as the client's latest commit, which is what `note_new_commit` adds to `found`.
        if committed == Committed::Now || handle.is_direct() {
            lease.seen().note_new_commit(&txn.client, txn.txn_id);
            lease.state.pruner.after_commit(&lease.connected.session, settings, txn).await;
        } else {
            lease.seen().found(&txn.client, txn.txn_id);
        }
        lease.release();
        Ok(committed)
    }

    /// # Errors
    /// [`SinkError::Rejected`] if the marker shows that another process has committed it.
    async fn abort(&self, txn: &TxnContext, handle: Option<&PostgresHandle>) -> Result<(), SinkError> {
        let settings = &self.settings;
        if handle.is_some_and(PostgresHandle::is_direct) {
            // Nothing is staged, and `settle` has compared the marker with the coordinator's outcome.
            settings.step(PostgresStep::Abort);
            settings.step(PostgresStep::Aborted);
            return Ok(());
        }
        let lease = self.lease().await?;
        settings.step(PostgresStep::Abort);
        // Without a handle the staging method is unknown, so both are tried.
        commit::abort(&lease.connected, settings, txn).await?;
        ledger::abort(lease.session(), settings, txn).await?;
        if markers::exists(lease.session(), settings, txn).await? {
            let marker = settings.own("marker");
            return Err(SinkError::rejected(format!(
                "{} of {} was aborted, but its marker in {marker} shows that it was committed outside the job. \
                 Delete its rows and its marker, or the job would duplicate them",
                txn.txn_id, txn.client
            )));
        }
        settings.step(PostgresStep::Aborted);
        lease.release();
        Ok(())
    }

    /// Ends the client's open transactions up to the caller's epoch, and then reads the marker.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if a missing marker proves nothing: this is another database, or it may have been
    /// pruned.
    async fn settle(&self, txn: &TxnContext, handle: &PostgresHandle) -> Result<Option<Outcome>, SinkError> {
        let Method::Direct { origin } = &handle.method else { return Ok(None) };
        self.check_name(txn, handle)?;
        let lease = self.lease().await?;
        let outcome = direct::settle(&lease.connected, &self.settings, txn, origin).await?;
        lease.release();
        Ok(Some(outcome))
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let lease = self.lease().await?;
        let mut ids: BTreeSet<_> = commit::list(&lease.connected, &self.settings, client).await?.into_iter().collect();
        ids.extend(ledger::list(lease.session(), &self.settings, client).await?);
        lease.release();
        Ok(ids.into_iter().collect())
    }

    /// The transactions whose markers are [retained](crate::PostgresSinkBuilder::keep_markers).
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let lease = self.lease().await?;
        let ids = markers::list(lease.session(), &self.settings, client).await?;
        lease.release();
        Ok(Some(ids))
    }

    /// Finds the commit's marker. Given a handle, it also checks that no table with rows was recreated since.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&PostgresHandle>) -> Result<(), SinkError> {
        let settings = &self.settings;
        if handle.is_some_and(|handle| handle.sink != settings.sink.as_str()) {
            // The program has changed to another sink since that commit, which the runtime allows. Markers are stored
            // by sink name, so this sink has none for it, and that is no loss.
            return Ok(());
        }
        let mut lease = self.lease().await?;
        let marker = markers::find_proof(lease.session(), settings, txn).await?;
        // The tables that had rows at that commit, and have since been dropped, renamed or hidden in the search path.
        let replaced = identity::replaced_since(&lease.connected, settings, txn).await?;
        // `marker` is a newer transaction if this one's was pruned. A later connection must still have it.
        if let Some(marker) = marker {
            lease.seen().found(&txn.client, marker);
        }
        lease.release();
        // A job drops the handle to waive this check: an operator has accepted a loss, or the output has moved.
        if handle.is_some() { identity::check(replaced, settings, txn).await } else { Ok(()) }
    }

    /// # Errors
    /// [`SinkError::Rejected`] if a newer owner has fenced this one.
    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        let lease = self.lease().await?;
        self.settings.step(PostgresStep::Fence);
        Owners::of(lease.session(), &self.settings, client).fence(epoch).await?;
        commit_row::fold(lease.session(), &self.settings, client, None).await?;
        // A new owner may start on a restored dump. Its tables have new OIDs, which must be recorded to guard them.
        identity::renew(&lease.connected, &self.settings, client).await?;
        lease.release();
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        vec![Claims::new(self.settings.claims_place(), ClaimRows::new(self, client))]
    }
}
