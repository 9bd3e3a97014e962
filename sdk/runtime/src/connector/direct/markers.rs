//! Reads and replaces markers. Every write is a compare-and-set, so any change by another process ends a transaction
//! that is still open. That one rule settles commits, fences frozen owners and excludes a second copy.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use ratified_protocol::{ClientName, TxnId};
use uuid::Uuid;

use super::{
    DirectSink, Marker, Positions,
    rows::{MarkerRows, Stored},
    state::{Changes, State},
};
use crate::{
    connector::{Key, commit_row::CommitRow},
    error::SinkError,
};

/// What the value of a marker says about its client's output.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkerSummary {
    /// Drawn when the marker was created. A backup of the marker has the same id.
    pub id: u128,
    /// The recent commits, ascending.
    pub commits: Vec<TxnId>,
    /// Whether the client has earlier commits too.
    pub has_earlier_commits: bool,
    /// The [target id](super::DirectSink::target_id) at the last direct commit.
    pub target_id: Option<String>,
    /// The [targets](crate::author::Capabilities::targets) of the last run. Empty unless the job keeps its state in the
    /// destination.
    pub targets: Vec<String>,
}

/// Conflicts in a row before the caller's own retry policy takes over.
pub(super) const MAX_CONFLICTS: usize = 8;

/// What a change of a marker depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Touches {
    Commits,
    /// It is independent of the last commit, and so of a commit row.
    OnlyBase,
}

/// What this process knows about a client.
#[derive(Default)]
pub(super) struct Local {
    /// The open direct transaction. A separate write would wait for its lock, or make its commit fail.
    pub(super) open: Option<TxnId>,
    /// The last spooled transaction, until it is applied or aborted.
    pub(super) spooled: Option<TxnId>,
    /// Changes that the next write of the marker includes.
    pub(super) deferred: Changes,
    /// The key of the claim that this process has taken.
    pub(super) claim: Option<String>,
    /// The id of the marker that was read last, if any.
    pub(super) marker_id: Option<Uuid>,
    /// The marker that this process wrote last, until a transaction begins.
    pub(super) written: Option<Stored>,
}

pub(super) struct Markers<S> {
    pub(super) sink: S,
    /// Serializes the writes of this process, which would otherwise conflict with each other.
    pub(super) writing: tokio::sync::Mutex<()>,
    /// Set once `validate` has shown that the sink compares markers.
    is_validated: AtomicBool,
    clients: Mutex<HashMap<ClientName, Local>>,
}

impl<S: DirectSink> Markers<S> {
    pub(super) fn new(sink: S) -> Self {
        let writing = tokio::sync::Mutex::new(());
        Self { sink, writing, is_validated: AtomicBool::new(false), clients: Mutex::default() }
    }

    pub(super) fn local<T>(&self, client: &ClientName, access: impl FnOnce(&mut Local) -> T) -> T {
        access(self.clients.lock().unwrap_or_else(PoisonError::into_inner).entry(client.clone()).or_default())
    }

    pub(super) async fn read(&self, client: &ClientName) -> Result<Option<Stored>, SinkError> {
        let Some(text) = self.sink.marker(client.as_str()).await? else { return Ok(None) };
        let stored = Stored::decode(client.as_str(), text)?;
        self.local(client, |local| local.marker_id = Some(stored.state.id));
        Ok(Some(stored))
    }

    pub(super) async fn remove_if_empty(self: Arc<Self>, client: ClientName) -> Result<(), SinkError> {
        let stored = self.read(&client).await?;
        if stored.is_some_and(|Stored { state, .. }| !state.claim_keys().is_empty() || !state.txns().is_empty()) {
            return Ok(());
        }
        match self.sink.hooks() {
            Some(hooks) => hooks.remove_marker(client.as_str()).await,
            None => Ok(()),
        }
    }

    /// Reads the marker for a write, and creates it if necessary. The caller holds `writing`.
    pub(super) async fn read_or_create(&self, client: &ClientName) -> Result<Stored, SinkError> {
        let stored = match self.read(client).await? {
            Some(stored) => stored,
            None => self.create(client).await?,
        };
        // Only built-in sinks have a commit row, and each conflict on one leaves an error in the server's log.
        if !stored.state.has_commit_row() && !self.is_validated.load(Ordering::SeqCst) {
            self.validate(client, &stored.text).await?;
            self.is_validated.store(true, Ordering::SeqCst);
        }
        Ok(stored)
    }

    async fn create(&self, client: &ClientName) -> Result<Stored, SinkError> {
        // A failover can lose the first attempt.
        for _ in 0..2 {
            let created = self.commit_alone(client, None, &State::new(client.as_str()).revise()?).await;
            // Another process may have created it first.
            if let Some(stored) = self.read(client).await? {
                return Ok(stored);
            }
            created?;
        }
        Err(self.faulty("commit succeeded, but marker returns nothing"))
    }

    /// Requires two commits to fail. A missing comparison would otherwise show only in a rare race, as duplicates.
    async fn validate(&self, client: &ClientName, value: &str) -> Result<(), SinkError> {
        if self.accepts(client, None, value).await? {
            // A failover may have removed the marker just before, so only a second success proves a fault.
            if self.accepts(client, None, value).await? {
                return Err(self.faulty("commit created a marker that already exists; put markers under a unique key"));
            }
            // A failover had removed the marker. Its old value would list commits that are lost.
            self.commit_alone(client, Some(value), &State::new(client.as_str()).revise()?).await?;
            return Err(SinkError::determinate(format!("the marker of {client} has just been removed")));
        }
        // No marker has the value `{}`.
        if self.accepts(client, Some("{}"), value).await? {
            return Err(self.faulty(
                "commit replaced a marker that differs from Marker::previous; return Marker::conflict instead",
            ));
        }
        Ok(())
    }

    /// Whether the sink commits this marker. Any error of the commit counts as a conflict.
    async fn accepts(&self, client: &ClientName, previous: Option<&str>, value: &str) -> Result<bool, SinkError> {
        let transaction = self.sink.begin(client.as_str()).await?;
        Ok(self.sink.commit(transaction, Marker::new(client.as_str(), previous, value)).await.is_ok())
    }

    fn faulty(&self, fault: &str) -> SinkError {
        SinkError::unusable(format!("the sink of {} is not exactly once: {fault}", self.sink.destination()))
    }

    async fn commit_alone(&self, client: &ClientName, previous: Option<&str>, value: &str) -> Result<(), SinkError> {
        let transaction = self.sink.begin(client.as_str()).await?;
        self.sink.commit(transaction, Marker::new(client.as_str(), previous, value)).await
    }

    /// Commits a transaction with the next state and the deferred changes, unless the marker differs from `previous`.
    pub(super) async fn commit(
        &self,
        client: &ClientName,
        transaction: S::Transaction,
        previous: &Stored,
        mut next: State,
        positions: Option<&Positions>,
    ) -> Result<(), SinkError> {
        let deferred = self.local(client, |local| local.deferred.clone());
        next.change_claims(&deferred);
        let next = previous.followed_by(next)?; // It has a new revision, so that every write changes the marker.
        let marker = Marker { key: client.as_str(), previous: Some(&previous.text), value: &next.text, positions };
        self.sink.commit(transaction, marker).await?;
        self.local(client, |local| {
            local.deferred.retain(|key, value| deferred.get(key) != Some(value));
            local.written = Some(next);
        });
        Ok(())
    }

    /// Changes the marker in a transaction of its own. After a conflict, it starts again from the new marker.
    pub(super) async fn update_if(
        &self,
        client: &ClientName,
        is_needed: impl Fn(&State) -> bool + Send + Sync,
        change: impl Fn(&mut State) + Send + Sync,
    ) -> Result<(), SinkError> {
        self.update(client, Touches::Commits, is_needed, change).await
    }

    /// Stores or removes one of the job's records.
    pub(super) async fn store(&self, client: &ClientName, key: &str, value: Option<&[u8]>) -> Result<(), SinkError> {
        let changes = Changes::from([(key.to_owned(), value.map(<[u8]>::to_vec))]);
        let touches = if Key::parse(key).and_then(Key::txn).is_some() { Touches::Commits } else { Touches::OnlyBase };
        self.update(client, touches, |_| true, |state| state.change_claims(&changes)).await
    }

    async fn update(
        &self,
        client: &ClientName,
        touches: Touches,
        is_needed: impl Fn(&State) -> bool + Send + Sync,
        change: impl Fn(&mut State) + Send + Sync,
    ) -> Result<(), SinkError> {
        let _writing = self.writing.lock().await;
        let mut stored = self.read_or_create(client).await?;
        let mut conflicts = 0;
        while is_needed(&stored.state) {
            let Err(error) = self.write_change(client, touches, &stored, &change).await else { break };
            let before = std::mem::replace(&mut stored, self.read_or_create(client).await?);
            conflicts += 1;
            // If the marker is unchanged, the error was no conflict, so another attempt here would not help.
            if stored.text == before.text || conflicts == MAX_CONFLICTS {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn write_change(
        &self,
        client: &ClientName,
        touches: Touches,
        stored: &Stored,
        change: impl Fn(&mut State),
    ) -> Result<(), SinkError> {
        let has_deferred = self.local(client, |local| !local.deferred.is_empty());
        if touches == Touches::OnlyBase
            && stored.state.has_commit_row()
            && !has_deferred
            && let Some(hooks) = self.sink.hooks()
        {
            // An owner may commit more often than a read and a write take, so a takeover cannot compare the row.
            let previous = MarkerRows::of(&stored.text).base;
            let mut base = State::decode(client.as_str(), previous)?;
            change(&mut base);
            let value = base.revise()?;
            self.local(client, |local| local.written = None);
            let marker = Marker::new(client.as_str(), Some(previous), &value);
            return hooks.replace_base(marker, &CommitRow::of_base(base.revision).to_bytes()).await;
        }
        let mut next = stored.state.clone();
        change(&mut next);
        let transaction = self.sink.begin(client.as_str()).await?;
        self.commit(client, transaction, stored, next, None).await
    }
}
