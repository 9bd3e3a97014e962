//! A `ClaimStore` inside the marker, for the job's claims, commit records and head records (`commit/claims/mod.rs`).
//! A *spooled* transaction is staged in a write-ahead spool, and applied to the sink after the decision.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use ratified_protocol::ClientName;

use super::{DirectSink, markers::Markers, state::State};
use crate::{
    connector::{ClaimStore, Claims, Key},
    error::SinkError,
};

/// The key prefixes of `connector/record_keys.rs`.
const CLAIM: &str = "claim_";
const COMMIT: &str = "commit_";

pub(super) struct MarkerClaims<S> {
    markers: Arc<Markers<S>>,
    client: ClientName,
    /// The marker at the last listing.
    listed: Mutex<Option<State>>,
}

impl<S: DirectSink> MarkerClaims<S> {
    pub(super) fn new(markers: Arc<Markers<S>>, client: ClientName) -> Self {
        Self { markers, client, listed: Mutex::default() }
    }

    fn listed(&self) -> MutexGuard<'_, Option<State>> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The stored marker with this process's deferred changes.
    async fn view(&self) -> Result<State, SinkError> {
        let deferred = self.markers.local(&self.client, |local| local.deferred.clone());
        let stored = self.markers.read(&self.client).await?;
        let mut state = stored.map_or_else(|| State::new(self.client.as_str()), |stored| stored.state);
        state.change_claims(&deferred);
        Ok(state)
    }

    /// Keeps a change in memory for the next write of the marker, and returns `true`, if a direct transaction is open.
    /// Other processes need not see it earlier, because their own claim makes that transaction fail. The commit record
    /// of a spooled transaction is deferred too, because the job's first sink may hold the database's only write lock.
    /// A head record (`is_decision`) must be durable at once. After `false`, the caller stores the change.
    fn try_defer(&self, key: &str, value: Option<&[u8]>) -> bool {
        self.markers.local(&self.client, |local| {
            let is_spooled_commit = value.is_some() && local.spooled.is_some_and(|txn| key == format!("{COMMIT}{txn}"));
            let is_deferred = (local.open.is_some() || is_spooled_commit) && !Claims::is_decision(key);
            if is_deferred {
                local.deferred.insert(key.to_owned(), value.map(<[u8]>::to_vec));
            } else {
                local.deferred.remove(key);
            }
            is_deferred
        })
    }
}

#[async_trait]
impl<S: DirectSink> ClaimStore for MarkerClaims<S> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let state = self.view().await?;
        Ok(self.listed().insert(state).claim_keys())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let present = self.view().await?;
        // A job can commit faster than a reader lists its records and reads them, so the listing supplies their values.
        let has_moved_on =
            |listed: &&State| listed.id == present.id && listed.last_direct_commit() < present.last_direct_commit();
        let has_position = matches!(Key::parse(key), Some(Key::Commit(_) | Key::Head(_)));
        let listed = self.listed();
        let listed = listed.as_ref().filter(has_moved_on).filter(|listed| has_position && listed.has_claim(key));
        listed.unwrap_or(&present).claim(key)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        let is_claim = key.starts_with(CLAIM);
        if is_claim {
            self.markers.local(&self.client, |local| local.claim = Some(key.to_owned()));
        }
        if self.try_defer(key, Some(value)) {
            return Ok(());
        }
        let stored = self.markers.store(&self.client, key, Some(value)).await;
        // A job takes its claim before it calls `fence`, and a frozen owner may hold the lock.
        if (is_claim || Claims::is_decision(key)) && matches!(stored, Err(SinkError::Retry { .. })) {
            self.markers.sink.evict(self.client.as_str()).await?; // Ends the earlier owners' open transactions.
        }
        stored
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        if self.try_defer(key, None) || !self.view().await?.has_claim(key) {
            return Ok(());
        }
        self.markers.store(&self.client, key, None).await
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        if self.markers.read(&self.client).await?.is_none() {
            return Ok(());
        }
        self.markers.update_if(&self.client, |_| true, State::forget_commits).await
    }
}
