//! What one owner of a client knows about its commits, and its access to the destination's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use ratified_protocol::{ClientName, Code, Epoch, Escaped, Payload, TxnId};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{
    lineage::Write,
    process::tokens,
    records::{Claim, ClaimValue, CommitValue, Evidence, Key, Records},
};
use crate::{
    client::retry::Limit,
    commit::{authority::heads::rules::NO_STORE, error::RuntimeError, payload::Envelope, session::Env},
    connector::{Claims, TxnContext, author::Version},
    error::SinkError,
};

/// The `call` of the error for a destination whose records end before the job's last commit.
pub(crate) const BEHIND: &str = "sink.claims";
const VERIFY: &str = "sink.verify_committed";
const MAX_LISTINGS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Known {
    /// The commit that the next one is published onto.
    pub(crate) published: Option<Write>,
    /// Decided and not yet published.
    pub(crate) decided: BTreeMap<TxnId, Payload>,
    /// The direct commits of this coordinator for which it has recorded no commit. They may have a record.
    pub(crate) undecided: BTreeMap<TxnId, Payload>,
    /// Such records that appeared after `open`. Their writer is harmless only while this owner keeps its claim.
    pub(crate) late: BTreeSet<TxnId>,
    /// Whether `open` has settled the undecided transactions.
    pub(crate) is_settled: bool,
    /// The decided commits whose own transaction has replaced the records.
    pub(crate) recorded: BTreeSet<TxnId>,
    /// The transactions that had records when the claim was taken. The next commit removes them.
    pub(crate) listed: BTreeSet<TxnId>,
    /// The newest direct commit of this process.
    pub(crate) committed_here: Option<TxnId>,
    pub(crate) accepted: Option<TxnId>,
    /// The newest transaction that an engine's client had prepared or committed at `open`. Any worker may publish those.
    pub(crate) inherited: Option<TxnId>,
    /// The predecessor of an engine's next commit, until it is known to be published.
    pub(crate) awaited: Option<Write>,
    /// The number of the checkpoint that follows the commit in progress.
    pub(crate) next_checkpoint: u64,
}

impl Known {
    /// Whether the transaction is newer than all that this owner accounts for.
    pub(crate) fn is_beyond(&self, txn: TxnId) -> bool {
        Some(txn) > self.accepted.max(self.inherited).max(self.published.as_ref().map(|write| write.txn))
            && !self.decided.contains_key(&txn)
    }
}

/// The transactions of another writer.
#[derive(Debug, Default)]
pub(crate) struct Foreign {
    pub(crate) published: Vec<TxnId>,
    pub(crate) staged: Vec<TxnId>,
}

impl Foreign {
    pub(crate) fn is_empty(&self) -> bool {
        self.published.is_empty() && self.staged.is_empty()
    }
}

pub(crate) struct Guard {
    pub(crate) client: ClientName,
    pub(crate) epoch: Epoch,
    pub(crate) claim: Claim,
    pub(crate) is_command: bool,
    /// `false` if the guard only finishes and checks the commits of earlier owners.
    pub(crate) needs_claim: bool,
    /// Whether the job keeps its state in the destination.
    pub(crate) is_in_destination: bool,
    /// The sink's targets, which such a job writes into its head records.
    pub(crate) targets: Vec<String>,
    pub(crate) stores: Vec<Claims>,
    /// The checksums of the stores' places.
    pub(crate) places: Vec<u32>,
    known: Mutex<Known>,
    /// `false` while the claim is being taken, so that a cancelled attempt does not count.
    is_held: AtomicBool,
    /// Serializes taking and releasing the claim. `true` once it is released.
    pub(crate) is_released: tokio::sync::Mutex<bool>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        tokens().remove(&self.claim.token);
    }
}

pub(crate) fn of_claims(error: SinkError) -> RuntimeError {
    RuntimeError::Sink { call: BEHIND, error }
}

impl Guard {
    pub(crate) fn new(env: &Env, client: ClientName, epoch: Epoch, known: Known) -> Self {
        let stores: Vec<_> = env.committer.claims(&client).into_iter().filter(|claims| claims.is_guarded).collect();
        let places = stores.iter().map(|claims| crc32fast::hash(claims.place.to_string().as_bytes())).collect();
        let is_in_destination = env.tenure.is_some();
        let store = env.coordinator.known_store().map(|store| store.cluster_id()).unwrap_or_default();
        let store = if is_in_destination { NO_STORE } else { store };
        let token = if stores.is_empty() { 0 } else { Uuid::new_v4().as_u64_pair().1 };
        tokens().insert(token);
        Self {
            client,
            epoch,
            claim: Claim { store, epoch: epoch.as_u64(), token },
            is_command: false,
            needs_claim: true,
            is_in_destination,
            targets: Vec::new(),
            stores,
            places,
            known: Mutex::new(known),
            is_held: AtomicBool::default(),
            is_released: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn lacks_claims(&self) -> bool {
        self.stores.is_empty() || self.stores.iter().any(|claims| claims.is_partial)
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `is_recorded`: the transaction has replaced the records of all earlier ones.
    pub(crate) fn decided(&self, txn: TxnId, payload: Payload, is_recorded: bool) {
        let mut known = self.known();
        if is_recorded {
            known.recorded.insert(txn);
            known.listed.clear();
            known.late.clear();
            known.undecided.retain(|earlier, _| *earlier >= txn);
        }
        if known.undecided.remove(&txn).is_some() {
            known.committed_here = Some(txn);
        }
        known.decided.insert(txn, payload);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst)
    }

    pub(crate) fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::SeqCst);
    }

    /// The value of a transaction's `commit` record.
    pub(crate) fn commit_value(&self, env: &Env, payload: Payload) -> Vec<u8> {
        let sequence = self.is_in_destination.then(|| (self.claim.epoch, self.known().next_checkpoint));
        let owner = env.owner.to_string();
        let value = CommitValue { version: Version, store: self.claim.store, owner, payload, sequence };
        serde_json::to_vec(&value).unwrap_or_default()
    }

    pub(crate) fn context(&self, txn: TxnId) -> TxnContext {
        TxnContext::new(self.client.clone(), txn, self.epoch)
    }

    /// Repeats all steps of `attempt` after a temporary error of the sink, which may have been a failover.
    pub(crate) async fn retry<T: Send, Fut>(
        env: &Env,
        call: &'static str,
        limit: Limit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> Result<T, RuntimeError>
    where
        Fut: Future<Output = Result<T, RuntimeError>> + Send,
    {
        let once = || async {
            match attempt().await {
                Err(RuntimeError::Sink { error: error @ SinkError::Retry { .. }, .. }) => Err(error),
                settled => Ok(settled),
            }
        };
        env.sink_call(call, limit, once).await?
    }

    /// One listing per store.
    pub(crate) async fn list(&self) -> Result<Vec<Records>, RuntimeError> {
        let mut lists = Vec::new();
        for claims in &self.stores {
            lists.push(Records::parse(&claims.store.list().await.map_err(of_claims)?));
        }
        Ok(lists)
    }

    pub(crate) async fn put(&self, key: Key, value: &[u8]) -> Result<(), RuntimeError> {
        for claims in &self.stores {
            claims.store.put(&key.to_string(), value).await.map_err(of_claims)?;
        }
        Ok(())
    }

    /// Removes records of a listing, unless that shows a successor, whose records it may include.
    pub(crate) async fn delete(
        &self,
        lists: &[Records],
        is_obsolete: impl Fn(Key) -> bool + Send,
    ) -> Result<(), RuntimeError> {
        if self.is_superseded(lists) {
            return Ok(());
        }
        for (claims, records) in self.stores.iter().zip(lists) {
            let obsolete: Vec<_> = records.0.iter().copied().filter(|key| is_obsolete(*key)).collect();
            for key in obsolete {
                claims.store.delete(&key.to_string()).await.map_err(of_claims)?;
            }
        }
        Ok(())
    }

    /// The first complete value of this key in any store.
    pub(crate) async fn get<T: DeserializeOwned>(&self, key: Key) -> Result<Option<T>, RuntimeError> {
        for claims in &self.stores {
            let value = claims.store.get(&key.to_string()).await.map_err(of_claims)?;
            if let Some(value) = value.and_then(|value| serde_json::from_slice(&value).ok()) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    pub(crate) async fn published_position(&self, env: &Env, limit: Limit) -> Result<Option<Vec<u8>>, RuntimeError> {
        let Some(txn) = self.known().published.as_ref().map(|write| write.txn) else { return Ok(None) };
        let record = Self::retry(env, "sink.claims", limit, || self.get::<CommitValue>(Key::Commit(txn))).await?;
        Ok(record.and_then(|record| Envelope::from_payload(&record.payload).ok()?.position))
    }

    pub(crate) async fn staged(&self, env: &Env) -> Result<Vec<TxnId>, RuntimeError> {
        let staged = env.committer.list_staged(&self.client).await;
        staged.map_err(|error| RuntimeError::Sink { call: "sink.list_staged", error })
    }

    pub(crate) async fn visible(&self, env: &Env) -> Result<Option<Vec<TxnId>>, RuntimeError> {
        let visible = env.committer.list_visible(&self.client).await;
        visible.map_err(|error| RuntimeError::Sink { call: "sink.list_visible", error })
    }

    pub(crate) fn foreign_commits(&self, lists: &[Records]) -> Vec<TxnId> {
        let known = self.known();
        let is_foreign = |key: &&Key| match **key {
            Key::Claim(_) | Key::Head(_) => false,
            Key::Commit(txn) => {
                known.is_beyond(txn) && !known.undecided.contains_key(&txn) && !known.late.contains(&txn)
            }
            Key::Done(txn) => known.is_beyond(txn) && !known.undecided.contains_key(&txn),
        };
        let keys = lists.iter().flat_map(|records| &records.0);
        let mut foreign: Vec<_> = keys.filter(is_foreign).filter_map(|key| key.txn()).collect();
        foreign.sort_unstable();
        foreign.dedup();
        foreign
    }

    /// Finds another writer's transactions. A record that vanishes meanwhile may be one that a replaced owner has
    /// withdrawn, so a finding counts once the records stand still. Those of a busy writer never do.
    pub(crate) async fn look(&self, env: &Env, limit: Limit) -> Result<(Foreign, Vec<Records>), RuntimeError> {
        for _ in 1..MAX_LISTINGS {
            let (foreign, lists) = self.look_once(env, limit).await?;
            if foreign.published.is_empty() || self.list().await? == lists {
                return Ok((foreign, lists));
            }
        }
        self.look_once(env, limit).await
    }

    /// Lists the staged transactions and then the records. In this order, one that is published meanwhile is seen.
    async fn look_once(&self, env: &Env, limit: Limit) -> Result<(Foreign, Vec<Records>), RuntimeError> {
        let mut foreign = Foreign::default();
        let staged = if self.stores.is_empty() { Vec::new() } else { self.staged(env).await? };
        let lists = self.list().await?;
        for txn in staged {
            if self.known().is_beyond(txn) && !self.is_own(env, limit, txn).await? {
                foreign.staged.push(txn);
            }
        }
        for txn in self.foreign_commits(&lists) {
            let Some(payload) = self.announced(txn, &lists).await? else {
                foreign.published.push(txn);
                continue;
            };
            let is_harmless = self.is_own(env, limit, txn).await? && self.adopt(txn, payload, &lists);
            if !is_harmless && !foreign.staged.contains(&txn) {
                foreign.staged.push(txn);
            }
        }
        Ok((foreign, lists))
    }

    /// Whether the transaction was begun at this owner's coordinator, or like this owner's without one.
    async fn is_own(&self, env: &Env, limit: Limit, txn: TxnId) -> Result<bool, RuntimeError> {
        if self.is_in_destination {
            return Ok(self.get::<CommitValue>(Key::Commit(txn)).await?.is_none_or(|value| value.store == NO_STORE));
        }
        match env.limited(limit).get(&self.client, txn, None).await {
            Err(error) if matches!(error.code(), Some(Code::TxnNotFound | Code::ClientNotFound)) => Ok(false),
            Err(error) if error.code() != Some(Code::OutcomeExpired) => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// The owner text of the process that holds a claim, or else of the last one that published.
    pub(crate) async fn other_writer(&self, lists: &[Records]) -> Option<String> {
        let claim = lists.iter().flat_map(Records::claims).filter(|claim| *claim != self.claim).max();
        if let Some(claim) = claim
            && let Ok(Some(ClaimValue { owner, .. })) = self.get(Key::Claim(claim)).await
        {
            return Some(owner);
        }
        let newest = lists.iter().flat_map(Records::txns).max()?;
        self.get::<CommitValue>(Key::Commit(newest)).await.ok()?.map(|value| value.owner)
    }

    /// The weakest evidence for a commit among the stores that received it. Any other store is a new destination.
    pub(crate) fn evidence(&self, write: &Write, lists: &[Records]) -> Evidence {
        let received = self.places.iter().zip(lists).filter(|(place, _)| write.places.contains(place));
        received.map(|(_, records)| records.evidence(write.txn)).min().unwrap_or(Evidence::Published)
    }

    pub(crate) fn behind(&self, write: &Write, lists: &[Records]) -> RuntimeError {
        let lacking =
            self.stores.iter().zip(lists).find(|(_, records)| records.evidence(write.txn) != Evidence::Published);
        let place = lacking.map(|(claims, _)| claims.place.to_string()).unwrap_or_default();
        let (call, happened) =
            match lacking.and_then(|(_, records)| records.txns().filter(|txn| *txn < write.txn).max()) {
                Some(newest) => (BEHIND, format!("its last one is {newest}, so it was restored or has failed over")),
                None => (VERIFY, "it has no earlier one either, so it was deleted, recreated or restored".to_owned()),
            };
        let (txn, client, place) = (write.txn, &self.client, Escaped(&place));
        let fact = format!("commit {txn} of {client} is missing from {place}: {happened}. Resuming would leave a gap");
        RuntimeError::Sink { call, error: SinkError::lost(fact) }
    }

    /// Asks the sink for its own evidence of a commit.
    pub(crate) async fn verify(&self, env: &Env, write: &Write, lists: &[Records]) -> Result<(), RuntimeError> {
        let handle = env.decode_handle(write.handle.as_bytes()).ok();
        let is_of_another_sink = handle.is_none() && !write.handle.is_empty();
        if is_of_another_sink {
            return Ok(());
        }
        let verified = env.committer.verify_committed(&self.context(write.txn), handle.as_ref()).await;
        // A replica under another address is a new place, but its records show how far it has come.
        let is_older = |records: &Records| records.txns().max().is_some_and(|newest| newest < write.txn);
        let call = if lists.iter().any(is_older) { BEHIND } else { VERIFY };
        verified.map_err(|error| RuntimeError::Sink { call, error })
    }
}
