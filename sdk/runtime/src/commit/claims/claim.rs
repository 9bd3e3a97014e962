//! The claim that makes this process the destination's only writer. `claims/mod.rs` has the protocol.

use std::{
    fmt::Debug,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Payload, ShortText, Txn, TxnId};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::{Foreign, Ledger, RecordStore, rivals, store_error};
use crate::{
    backoff::{RetryLimit, jittered},
    commit::{
        destination::Destination,
        error::{Result, RuntimeError},
        formats::{ClaimValue, CommitValue, Process, Records, tokens},
    },
    connector::{Claim, Key, TxnContext, author::Version},
};

/// How long a writer that has lost its claim waits for the newcomer to find its data and withdraw.
pub(super) const GRACE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a claim needs of the authority (a coordinator or head records), to tell its own job's writers from others.
#[async_trait]
pub(crate) trait Fencing: Debug + Send + Sync {
    /// Identifies the authority in claims and commit records.
    fn store_id(&self) -> Uuid;

    /// Fails if a claim that has vanished may not be written again under the same epoch.
    fn check_reclaim(&self, client: &ClientName) -> Result<()>;

    /// Whether a transaction in the destination was begun under this authority.
    async fn has_begun(&self, limit: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool>;

    /// The order of a commit, if its record in the destination must state that.
    fn sequence(&self, epoch: Epoch, next_checkpoint: u64) -> Option<(u64, u64)>;

    /// The epoch after `epoch` that a listing of the destination's records proves, if any.
    fn later_epoch(&self, lists: &[Records], epoch: Epoch) -> Option<Epoch>;

    /// The fencing error, if the client is confirmed to have an owner after `epoch`. `this` names this process, and
    /// `claim` is its claim, once it has one.
    async fn successor(
        &self,
        this: &ShortText,
        claim: Option<&WriterClaim>,
        client: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError>;

    /// Finds a transaction by its id. `None` if no state is kept for it.
    async fn look_up(&self, limit: RetryLimit, client: &ClientName, id: TxnId) -> Result<Option<Txn>>;
}

pub(crate) struct WriterClaim {
    pub(crate) records: RecordStore,
    pub(crate) epoch: Epoch,
    pub(crate) id: Claim,
    /// Set for an operator's command, whose claim does not make the job count as running.
    pub(crate) is_command: bool,
    /// `false` for a worker that only finishes and checks the commits of earlier owners.
    pub(crate) is_required: bool,
    pub(crate) destination: Arc<Destination>,
    pub(super) authority: Arc<dyn Fencing>,
    ledger: Mutex<Ledger>, // The transactions that this owner accounts for. Any other is another writer's.
    /// `false` while the claim is being taken, so that a cancelled attempt does not count.
    is_held: AtomicBool,
    /// Serializes taking and releasing the claim. `true` once it is released.
    is_released: tokio::sync::Mutex<bool>,
}

impl Drop for WriterClaim {
    fn drop(&mut self) {
        tokens().remove(&self.id.token);
    }
}

impl WriterClaim {
    pub(crate) fn new(
        destination: &Arc<Destination>,
        authority: Arc<dyn Fencing>,
        client: &ClientName,
        epoch: Epoch,
    ) -> Self {
        let records = RecordStore::new(destination, client);
        let token = if records.is_empty() { 0 } else { Uuid::new_v4().as_u64_pair().1 };
        // `tokens` lets an inspection from this same process tell a claim in use from one that was left behind.
        tokens().insert(token);
        Self {
            records,
            epoch,
            id: Claim { store: authority.store_id(), epoch: epoch.as_u64(), token },
            is_command: false,
            is_required: true,
            destination: destination.clone(),
            authority,
            ledger: Mutex::default(),
            is_held: AtomicBool::default(),
            is_released: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn client(&self) -> &ClientName {
        &self.records.client
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn context(&self, txn: TxnId) -> TxnContext {
        TxnContext::new(self.client().clone(), txn, self.epoch)
    }

    pub(crate) async fn staged(&self) -> Result<Vec<TxnId>> {
        let staged = self.destination.committer.list_staged(self.client()).await;
        staged.map_err(|error| RuntimeError::Sink { call: "sink.list_staged", error })
    }

    pub(crate) async fn visible(&self) -> Result<Option<Vec<TxnId>>> {
        self.destination.visible_once(self.client()).await
    }

    async fn successor(&self) -> Option<RuntimeError> {
        self.authority.successor(&self.destination.owner, Some(self), self.client(), self.epoch).await
    }

    pub(crate) fn commit_value(&self, payload: Payload) -> Vec<u8> {
        let sequence = self.authority.sequence(self.epoch, self.ledger().next_checkpoint);
        let owner = self.destination.owner.to_string();
        let value = CommitValue { version: Version, store: self.id.store, owner, payload, sequence };
        serde_json::to_vec(&value).unwrap_or_default()
    }

    /// Takes the claim, unless the destination has *foreign* data: transactions of another writer. It returns those.
    pub(crate) async fn take(&self, limit: RetryLimit) -> Result<Foreign> {
        let own = Key::Claim(self.id);
        if self.records.is_empty() {
            self.mark_held();
            return Ok(Foreign::default()); // A sink without a record store has nowhere to write a claim.
        }
        loop {
            self.yield_to_successor().await?;
            self.evict_others().await?;
            let (foreign, lists) = rivals::find_foreign(self, limit).await?;
            if !foreign.is_empty() {
                self.delete(&lists, |key| key == own).await?;
                return Ok(foreign);
            }
            if lists.iter().all(|records| records.has(own)) {
                self.mark_taken(&lists);
                return Ok(Foreign::default());
            }
            // Two newcomers have deleted each other's claims.
            sleep(jittered(PAUSE)).await;
        }
    }

    /// Fails if a later epoch has the claim, because an owner that is slow to open must not evict its successor.
    async fn yield_to_successor(&self) -> Result<()> {
        let lists = self.records.list().await?;
        let is_outranked = lists.iter().flat_map(Records::claims).any(|other| other.outranks(self.id));
        if is_outranked && let Some(fenced) = self.successor().await {
            return Err(fenced);
        }
        Ok(())
    }

    /// Writes the claim and deletes all others. Returns the listing that followed the write.
    pub(crate) async fn evict_others(&self) -> Result<Vec<Records>> {
        let own = Key::Claim(self.id);
        let value = ClaimValue {
            version: Version,
            owner: self.destination.owner.to_string(),
            process: Process::this(),
            is_command: self.is_command,
            places: self.records.places.clone(),
            system: self.destination.system,
        };
        self.is_held.store(false, Ordering::SeqCst);
        self.ledger().late_records.clear(); // They were harmless only while the claim was held.
        self.records.put(own, &serde_json::to_vec(&value).unwrap_or_default()).await?;
        let lists = self.records.list().await?;
        self.delete(&lists, |key| matches!(key, Key::Claim(_)) && key != own).await?;
        Ok(lists)
    }

    /// Notes that the claim is written, and that this listing shows no other writer.
    pub(crate) fn mark_taken(&self, lists: &[Records]) {
        self.ledger().records_at_claim = lists.iter().flat_map(Records::txns).collect();
        self.mark_held();
    }

    pub(crate) fn mark_held(&self) {
        self.is_held.store(true, Ordering::SeqCst);
    }

    /// Checks the claim in a fresh listing, and takes it back from a newcomer that has withdrawn.
    pub(crate) async fn hold(&self, limit: RetryLimit, lists: &[Records]) -> Result<()> {
        if !self.is_required || self.is_intact(lists) {
            return Ok(());
        }
        let is_released = self.is_released.lock().await;
        if *is_released {
            return Err(RuntimeError::Interrupted);
        }
        // The jitter lets one of two contenders give up and remove its data before the other does.
        let deadline = Instant::now() + GRACE + jittered(GRACE);
        loop {
            if let Some(fenced) = self.successor().await {
                return Err(fenced);
            }
            let (foreign, lists) = rivals::find_foreign(self, limit).await?;
            if self.is_intact(&lists) {
                return Ok(());
            }
            self.check_not_superseded(&lists).await?;
            // No other writer is left, so the newcomer has withdrawn or the destination has lost the claim.
            if self.rival(&lists).is_none() && foreign.is_empty() {
                self.authority.check_reclaim(self.client())?;
                if self.take(limit).await?.is_empty() {
                    return Ok(());
                }
            }
            // A newcomer that has published will not withdraw.
            if !foreign.published.is_empty() || Instant::now() > deadline {
                return Err(rivals::fenced(self, &lists).await);
            }
            sleep(PAUSE).await;
        }
    }

    fn is_intact(&self, lists: &[Records]) -> bool {
        self.is_listed(lists) && !self.is_superseded(lists) && self.ledger().foreign_commits(lists).is_empty()
    }

    /// Whether the claim was taken, and every store still has it.
    pub(super) fn is_listed(&self, lists: &[Records]) -> bool {
        self.is_held.load(Ordering::SeqCst) && lists.iter().all(|records| records.has(Key::Claim(self.id)))
    }

    /// A claim to which this one must yield: any other, except that of an earlier epoch of the same authority.
    pub(super) fn rival(&self, lists: &[Records]) -> Option<Claim> {
        lists.iter().flat_map(Records::claims).find(|other| other.rivals(self.id))
    }

    /// Whether a listing shows that another process has taken a later epoch.
    pub(crate) fn is_superseded(&self, lists: &[Records]) -> bool {
        self.authority.later_epoch(lists, self.epoch).is_some()
    }

    pub(crate) async fn check_not_superseded(&self, lists: &[Records]) -> Result<()> {
        if self.is_superseded(lists) { Err(rivals::fenced(self, lists).await) } else { Ok(()) }
    }

    /// Removes records of a listing, unless that shows a successor, whose records it may include.
    pub(crate) async fn delete(&self, lists: &[Records], is_obsolete: impl Fn(Key) -> bool + Send) -> Result<()> {
        if self.is_superseded(lists) {
            return Ok(());
        }
        for (claims, records) in self.records.stores.iter().zip(lists) {
            let obsolete: Vec<_> = records.0.iter().copied().filter(|key| is_obsolete(*key)).collect();
            for key in obsolete {
                claims.store.delete(&key.to_string()).await.map_err(store_error)?;
            }
        }
        Ok(())
    }

    /// Removes the client's records and markers, except this claim, and the head records that keep epochs growing.
    pub(crate) async fn forget_commits(&self) -> Result<()> {
        for claims in self.destination.committer.claims(self.client()) {
            claims.store.forget_commits().await.map_err(store_error)?;
            claims.store.forget_epoch().await.map_err(store_error)?;
        }
        let is_obsolete = |key| key != Key::Claim(self.id) && !matches!(key, Key::Head(_));
        self.delete(&self.records.list().await?, is_obsolete).await
    }

    /// Removes the claim, which shows commands that the job has stopped. A failure is harmless.
    pub(crate) async fn release(&self) {
        let removal = async {
            *self.is_released.lock().await = true;
            self.records.delete(Key::Claim(self.id)).await
        };
        if !self.records.is_empty() && !matches!(timeout(RELEASE_TIMEOUT, removal).await, Ok(Ok(()))) {
            tracing::debug!(client = %self.client(), "cannot remove the claim; the next start replaces it");
        }
    }
}
