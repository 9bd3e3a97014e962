//! Reads a client's state from the coordinator and the destination for a command. It fences nothing and writes nothing.

mod first_start;
mod preflight;

use std::collections::BTreeSet;

use ratified_protocol::{
    ClientItem, ClientName, EndReason, Epoch, LastCommitted, MaybeKnown, Payload, TxnId, TxnState, WallTime,
    deciding_sink,
};

pub(crate) use self::first_start::rows_without_position;
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    commit::{
        claims::{Chain, Foreign, Ledger, RecordStore, WriterClaim, lost_predecessor, rivals, store_error},
        error::RuntimeError,
        error_kinds::Loss,
        formats::{ClaimValue, CommitValue, Envelope, Evidence, Lineage, Liveness, Notes, Records, Write},
        rules::Progress,
        settle::{HeadLog, Outcomes, client_item},
        takeover::{DynSinkBuilder, Settings},
        write::Session,
    },
    connector::{Key, Services, author::lost},
    error::SinkError,
};

/// The last commit that a destination has.
#[derive(Debug, Clone)]
pub(crate) struct Published {
    pub(crate) write: Write,
    pub(crate) payload: Payload,
    pub(crate) position: Vec<u8>,
    /// Otherwise it is still staged, at least in part.
    pub(crate) is_done: bool,
    /// Whether at least one sink has published it.
    pub(crate) is_visible: bool,
    /// Why its output cannot be verified, as after the table was recreated. The handle is then empty.
    pub(crate) loss: Option<String>,
}

impl Published {
    /// Turns a commit whose output may be lost into the reason.
    pub(crate) fn verified(found: Result<Option<Self>, String>) -> Result<Option<Self>, String> {
        found.and_then(|last| last.as_ref().and_then(|last| last.loss.clone()).map_or(Ok(last), Err))
    }

    /// The state of a client that only the destination still knows.
    pub(crate) fn into_inspection(self) -> Result<Inspection, RuntimeError> {
        let mut last = LastCommitted::new(self.write.txn, WallTime::from_unix_millis(0), EndReason::Client);
        last.payload = Some(self.payload);
        let lineage = Lineage::after_last(Some(&last))?;
        let pending = usize::from(!self.is_done);
        Ok(Inspection { last: Some(last), position: Some(self.position), lineage, pending, ..Inspection::default() })
    }

    pub(crate) fn notes(&self) -> Notes {
        let mut lineage = Lineage::after(self.write.txn, &self.payload).unwrap_or_default();
        lineage.notes.has_other_input = Some(lineage.has_other_input());
        lineage.notes
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inspection {
    /// `None` if the coordinator does not know the client.
    pub(crate) item: Option<ClientItem>,
    pub(crate) last: Option<LastCommitted>,
    pub(crate) position: Option<Vec<u8>>,
    pub(crate) lineage: Lineage,
    /// Commits that are decided and not acknowledged, and the undecided one.
    pub(crate) pending: usize,
    /// A prepared direct commit. The position depends on its outcome.
    pub(crate) undecided: Option<TxnId>,
    /// Its payload.
    pub(crate) undecided_payload: Option<Payload>,
    /// Whether a commit with output was acknowledged.
    pub(crate) has_published: bool,
    /// A failover has undone the end of that commit, so `open` would publish it again.
    pub(crate) is_mid_commit: bool,
    /// The error with which the job would stop, because the destination is ahead or behind.
    pub(crate) problem: Option<RuntimeError>,
    /// The process that runs the job, or may run it.
    pub(crate) holder: Option<(Liveness, String)>,
    /// A run of the job has begun, but has neither committed nor ended.
    pub(crate) is_in_first_run: bool,
    /// The newest transaction in the destination's records.
    pub(crate) newest_record: Option<TxnId>,
    /// The newest transaction whose output is visible.
    pub(crate) newest_visible: Option<TxnId>,
    /// The coordinator's store was restored or replaced, and the job cannot open it yet.
    pub(crate) has_other_store: bool,
    pub(crate) lacks_claims: bool,
    /// Why the state in the destination seems to be that of another job.
    pub(crate) other_job: Option<String>,
}

pub(crate) struct Inspector {
    session: Session,
    settings: Settings,
    services: Services,
    place: String,
    /// This process holds the lock of the state directory, so no job runs on its coordinator.
    is_exclusive: bool,
    /// Commits that the sink lists as staged, although their data is lost.
    unpublishable: Vec<TxnId>,
}

impl Inspector {
    pub(crate) async fn new(builder: &DynSinkBuilder) -> Result<Self, RuntimeError> {
        let session = Session::connect(builder, builder.settings.open_limit()).await?;
        let capabilities = builder.sink.capabilities();
        let place = capabilities.described().join(", ");
        Ok(Self {
            session,
            settings: builder.settings.clone(),
            services: capabilities.services,
            place,
            is_exclusive: false,
            unpublishable: Vec::new(),
        })
    }

    /// For a command, which knows that no job runs on a coordinator that it has embedded itself.
    pub(crate) async fn for_command(builder: &DynSinkBuilder) -> Result<Self, RuntimeError> {
        Ok(Self { is_exclusive: builder.authority.is_exclusive(), ..Self::new(builder).await? })
    }

    fn limit(&self) -> RetryLimit {
        self.settings.open_limit()
    }

    /// The limit of the first call for a client, which starts once the sink has read its records.
    async fn limit_for(&self, client: &ClientName) -> RetryLimit {
        self.services.catch_up(client).await;
        self.limit()
    }

    pub(crate) async fn inspect(&self, client: &ClientName) -> Result<Inspection, RuntimeError> {
        let limit = self.limit_for(client).await;
        self.session.retry_claims(limit, || self.inspect_once(client, limit)).await
    }

    /// Whether the destination keeps records, and has none for this client. This is much cheaper than an inspection.
    pub(crate) async fn lacks_records(&self, client: &ClientName) -> Result<bool, RuntimeError> {
        let claim = WriterClaim::reader(&self.session, client);
        let lists = self.session.retry_claims(self.limit(), || claim.records.list()).await?;
        Ok(!lists.is_empty() && lists.iter().all(|records| records.txns().next().is_none()))
    }

    /// The client's newest commit record, and a process that may be running it. This needs no state of the client.
    pub(crate) async fn traces(&self, client: &ClientName) -> Result<(Option<TxnId>, Option<String>), RuntimeError> {
        let claim = WriterClaim::reader(&self.session, client);
        let attempt = || async {
            let lists = claim.records.list().await?;
            let holder = self.holder(&claim, None, &lists).await?;
            Ok((lists.iter().flat_map(Records::txns).max(), holder.map(|(_, owner)| owner)))
        };
        self.session.retry_claims(self.limit(), attempt).await
    }

    /// A process that runs the client on this host, and whose claim was copied here from another destination.
    pub(super) async fn owner_of_original(&self, client: &ClientName) -> Result<Option<String>, RuntimeError> {
        let records = RecordStore::new(&self.session, client);
        let attempt = || async {
            for (place, list) in records.places.iter().zip(records.list().await?) {
                for claim in list.claims().collect::<Vec<_>>() {
                    let Some(value) = records.get::<ClaimValue>(Key::Claim(claim)).await? else { continue };
                    let is_moved = !value.places.is_empty() && !value.places.contains(place);
                    let is_same_system = value.system.is_some() && value.system == self.session.system;
                    let is_running = value.process.is_some_and(|one| one.liveness(claim.token) == Liveness::Running);
                    if is_moved && !is_same_system && is_running && claim.store == self.session.authority.store_id() {
                        return Ok(Some(value.owner));
                    }
                }
            }
            Ok(None)
        };
        self.session.retry_claims(self.limit(), attempt).await
    }

    /// The job's own state, and whether a process may be running it. This does not compare it with the output.
    pub(crate) async fn glance(&self, client: &ClientName) -> Result<Inspection, RuntimeError> {
        let limit = self.limit_for(client).await;
        let attempt = || async {
            let (mut found, unfinished) = self.session.authority.read(&self.session, limit, client).await?;
            found.pending = unfinished.iter().filter(|txn| txn.state != MaybeKnown::Known(TxnState::Open)).count();
            let epoch = found.item.as_ref().map_or(Epoch::new(0), |item| item.epoch);
            let claim = WriterClaim::new(&self.session, client, epoch);
            found.holder = self.holder(&claim, found.item.as_ref(), &claim.records.list().await?).await?;
            Ok(found)
        };
        self.session.retry_claims(limit, attempt).await
    }

    async fn inspect_once(&self, client: &ClientName, limit: RetryLimit) -> Result<Inspection, RuntimeError> {
        let session = &self.session;
        let (mut found, unfinished) = self.session.authority.read(&self.session, limit, client).await?;
        let mut ledger = Ledger::load(session, limit, &found.lineage, &unfinished).await?;
        ledger.accepted = ledger.accepted.max(self.settings.accepted_through);
        let prepared = unfinished.iter().filter(|txn| txn.state == MaybeKnown::Known(TxnState::Prepared));
        found.undecided = prepared.map(|txn| txn.txn_id).find(|txn| ledger.undecided.contains_key(txn));
        found.undecided_payload = found.undecided.and_then(|txn| ledger.undecided.get(&txn).cloned());
        found.pending = ledger.decided.len() + usize::from(found.undecided.is_some());
        found.has_published = ledger.published.is_some();
        let claim = WriterClaim::new(session, client, found.item.as_ref().map_or(Epoch::new(0), |item| item.epoch));
        *claim.ledger() = ledger;
        let (foreign, lists) = rivals::survey(session, &claim, limit).await?;
        let published = claim.ledger().published.clone();
        found.is_mid_commit =
            published.is_some_and(|write| claim.records.evidence(&write, &lists) == Evidence::Started);
        found.lacks_claims = claim.records.is_incomplete();
        found.newest_record = lists.iter().flat_map(Records::txns).max();
        found.holder = self.holder(&claim, found.item.as_ref(), &lists).await?;
        for other in lists.iter().flat_map(Records::claims).filter(|_| found.last.is_none()).collect::<Vec<_>>() {
            let value = claim.records.get::<ClaimValue>(Key::Claim(other)).await?;
            found.is_in_first_run |= value.is_some_and(|value| !value.is_command);
        }
        let staged = claim.records.staged(&self.session).await?;
        let visible = claim.records.visible(session).await?;
        found.newest_visible = visible.iter().flatten().copied().max();
        found.problem = match self.compare(&claim, &found, foreign, &lists, (staged, visible)).await {
            Err(error) if matches!(error, RuntimeError::SinkAhead { .. }) || error.is_loss() => Some(error),
            compared => compared.map(|()| None)?,
        };
        Ok(found)
    }

    async fn holder(
        &self,
        claim: &WriterClaim,
        item: Option<&ClientItem>,
        lists: &[Records],
    ) -> Result<Option<(Liveness, String)>, RuntimeError> {
        let mut holders = Vec::new();
        for other in lists.iter().flat_map(Records::claims).collect::<Vec<_>>() {
            let Some(ClaimValue { owner, process, is_command: false, .. }) =
                claim.records.get(Key::Claim(other)).await?
            else {
                continue;
            };
            let is_ours = other.store == claim.id.store && other.epoch <= claim.id.epoch;
            let is_fenced = is_ours && (self.is_exclusive || other.epoch < claim.id.epoch);
            let liveness = process.map_or(Liveness::Unknown, |process| process.liveness(other.token));
            if liveness == Liveness::Running || (liveness == Liveness::Unknown && !is_fenced) {
                holders.push((liveness, owner));
            }
        }
        // Without claims, only an open transaction shows a running job.
        let is_writing =
            |item: &&ClientItem| claim.records.is_empty() && !self.is_exclusive && item.count(TxnState::Open) > 0;
        holders.extend(item.filter(is_writing).map(|item| (Liveness::Unknown, item.owner.clone().unwrap_or_default())));
        Ok(holders.into_iter().max())
    }

    /// The checks of `open`, and whether pending commits still have their data.
    async fn compare(
        &self,
        claim: &WriterClaim,
        found: &Inspection,
        mut foreign: Foreign,
        lists: &[Records],
        (staged, visible): (Vec<TxnId>, Option<Vec<TxnId>>),
    ) -> Result<(), RuntimeError> {
        let newest = found.last.as_ref().map(|last| last.txn_id).max(found.undecided);
        let is_unknown = |txn: &&TxnId| claim.ledger().is_beyond(**txn) && Some(**txn) > newest;
        let is_visible = |txn: &mut TxnId| visible.as_ref().is_some_and(|visible| visible.contains(txn));
        foreign.published.extend(foreign.staged.extract_if(.., is_visible));
        if foreign.is_empty() {
            foreign.published.extend(visible.iter().flatten().filter(is_unknown));
            foreign.staged.extend(staged.iter().filter(|_| claim.id.epoch == 0));
        }
        if !foreign.is_empty() && !self.settings.accept_unknown_data {
            return Err(rivals::ahead(&self.session, claim, self.place.clone(), foreign).await);
        }
        Chain::new(&self.session, claim, self.limit()).check_predecessor(lists).await?;
        let is_gone = |txn: &&TxnId| {
            let is_done = lists.iter().any(|records| records.evidence(**txn) == Evidence::Published);
            !is_done && !staged.contains(txn) && visible.as_ref().is_some_and(|visible| !visible.contains(txn))
        };
        let gone = claim.ledger().decided.keys().find(is_gone).copied();
        gone.map_or(Ok(()), |txn| Err(Loss::Unpublishable.error(lost(&format!("commit {txn}")))))
    }

    /// The other clients that have records beside this one's, as far as the sink can list them.
    pub(crate) async fn neighbours(&self, client: &ClientName) -> Result<BTreeSet<ClientName>, RuntimeError> {
        let mut clients = BTreeSet::new();
        for claims in self.session.committer.claims(client).iter().filter(|claims| claims.is_guarded) {
            let list = || async { claims.store.clients().await.map_err(store_error) };
            match self.session.retry_claims(self.limit(), list).await {
                // The permissions may cover only this client's records.
                Err(error) if !error.is_temporary() => {}
                listed => clients.extend(listed?),
            }
        }
        clients.remove(client);
        Ok(clients)
    }

    pub(crate) async fn has_staged(&self, client: &ClientName) -> Result<bool, RuntimeError> {
        Ok(!self.session.list_staged(self.limit(), client).await?.is_empty())
    }

    /// An inspector that ignores the dead-letter sink, which may have outlived the output.
    pub(crate) fn of_main_sink(&self) -> Self {
        let committer = &self.session.committer;
        let session = self.session.with_committer(committer.without_letters().unwrap_or_else(|| committer.clone()));
        Self {
            session,
            settings: self.settings.clone(),
            services: self.services.clone(),
            place: self.place.clone(),
            is_exclusive: self.is_exclusive,
            unpublishable: self.unpublishable.clone(),
        }
    }

    /// Call this when the destination's last commit has failed because its staged data is lost. No listing shows that:
    /// the marker of an expired upload is still there, for example.
    ///
    /// Returns `true` if none of its output is visible. [`published`](Self::published) then returns the commit before
    /// it.
    pub(crate) async fn disregard_lost_commit(&mut self, client: &ClientName) -> Result<bool, RuntimeError> {
        let main = self.of_main_sink();
        let Ok(Some(last)) = main.published(client).await? else { return Ok(false) };
        if last.is_visible || main.session.list_visible(self.limit(), client).await?.is_none() {
            return Ok(false);
        }
        self.unpublishable.push(last.write.txn);
        Ok(true)
    }

    /// The last commit that the destination has, or `None` if it has none. The inner error says why that is unknown.
    pub(crate) async fn published(
        &self,
        client: &ClientName,
    ) -> Result<Result<Option<Published>, String>, RuntimeError> {
        let claim = WriterClaim::reader(&self.session, client);
        let attempt = || async {
            let mut published = self.published_once(&claim).await?;
            if let Ok(Some(published)) = &mut published {
                self.follow_head(&claim, published).await?;
            }
            Ok(published)
        };
        self.session.retry_claims(self.limit_for(client).await, attempt).await
    }

    /// Also `true` for another address of the same destination. The stored name may be shortened or missing.
    pub(crate) fn is_of_other_destination(&self, commit: &Published) -> bool {
        let lineage = Lineage::after(commit.write.txn, &commit.payload).unwrap_or_default();
        !self.place.starts_with(&lineage.destination)
    }

    /// A job that kept its state in the destination has also recorded where it moved without output.
    async fn follow_head(&self, claim: &WriterClaim, published: &mut Published) -> Result<(), RuntimeError> {
        let last = HeadLog::new(&self.session, claim).read(Outcomes::Observe).await?.last;
        let Some(payload) = last.and_then(|last| last.payload) else { return Ok(()) };
        let envelope = Envelope::from_payload(&payload)?;
        let follows = Lineage::of(&envelope)?.previous.is_some_and(|write| write.txn == published.write.txn);
        if let Some(position) = envelope.position.filter(|_| follows && envelope.handle.is_none()) {
            published.position = position;
            published.payload = payload;
        }
        Ok(())
    }

    async fn published_once(&self, claim: &WriterClaim) -> Result<Result<Option<Published>, String>, RuntimeError> {
        if claim.records.is_empty() {
            return Ok(Err("the sink keeps no commit records".to_owned()));
        }
        let staged = claim.records.staged(&self.session).await?;
        let visible = claim.records.visible(&self.session).await?.unwrap_or_default();
        let lists = claim.records.list().await?;
        let is_done = |txn| lists.iter().any(|records| records.is_done(txn));
        let mut txns: Vec<_> = lists.iter().flat_map(Records::txns).chain(visible.iter().copied()).collect();
        txns.sort_unstable();
        txns.dedup();
        for txn in txns.into_iter().rev() {
            let record = claim.records.commit(txn).await?;
            let mut has_output = is_done(txn) || visible.contains(&txn);
            if let Some(record) = record.as_ref().filter(|_| !has_output && !staged.contains(&txn)) {
                has_output = self.has_unlisted_output(claim, txn, &record.payload).await?;
            }
            let published = record.and_then(|CommitValue { payload, .. }| {
                let position = Envelope::from_payload(&payload).ok()?.position?;
                let write = Lineage::after(txn, &payload).ok()?.previous?;
                Some(Published { write, payload, position, is_done: false, is_visible: has_output, loss: None })
            });
            let is_staged = staged.contains(&txn) && !self.unpublishable.contains(&txn);
            // The record of a direct commit is no decision.
            let is_decided = |one: &Published| is_staged && deciding_sink(one.payload.as_bytes()).is_none();
            let Some(mut published) = published.filter(|published| has_output || is_decided(published)) else {
                if has_output {
                    return Ok(Err(format!("its last commit {txn} has no record with a position")));
                }
                continue;
            };
            // The records count wherever they are now. A sink without any was added later, unless it should have them.
            let holders = claim.records.places.iter().zip(&lists);
            let holders = holders
                .filter(|(place, records)| published.write.places.contains(place) || records.txns().next().is_some());
            let (places, evidence): (Vec<u32>, Vec<_>) =
                holders.map(|(place, records)| (*place, records.evidence(txn))).unzip();
            match evidence.into_iter().min() {
                Some(Evidence::Published) => published.is_done = true,
                Some(Evidence::Started) if lost_predecessor(&published.payload, &lists, &visible).is_none() => {}
                Some(Evidence::Started) if has_output => {
                    return Ok(Err(format!("it failed over during commit {txn}, and lacks the commit before it")));
                }
                _ if has_output => return Ok(Err(format!("only some of its sinks have commit {txn}"))),
                _ => continue,
            }
            published.write.places = places;
            let verified = if published.is_done {
                Chain::new(&self.session, claim, self.limit()).verify(&published.write, &[]).await
            } else {
                Ok(())
            };
            return match verified {
                Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) => {
                    published.write.handle.clear();
                    Ok(Ok(Some(Published { loss: Some(why.to_string()), ..published })))
                }
                verified => verified.map(|()| Ok(Some(published))),
            };
        }
        // The writer of a stray `done` may have gone on to remove the records of the replica's last commit.
        let stray = lists.iter().flat_map(|records| records.txns().filter(|txn| records.has(Key::Done(*txn)))).max();
        Ok(stray.map_or(Ok(None), |txn| Err(format!("it failed over during commit {txn}, and has no earlier record"))))
    }

    /// Whether a commit that is neither staged nor marked as done was published by a sink that cannot list its commits.
    /// Only a repeated `commit` tells that from a loss. With nothing staged, that call publishes nothing.
    async fn has_unlisted_output(
        &self,
        claim: &WriterClaim,
        txn: TxnId,
        payload: &Payload,
    ) -> Result<bool, RuntimeError> {
        let main = self.of_main_sink().session;
        // The listing of a composite leaves out such members.
        let may_be_unlisted = claim.records.stores.len() > 1 || claim.records.visible(&main).await?.is_none();
        // The record of a direct commit is no decision.
        if !may_be_unlisted || deciding_sink(payload.as_bytes()).is_some() {
            return Ok(false);
        }
        let write = Lineage::after(txn, payload).ok().and_then(|lineage| lineage.previous);
        let Some(handle) = write.and_then(|write| main.decode_handle(write.handle.as_bytes()).ok()) else {
            return Ok(false);
        };
        match main.committer.commit_output(&claim.context(txn), &handle).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_lost() => Ok(false),
            Err(error) => Err(RuntimeError::Sink { call: "sink.commit", error }),
        }
    }
}

impl Inspection {
    /// The position and the lineage that the client has if its undecided commit succeeds.
    pub(crate) fn if_committed(&self) -> Result<Option<Self>, RuntimeError> {
        let Some(payload) = &self.undecided_payload else { return Ok(None) };
        let envelope = Envelope::from_payload(payload)?;
        Ok(Some(Self { lineage: Lineage::of(&envelope)?, position: envelope.position, ..Self::default() }))
    }

    pub(crate) fn has_output(&self) -> bool {
        self.lineage.previous.is_some()
    }

    pub(crate) fn last_txn(&self) -> Option<TxnId> {
        self.last.as_ref().map(|last| last.txn_id)
    }

    /// Whether the process that last opened the client still has its claim.
    pub(crate) fn is_held_by_owner(&self) -> bool {
        let owner = self.item.as_ref().and_then(|item| item.owner.as_ref());
        self.holder.as_ref().is_some_and(|(_, holder)| owner == Some(holder))
    }

    /// The part that the coordinator knows.
    pub(crate) async fn of(coordinator: &CoordinatorApi, client: &ClientName) -> Result<Self, RuntimeError> {
        Self::read(coordinator, client, false).await
    }

    pub(super) async fn read(
        coordinator: &CoordinatorApi,
        client: &ClientName,
        is_engine: bool,
    ) -> Result<Self, RuntimeError> {
        let item = client_item(coordinator, client).await?.filter(|item| !item.forgotten);
        let last = if item.is_some() { coordinator.preserver(client).await?.last_committed } else { None };
        Self::with(item, last, is_engine)
    }

    pub(super) fn with(
        item: Option<ClientItem>,
        last: Option<LastCommitted>,
        is_engine: bool,
    ) -> Result<Self, RuntimeError> {
        let position = Progress::resumed(last.as_ref().filter(|_| !is_engine))?.position().map(<[u8]>::to_vec);
        let pending = item.as_ref().map_or(0, |item| item.count(TxnState::Committing) as usize);
        let has_other_store = item.as_ref().is_some_and(|item| item.unaccepted);
        Ok(Self {
            has_other_store,
            item,
            position,
            pending,
            lineage: Lineage::after_last(last.as_ref())?,
            last,
            ..Self::default()
        })
    }
}
