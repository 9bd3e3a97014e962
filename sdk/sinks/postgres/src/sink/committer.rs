//! Makes staged rows visible, or removes them, whichever way they were staged.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use async_trait::async_trait;
use futures_util::future::join;
use ratified_runtime::{Claims, ClientName, Committed, Epoch, Place, SinkCommitter, SinkError, TxnContext, TxnId};
use tokio::sync::{Mutex, MutexGuard};

use super::{
    claims::ClaimRows,
    commit,
    config::{PostgresStep, Settings},
    connect::{COMMITTER, Connected, connect},
    control, fence,
    handle::{PostgresHandle, Staging},
    identity::{self, Displaced},
    ledger, markers,
    seen::SeenCommits,
};
use crate::database::Session;

/// After how many commits old markers are looked for.
const PRUNE_EVERY: u32 = 256;

/// Commits and aborts transactions one at a time, reconnecting when needed. On a new connection, it publishes nothing for
/// a client until it has found that client's last commit there.
#[derive(Clone)]
pub struct PostgresCommitter {
    pub(super) settings: Arc<Settings>,
    state: Arc<Mutex<State>>,
    commits: Arc<AtomicU32>,
}

struct State {
    idle: Option<Connected>,
    seen: SeenCommits,
}

/// The connection, for one call. It closes unless it is released: after a failure, the server may still be working on it.
pub(super) struct Lease<'a> {
    state: MutexGuard<'a, State>,
    connected: Connected,
}

impl Lease<'_> {
    pub(super) fn session(&self) -> &Session {
        &self.connected.session
    }

    pub(super) fn seen(&mut self) -> &mut SeenCommits {
        &mut self.state.seen
    }

    pub(super) fn release(mut self) {
        self.state.idle = Some(self.connected);
    }
}

impl fmt::Debug for PostgresCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresCommitter").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

impl PostgresCommitter {
    pub(super) async fn open(settings: Arc<Settings>) -> Result<Self, SinkError> {
        let connected = connect(&settings, COMMITTER).await?;
        control::check_existing(&connected.session, &settings).await?;
        let state = State { idle: Some(connected), seen: SeenCommits::default() };
        Ok(Self { settings, state: Arc::new(Mutex::new(state)), commits: Arc::default() })
    }

    pub(super) async fn lease(&self) -> Result<Lease<'_>, SinkError> {
        let mut state = self.state.lock().await;
        let connected = match state.idle.take().filter(|connected| connected.session.is_open()) {
            Some(connected) => connected,
            None => {
                state.seen.reconnected();
                connect(&self.settings, COMMITTER).await?
            }
        };
        Ok(Lease { state, connected })
    }

    async fn prune_sometimes(&self, connected: &Connected, txn: &TxnContext) {
        if !self.commits.fetch_add(1, Ordering::Relaxed).is_multiple_of(PRUNE_EVERY) {
            return;
        }
        let markers = markers::prune(&connected.session, &self.settings, txn).await;
        if let Err(error) = markers.and(identity::prune(&connected.session, &self.settings, txn).await) {
            // A commit has succeeded, and the next one tries again.
            tracing::warn!(client = %txn.client, %error, "old markers could not be removed");
        }
    }
}

#[async_trait]
impl SinkCommitter for PostgresCommitter {
    type Handle = PostgresHandle;

    /// [`Committed::Already`] only if the marker row was found.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if the rows violate a constraint of their table. [`SinkError::lost`] if they are neither
    /// staged nor marked, or if the server lacks an earlier commit.
    async fn commit(&self, txn: &TxnContext, handle: &PostgresHandle) -> Result<Committed, SinkError> {
        let settings = &self.settings;
        if handle.sink != settings.sink.as_str() {
            let (theirs, ours) = (&handle.sink, settings.sink.as_str());
            return Err(SinkError::rejected(format!(
                "{} was staged by the sink {theirs}, not {ours}; use the old \
                 name until it is committed",
                txn.txn_id
            )));
        }
        let mut lease = self.lease().await?;
        for earlier in lease.seen().unconfirmed(&txn.client) {
            markers::verify_seen(lease.session(), settings, &txn.client, earlier).await?;
        }
        lease.seen().confirm(&txn.client);
        let committed = match handle.staging {
            Staging::Prepared => commit::commit(&lease.connected, settings, txn).await?,
            Staging::Ledger => ledger::commit(lease.session(), settings, txn).await?,
        };
        if committed == Committed::Now {
            lease.seen().published(&txn.client, txn.txn_id);
            self.prune_sometimes(&lease.connected, txn).await;
        } else {
            lease.seen().found(&txn.client, txn.txn_id);
        }
        lease.release();
        Ok(committed)
    }

    /// # Errors
    /// [`SinkError::Rejected`] if the marker says that somebody else has committed it.
    async fn abort(&self, txn: &TxnContext, _: Option<&PostgresHandle>) -> Result<(), SinkError> {
        let settings = &self.settings;
        let lease = self.lease().await?;
        settings.step(PostgresStep::Abort);
        commit::abort(&lease.connected, settings, txn).await?;
        ledger::abort(lease.session(), settings, txn).await?;
        if markers::is_there(lease.session(), settings, txn).await? {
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
            return Ok(());
        }
        let mut lease = self.lease().await?;
        let marker = markers::verify(lease.session(), settings, txn);
        let (marker, displaced) = join(marker, Displaced::since(&lease.connected, settings, txn)).await;
        let (marker, displaced) = (marker?, displaced?);
        lease.seen().found(&txn.client, marker);
        lease.release();
        // A job drops the handle when an operator accepts a loss.
        if handle.is_some() { identity::check(displaced, settings, txn).await } else { Ok(()) }
    }

    /// # Errors
    /// [`SinkError::Rejected`] if a newer owner has fenced this one.
    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        let lease = self.lease().await?;
        self.settings.step(PostgresStep::Fence);
        fence::fence(lease.session(), &self.settings, client, epoch).await?;
        identity::renew(&lease.connected, &self.settings, client).await?;
        lease.release();
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let Settings { database, sink, schema, .. } = &*self.settings;
        let place = Place::named(format!("schema {schema} of {} (sink {})", database.address(), sink.as_str()));
        vec![Claims::new(place, ClaimRows::new(self, client))]
    }
}
