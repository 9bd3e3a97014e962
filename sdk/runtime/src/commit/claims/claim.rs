//! One writer per destination.
//!
//! A newcomer writes its claim, deletes all others, and then looks for their data. A writer checks its claim after its data
//! is staged, and before the decision. So either the writer misses its claim, or the newcomer sees the data.

use std::time::Duration;

use ratified_protocol::Epoch;
use tokio::time::{Instant, sleep, timeout};

use super::{
    process::Process,
    records::{ClaimValue, Key, Records},
    store::{Foreign, Guard, of_claims},
};
use crate::{
    client::retry::{Limit, jittered},
    commit::{authority::heads::log::heads_in, error::RuntimeError, session::Env},
    connector::author::Version,
    error::{ErrorScope, SinkError},
};

/// How long a writer that has lost its claim waits for the newcomer to find its data and withdraw.
const GRACE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

impl Guard {
    /// Takes the claim, unless there is foreign data, which it returns.
    pub(crate) async fn take(&self, env: &Env, limit: Limit) -> Result<Foreign, RuntimeError> {
        let own = Key::Claim(self.claim);
        while !self.stores.is_empty() {
            self.yield_to_successor(env).await?;
            self.evict_others(env).await?;
            let (foreign, lists) = self.look(env, limit).await?;
            if !foreign.is_empty() {
                self.delete(&lists, |key| key == own).await?;
                return Ok(foreign);
            }
            if lists.iter().all(|records| records.has(own)) {
                self.known().listed = lists.iter().flat_map(Records::txns).collect();
                break;
            }
            // Two newcomers have deleted each other's claims.
            sleep(jittered(PAUSE)).await;
        }
        self.set_held(true);
        Ok(Foreign::default())
    }

    /// An owner that is slow to open must not cost its successor the claim.
    async fn yield_to_successor(&self, env: &Env) -> Result<(), RuntimeError> {
        let is_outranked = self.list().await?.iter().flat_map(Records::claims).any(|claim| claim.outranks(self.claim));
        let successor = if is_outranked { env.successor(&self.client, self.epoch).await } else { None };
        successor.map_or(Ok(()), Err)
    }

    /// Returns the listing that followed the new claim.
    pub(crate) async fn evict_others(&self, env: &Env) -> Result<Vec<Records>, RuntimeError> {
        let (owner, process, own) = (env.owner.to_string(), Process::this(), Key::Claim(self.claim));
        let value = ClaimValue { version: Version, owner, process, is_command: self.is_command };
        self.set_held(false);
        self.known().late.clear();
        self.put(own, &serde_json::to_vec(&value).unwrap_or_default()).await?;
        let lists = self.list().await?;
        self.delete(&lists, |key| matches!(key, Key::Claim(_)) && key != own).await?;
        Ok(lists)
    }

    /// Checks the claim in a fresh listing, and takes it back from a newcomer that has withdrawn.
    pub(crate) async fn hold(&self, env: &Env, limit: Limit, lists: &[Records]) -> Result<(), RuntimeError> {
        if !self.needs_claim || self.is_intact(lists) {
            return Ok(());
        }
        let is_released = self.is_released.lock().await;
        if *is_released {
            return Err(RuntimeError::Interrupted);
        }
        // The jitter lets one of two contenders give up and remove its data before the other does.
        let deadline = Instant::now() + GRACE + jittered(GRACE);
        loop {
            if let Some(fenced) = env.successor(&self.client, self.epoch).await {
                return Err(fenced);
            }
            let (foreign, lists) = self.look(env, limit).await?;
            let rival = lists.iter().flat_map(Records::claims).find(|claim| claim.rivals(self.claim));
            if self.is_intact(&lists) {
                return Ok(());
            }
            let is_vacant = rival.is_none() && foreign.is_empty();
            // Without a coordinator, a claim is valid only if it was taken together with its epoch.
            if self.is_in_destination && (is_vacant || self.is_superseded(&lists)) {
                return Err(self.lost_ownership(env, &lists).await);
            }
            if is_vacant && self.take(env, limit).await?.is_empty() {
                return Ok(());
            }
            if !foreign.published.is_empty() || Instant::now() > deadline {
                return Err(self.fenced(env, &lists).await);
            }
            sleep(PAUSE).await;
        }
    }

    pub(crate) async fn fenced(&self, env: &Env, lists: &[Records]) -> RuntimeError {
        let rival = lists.iter().flat_map(Records::claims).find(|claim| claim.rivals(self.claim));
        RuntimeError::Fenced {
            client: self.client.clone(),
            this: env.owner.to_string(),
            current_epoch: heads_in(lists)
                .epoch()
                .filter(|_| self.is_superseded(lists))
                .or(rival.map(|claim| Epoch::new(claim.epoch))),
            owner: self.other_writer(lists).await,
        }
    }

    /// A copy with another coordinator fences this owner in the sink too, whose error cannot name that copy.
    pub(crate) async fn unless_displaced(&self, env: &Env, error: RuntimeError) -> RuntimeError {
        let blames_rows = matches!(error.staging_scope(), Some(ErrorScope::Record | ErrorScope::Capacity));
        if blames_rows || !matches!(error, RuntimeError::Sink { error: SinkError::Rejected(_), .. }) {
            return error;
        }
        self.displacement(env).await.unwrap_or(error)
    }

    /// The error that names another copy of the job, if one is writing to the destination.
    pub(crate) async fn displacement(&self, env: &Env) -> Option<RuntimeError> {
        let lists = timeout(GRACE, self.list()).await.ok()?.ok()?;
        let has_rival = lists.iter().flat_map(Records::claims).any(|claim| claim.rivals(self.claim));
        let is_displaced = has_rival || self.is_superseded(&lists) || !self.foreign_commits(&lists).is_empty();
        if is_displaced { Some(self.fenced(env, &lists).await) } else { None }
    }

    fn is_intact(&self, lists: &[Records]) -> bool {
        self.has_claim(lists) && !self.is_superseded(lists) && self.foreign_commits(lists).is_empty()
    }

    pub(crate) fn has_claim(&self, lists: &[Records]) -> bool {
        self.is_held() && lists.iter().all(|records| records.has(Key::Claim(self.claim)))
    }

    /// Removes the claim, which shows commands that the job has stopped. A failure is harmless.
    pub(crate) async fn release(&self) {
        let removal = async {
            *self.is_released.lock().await = true;
            for claims in &self.stores {
                claims.store.delete(&Key::Claim(self.claim).to_string()).await.map_err(of_claims)?;
            }
            Ok::<_, RuntimeError>(())
        };
        if !self.stores.is_empty() && !matches!(timeout(RELEASE_TIMEOUT, removal).await, Ok(Ok(()))) {
            tracing::debug!(client = %self.client, "cannot remove the claim; the next start replaces it");
        }
    }
}
