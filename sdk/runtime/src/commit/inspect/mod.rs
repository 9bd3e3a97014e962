//! Reads a client's state from the coordinator and the destination, without fencing or writing. An operator's command
//! uses this for its preview, and a starting copy for its checks. `claims/mod.rs` describes the records that it reads.
//! The *ledger* has the client's own commits: the last published one, and the decided and undecided ones. A *foreign*
//! transaction is another writer's. `Evidence::Started` means that a commit may be published in part.

mod first_start;
mod preflight;
mod published;

use std::{collections::BTreeSet, sync::Arc};

use ratified_protocol::{ClientItem, ClientName, Epoch, MaybeKnown, Txn, TxnId, TxnState};

pub(crate) use self::{first_start::rows_without_position, published::LastPublished};
use crate::{
    api::TxnQuery,
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::{Chain, Foreign, RecordStore, WriterClaim, rivals, store_error},
        destination::Destination,
        error::{Loss, Result, RuntimeError},
        formats::{ClaimValue, Evidence, Liveness, Records},
        rules::heads_in,
        settle::{HeadLog, Outcomes, list_transactions, load_ledger},
        takeover::{Authority, DynSinkBuilder, Inspection, Settings, other_job},
    },
    connector::{Key, Services, author::lost},
};

#[derive(Clone)]
pub(crate) struct Inspector {
    destination: Arc<Destination>,
    authority: Arc<dyn Authority>,
    settings: Settings,
    services: Services,
    place: String,
    /// This process holds the lock of the state directory, so no job runs on its coordinator.
    is_exclusive: bool,
    /// Commits that the sink lists as staged, although their data is lost.
    unpublishable: Vec<TxnId>,
}

impl Inspector {
    pub(crate) async fn new(builder: &DynSinkBuilder) -> Result<Self> {
        let destination = builder.connect().await?;
        let capabilities = builder.sink.capabilities();
        let place = capabilities.described().join(", ");
        Ok(Self {
            destination,
            authority: builder.authority.clone().for_session(),
            settings: builder.settings.clone(),
            services: capabilities.services,
            place,
            is_exclusive: false,
            unpublishable: Vec::new(),
        })
    }

    /// For a command, which knows that no job runs on a coordinator that it has embedded itself.
    pub(crate) async fn for_command(builder: &DynSinkBuilder) -> Result<Self> {
        Ok(Self { is_exclusive: builder.authority.is_exclusive(), ..Self::new(builder).await? })
    }

    fn limit(&self) -> RetryLimit {
        self.settings.open_limit()
    }

    /// A claim that is never written, and only compares the records of others with its own. Epoch 0 means never opened.
    fn claim_at(&self, client: &ClientName, epoch: Option<Epoch>) -> WriterClaim {
        WriterClaim::new(&self.destination, self.authority.clone(), client, epoch.unwrap_or(Epoch::new(0)))
    }

    async fn read(&self, limit: RetryLimit, client: &ClientName) -> Result<(Inspection, Vec<Txn>)> {
        let Some(coordinator) = self.authority.coordinator() else { return self.read_heads(client).await };
        let api = coordinator.with_retry_limit(limit);
        let mut found = Inspection::read(&api, client, self.settings.inspects_engine).await?;
        found.other_job = self.destination.new_targets(&found.lineage);
        let query = TxnQuery { client: Some(client.clone()), ..TxnQuery::default() };
        let unfinished = if found.item.is_some() { list_transactions(&api, query).await? } else { Vec::new() };
        Ok((found, unfinished))
    }

    /// Without a coordinator, the epoch and the last commit are in the destination's *head* records.
    async fn read_heads(&self, client: &ClientName) -> Result<(Inspection, Vec<Txn>)> {
        let recorded = HeadLog { claim: &self.claim_at(client, None) }.read(Outcomes::Observe).await?;
        let item = heads_in(&recorded.lists).epoch().map(|epoch| {
            let mut item = ClientItem::new(client.clone(), epoch);
            item.owner.clone_from(&recorded.owner);
            item
        });
        let mut found = Inspection::with(item, recorded.last.clone(), false)?;
        found.other_job = other_job(&recorded, &self.destination);
        Ok((found, recorded.unfinished(client)?))
    }

    /// Lets the sink read the client's records ahead, which has no deadline. The returned limit starts after that.
    async fn limit_for(&self, client: &ClientName) -> RetryLimit {
        self.services.catch_up(client).await;
        self.limit()
    }

    pub(crate) async fn inspect(&self, client: &ClientName) -> Result<Inspection> {
        let limit = self.limit_for(client).await;
        self.destination.retry_claims(limit, || self.inspect_once(client, limit)).await
    }

    /// Whether the destination keeps records, and has none for this client. This is much cheaper than an inspection.
    pub(crate) async fn lacks_records(&self, client: &ClientName) -> Result<bool> {
        let claim = self.claim_at(client, None);
        let lists = self.destination.retry_claims(self.limit(), || claim.records.list()).await?;
        Ok(!lists.is_empty() && lists.iter().all(|records| records.txns().next().is_none()))
    }

    /// The client's newest commit record, and a process that may be running it. This needs no state of the client.
    pub(crate) async fn traces(&self, client: &ClientName) -> Result<(Option<TxnId>, Option<String>)> {
        let claim = self.claim_at(client, None);
        let attempt = || async {
            let lists = claim.records.list().await?;
            let holder = self.holder(&claim, None, &lists).await?;
            Ok((lists.iter().flat_map(Records::txns).max(), holder.map(|(_, owner)| owner)))
        };
        self.destination.retry_claims(self.limit(), attempt).await
    }

    /// A process that runs the client on this host, and whose claim was copied here from another destination.
    pub(super) async fn owner_of_original(&self, client: &ClientName) -> Result<Option<String>> {
        let records = RecordStore::new(&self.destination, client);
        let attempt = || async {
            for (place, list) in records.places.iter().zip(records.list().await?) {
                for claim in list.claims().collect::<Vec<_>>() {
                    let Some(value) = records.get::<ClaimValue>(Key::Claim(claim)).await? else { continue };
                    let is_moved = !value.places.is_empty() && !value.places.contains(place);
                    let is_same_system = value.system.is_some() && value.system == self.destination.system;
                    let is_running = value.process.is_some_and(|one| one.liveness(claim.token) == Liveness::Running);
                    if is_moved && !is_same_system && is_running && claim.store == self.authority.store_id() {
                        return Ok(Some(value.owner));
                    }
                }
            }
            Ok(None)
        };
        self.destination.retry_claims(self.limit(), attempt).await
    }

    /// The job's own state, and whether a process may be running it. This does not compare it with the output.
    pub(crate) async fn glance(&self, client: &ClientName) -> Result<Inspection> {
        let limit = self.limit_for(client).await;
        let attempt = || async {
            let (mut found, unfinished) = boxed(self.read(limit, client)).await?;
            found.pending = unfinished.iter().filter(|txn| txn.state != MaybeKnown::Known(TxnState::Open)).count();
            let claim = self.claim_at(client, found.epoch());
            found.holder = self.holder(&claim, found.item.as_ref(), &claim.records.list().await?).await?;
            Ok(found)
        };
        self.destination.retry_claims(limit, attempt).await
    }

    async fn inspect_once(&self, client: &ClientName, limit: RetryLimit) -> Result<Inspection> {
        let (mut found, unfinished) = boxed(self.read(limit, client)).await?;
        let mut ledger = load_ledger(&*self.authority, limit, &found.lineage, &unfinished).await?;
        ledger.accepted = ledger.accepted.max(self.settings.accepted_through);
        let prepared = unfinished.iter().filter(|txn| txn.state == MaybeKnown::Known(TxnState::Prepared));
        found.undecided = prepared.map(|txn| txn.txn_id).find(|txn| ledger.undecided.contains_key(txn));
        found.undecided_payload = found.undecided.and_then(|txn| ledger.undecided.get(&txn).cloned());
        found.pending = ledger.decided.len() + usize::from(found.undecided.is_some());
        found.has_published = ledger.published.is_some();
        let claim = self.claim_at(client, found.epoch());
        *claim.ledger() = ledger;
        let (foreign, lists) = rivals::survey(&claim, limit).await?;
        let published = claim.ledger().published.clone();
        found.is_mid_commit =
            published.is_some_and(|write| claim.records.evidence(&write, &lists) == Evidence::Started);
        found.lacks_claims = claim.records.is_incomplete();
        found.newest_record = lists.iter().flat_map(Records::txns).max();
        found.holder = self.holder(&claim, found.item.as_ref(), &lists).await?;
        if found.last.is_none() {
            for other in lists.iter().flat_map(Records::claims).collect::<Vec<_>>() {
                let value = claim.records.get::<ClaimValue>(Key::Claim(other)).await?;
                found.is_in_first_run |= value.is_some_and(|value| !value.is_command);
            }
        }
        let staged = claim.staged().await?;
        let visible = claim.visible().await?;
        found.newest_visible = visible.iter().flatten().copied().max();
        match self.compare(&claim, &found, foreign, &lists, &staged, visible.as_deref()).await {
            Err(error @ RuntimeError::SinkAhead { .. }) => found.problem = Some(error),
            Err(error) if error.is_loss() => found.problem = Some(error),
            compared => compared?,
        }
        Ok(found)
    }

    /// The process that is most likely to be running the client. A command does not count.
    async fn holder(
        &self,
        claim: &WriterClaim,
        item: Option<&ClientItem>,
        lists: &[Records],
    ) -> Result<Option<(Liveness, String)>> {
        let mut holders = Vec::new();
        for other in lists.iter().flat_map(Records::claims).collect::<Vec<_>>() {
            let Some(ClaimValue { owner, process, is_command: false, .. }) =
                claim.records.get(Key::Claim(other)).await?
            else {
                continue;
            };
            // A process on another host cannot be checked. It counts unless a later epoch or the lock excludes it.
            let is_ours = other.store == claim.id.store && other.epoch <= claim.id.epoch;
            let is_fenced = is_ours && (self.is_exclusive || other.epoch < claim.id.epoch);
            let liveness = process.map_or(Liveness::Unknown, |process| process.liveness(other.token));
            if liveness == Liveness::Running || (liveness == Liveness::Unknown && !is_fenced) {
                holders.push((liveness, owner));
            }
        }
        // Without claims, only an open transaction shows a running job.
        if claim.records.is_empty()
            && !self.is_exclusive
            && let Some(item) = item
            && item.count(TxnState::Open) > 0
        {
            holders.push((Liveness::Unknown, item.owner.clone().unwrap_or_default()));
        }
        Ok(holders.into_iter().max())
    }

    /// The checks of `open`, and whether pending commits still have their data.
    async fn compare(
        &self,
        claim: &WriterClaim,
        found: &Inspection,
        mut foreign: Foreign,
        lists: &[Records],
        staged: &[TxnId],
        visible: Option<&[TxnId]>,
    ) -> Result<()> {
        let newest = found.last_txn().max(found.undecided);
        let is_unknown = |txn: &&TxnId| claim.ledger().is_unaccounted(**txn) && Some(**txn) > newest;
        let is_visible = |txn: &mut TxnId| visible.is_some_and(|visible| visible.contains(txn));
        // A foreign transaction that seems staged counts as published if its output is visible.
        foreign.published.extend(foreign.staged.extract_if(.., is_visible));
        if foreign.is_empty() {
            foreign.published.extend(visible.unwrap_or_default().iter().filter(is_unknown));
            // A client that was never opened cannot have staged anything.
            if claim.id.epoch == 0 {
                foreign.staged.extend(staged);
            }
        }
        if !foreign.is_empty() && !self.settings.accept_unknown_data {
            return Err(rivals::ahead(claim, None, self.place.clone(), foreign).await);
        }
        Chain::new(claim, self.limit()).check_predecessor(lists).await?;
        // A decided commit is lost if it is neither done, staged nor visible. That needs a sink that lists its commits.
        let is_gone = |txn: &&TxnId| {
            let is_done = lists.iter().any(|records| records.evidence(**txn) == Evidence::Published);
            !is_done && !staged.contains(txn) && visible.is_some_and(|visible| !visible.contains(txn))
        };
        let gone = claim.ledger().decided.keys().find(is_gone).copied();
        gone.map_or(Ok(()), |txn| Err(Loss::Unpublishable.error(lost(&format!("commit {txn}")))))
    }

    /// The other clients that have records beside this one's, as far as the sink can list them.
    pub(crate) async fn neighbours(&self, client: &ClientName) -> Result<BTreeSet<ClientName>> {
        let mut clients = BTreeSet::new();
        for claims in self.destination.committer.claims(client).iter().filter(|claims| claims.is_guarded) {
            let list = || async { claims.store.clients().await.map_err(store_error) };
            match self.destination.retry_claims(self.limit(), list).await {
                // The permissions may cover only this client's records.
                Err(error) if !error.is_temporary() => {}
                listed => clients.extend(listed?),
            }
        }
        clients.remove(client);
        Ok(clients)
    }

    pub(crate) async fn has_staged(&self, client: &ClientName) -> Result<bool> {
        Ok(!self.destination.list_staged(self.limit(), client).await?.is_empty())
    }

    /// An inspector that ignores the dead-letter sink, which may have outlived the output.
    pub(crate) fn of_main_sink(&self) -> Self {
        Self { destination: Arc::new(self.destination.without_letters()), ..self.clone() }
    }
}
