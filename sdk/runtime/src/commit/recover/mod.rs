//! Opening: raise the epoch, check, fence the sink, finish. In this order, so that nothing an older owner does can come
//! between, and nothing is ended before it is known that the job may go on from where it wants to.

pub(crate) mod destination;
pub(crate) mod finish;
pub(crate) mod leftovers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientItem, ClientName, Incarnation, LastCommitted, List, OpenRequest, Txn, TxnId, TxnState};
use tokio::time::Instant;
use uuid::Uuid;

use self::finish::{Finished, Known};
use super::{
    claims::{EarlierDestination, Lineage},
    decide::{
        Command, Findings, Found, Labelled, OwnedClient, Rules, ToRaise, check_history, check_restore, check_sink,
        newest_of, of_client, of_sink, plan, unfinished_of,
    },
    direct::direct_payload,
    engine::snapshot::SnapshotElement,
    error::RuntimeError,
    policy::{Lost, LostPolicy, SinkName},
    session::{Env, sink_call},
    transaction::{Drive, Intervals, Owned, Writer},
};
use crate::{
    boxed::boxed,
    client::{ClientQuery, CoordinatorApi, TxnQuery, pending::PendingStore, retry::Limit},
    connector::{Slot, TxnContext, erased::DynSink},
    error::{ApiError, SinkError},
    ids::IdSource,
    sink::builder::{DynSinkBuilder, Settings},
};

/// Most unfinished transactions in one answer to `open`; the rest is listed.
const MAX_UNFINISHED_TOLD: usize = 1000;
const PAGE: u32 = 1000;

/// A page from which nothing is hidden: what a job does not see it would take for absent.
fn whole<T>(call: &'static str, page: List<T>) -> Result<List<T>, ApiError> {
    match page.visible {
        Some(visible) => Err(ApiError::PartlyHidden { call, visible }),
        None => Ok(page),
    }
}

/// Every client of the sink that is not forgotten.
pub(crate) async fn clients_of(
    coordinator: &CoordinatorApi,
    name: &SinkName,
) -> Result<Vec<(Slot, ClientItem)>, RuntimeError> {
    let mut query = ClientQuery { sink: Some(name.to_string()), page_size: Some(PAGE), ..ClientQuery::default() };
    let mut clients = Vec::new();
    loop {
        let page = whole("clients", coordinator.clients(&query).await?)?;
        clients.extend(page.items.into_iter().filter_map(|item| of_sink(name, item)));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(clients);
        }
    }
}

pub(crate) async fn list(coordinator: &CoordinatorApi, mut query: TxnQuery) -> Result<Vec<Txn>, RuntimeError> {
    query.page_size = Some(PAGE);
    let mut unfinished = Vec::new();
    loop {
        let page = whole("txns", coordinator.txns(&query).await?)?;
        unfinished.extend(page.items);
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(unfinished);
        }
    }
}

/// The recovery that `open` performed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// The clients this worker took over, its own first.
    pub clients: Vec<ClientName>,
    /// Transactions committed, whether now or before.
    pub committed: u64,
    /// How many of them the sink had committed before.
    pub already_committed: u64,
    /// Transactions whose staged data was removed.
    pub aborted: u64,
    /// Prepared transactions that another worker's snapshots must name.
    pub left_alone: Vec<(ClientName, TxnId)>,
    /// Lost transactions that were skipped by policy.
    pub skipped: Vec<(ClientName, TxnId, Lost)>,
    /// Ids of the pending store that the coordinator does not know (any longer), and commits that a command gave up.
    pub dropped: Vec<(ClientName, TxnId)>,
    /// Staged data that matches no known transaction. It is left in place.
    pub unaccounted: Vec<(ClientName, TxnId)>,
    /// Set if a job's last commit went to another destination.
    pub earlier_destination: Option<EarlierDestination>,
}

/// A client as `open` found it.
pub(crate) struct Raised {
    pub(crate) owned: Owned,
    pub(crate) unfinished: Vec<Txn>,
    pub(crate) last_committed: Option<LastCommitted>,
    /// The greatest id begun there, as far as the coordinator knows.
    pub(crate) newest: Option<TxnId>,
    pub(crate) floors: Vec<TxnId>,
    /// If the state is in the destination: the staged transactions that can no longer commit.
    pub(crate) abandoned: Vec<TxnId>,
}

/// Opening one sink.
pub(crate) struct Opening {
    pub(crate) env: Arc<Env>,
    pub(crate) settings: Settings,
    pub(crate) rules: Rules,
    pub(crate) lost: BTreeMap<Lost, LostPolicy>,
    pub(crate) limit: Limit,
    pub(crate) report: OpenReport,
    /// What `finish` still has to do.
    pub(crate) left: BTreeSet<(ClientName, TxnId)>,
    /// What other workers' snapshots may name.
    pub(crate) left_alone: Vec<TxnContext>,
    /// `false` in at-least-once mode, whose commits have no records.
    pub(crate) takes_claim: bool,
    /// What the next commit inherits.
    pub(crate) lineage: Lineage,
    /// The destination has the last acknowledged commit only in part.
    pub(crate) is_mid_commit: bool,
    sink: Arc<dyn DynSink>,
    pending: Arc<dyn PendingStore>,
    incarnation: Incarnation,
}

impl Opening {
    pub(crate) async fn start(builder: DynSinkBuilder, rules: Rules) -> Result<Self, RuntimeError> {
        let DynSinkBuilder { sink, coordinator, pending, settings } = builder;
        let end = Instant::now() + settings.open_deadline;
        let limit = Limit::Until(end);
        let delays = coordinator.delays();
        let committer = sink_call("sink.committer", delays, limit, || sink.committer()).await?;
        let env = Arc::new(Env::new(coordinator.with_own_store(), committer, &settings));
        let incarnation = settings
            .opener
            .as_ref()
            .map_or_else(|| Incarnation::new(Uuid::new_v4()), |opener| opener.next_incarnation());
        let (report, left, left_alone, lost, lineage, is_mid_commit) = Default::default();
        Ok(Self {
            env,
            settings,
            rules,
            lost,
            limit,
            report,
            left,
            left_alone,
            takes_claim: true,
            lineage,
            is_mid_commit,
            sink,
            pending,
            incarnation,
        })
    }

    /// Runs a recovery, and releases its claim if it fails.
    pub(crate) async fn run<T>(
        self,
        recover: impl FnOnce(Self) -> BoxFuture<'static, Result<T, RuntimeError>>,
    ) -> Result<T, RuntimeError> {
        let env = self.env.clone();
        let opened = recover(self).await;
        if let Some(guard) = env.guard().filter(|_| opened.is_err()) {
            guard.release().await;
        }
        opened
    }

    pub(crate) fn sink(&self) -> &dyn DynSink {
        &*self.sink
    }

    /// How far the clients of an engine's sink have come.
    pub(crate) async fn survey(&self, coordinator: &CoordinatorApi, name: &SinkName) -> Result<Findings, RuntimeError> {
        let clients = clients_of(coordinator, name).await?;
        let mut findings = Findings::default();
        findings.clients.extend(clients.iter().map(|(_, item)| Found::of(item)));
        let from_nothing = matches!(self.rules, Rules::Engine { restored: None, .. });
        if from_nothing && clients.iter().any(|(_, item)| item.count(TxnState::Prepared) > 0) {
            let query =
                TxnQuery { state: Some(TxnState::Prepared), client_prefix: Some(name.prefix()), ..TxnQuery::default() };
            let prepared = list(coordinator, query).await?;
            findings.prepared.extend(prepared.into_iter().filter_map(|txn| Labelled::of(name, txn)));
        }
        Ok(findings)
    }

    /// Rejects a rewind before any epoch is raised, so that a duplicate submission leaves the running job alone. The check
    /// is repeated after fencing, when its result can no longer change.
    pub(crate) async fn check_before_fencing(
        &self,
        name: &SinkName,
        slot: Slot,
        named: &[SnapshotElement],
    ) -> Result<(), RuntimeError> {
        let client = name.client(slot)?;
        if let Some(store) = &self.pending.open(&client).await?.contents().store {
            self.env.coordinator.expect_store(store)?;
        }
        // A separate view of the store: `meet_again` must not take this request for an earlier contact.
        let coordinator = self.env.limited(self.limit).with_own_store();
        if let Some(store) = self.env.coordinator.known_store() {
            coordinator.expect_store(&store)?;
        }
        let findings = match self.survey(&coordinator, name).await {
            // A restored store responds only to `open`, and no job runs on it before that.
            Err(RuntimeError::Coordinator(ApiError::StoreChanged { .. } | ApiError::Refused(_))) => return Ok(()),
            findings => findings?,
        };
        check_restore(&self.rules, &findings)?;
        let named: Vec<_> = named.iter().map(|one| ((one.txn_id, one.client.clone()), one.checkpoint)).collect();
        check_history(&self.rules, name, &named, &findings)
    }

    /// Raises the epoch of a client: whoever held it before is fenced from here on.
    pub(crate) async fn raise(&self, one: ToRaise) -> Result<Raised, RuntimeError> {
        let ToRaise { client, slot, may_create } = one;
        if let Some(tenure) = &self.settings.tenure {
            return boxed(self.take_over(tenure, client)).await;
        }
        let log = self.pending.open(&client).await?;
        let pending = log.contents();
        // A repair may follow the loss of the coordinator's store.
        if let Some(store) = pending.store.as_ref().filter(|_| self.settings.repair.is_none()) {
            self.env.coordinator.expect_store(store)?;
        }
        let owner = Some(self.settings.owner.clone());
        let generation = self.settings.generation;
        let request = OpenRequest { incarnation: self.incarnation, owner, create: may_create, generation };
        let coordinator = self.env.limited(self.limit);
        let opened = match &self.settings.opener {
            Some(opener) => {
                let proof = boxed(self.prove_first_start(&client, &pending));
                match opener.open(&coordinator, &client, request, proof).await {
                    Ok(opened) => opened,
                    Err(error) => return Err(self.env.name_owners(error).await),
                }
            }
            None => of_client(&client, coordinator.open(&client, &request).await)?,
        };
        if let Some(met) = coordinator.known_store() {
            log.note_store(met).await?;
        }
        let (floor, newest) = (newest_of(&opened), opened.newest_txn_id);
        let unfinished = if opened.unfinished.len() < MAX_UNFINISHED_TOLD {
            opened.unfinished
        } else {
            list(&coordinator, TxnQuery { client: Some(client.clone()), ..TxnQuery::default() }).await?
        };
        let floors = floor.into_iter().chain(pending.entries.into_keys()).collect();
        let owned = Owned { client, slot, epoch: opened.epoch, log };
        Ok(Raised { owned, unfinished, last_committed: opened.last_committed, newest, floors, abandoned: Vec::new() })
    }

    /// Opens the worker's own client before anything else is asked, if a store was met before. One that was restored from it
    /// answers nothing else until it has said by this answer that an operator accepts it.
    pub(crate) async fn meet_again(&self, client: ClientName, slot: Slot) -> Result<(), RuntimeError> {
        let has_met = self.pending.open(&client).await?.contents().store.is_some();
        if !has_met && self.env.coordinator.known_store().is_none() {
            return Ok(());
        }
        match self.raise(ToRaise { client, slot, may_create: false }).await {
            Err(RuntimeError::ClientUnknown { .. }) => Ok(()),
            met => met.map(drop),
        }
    }

    /// What the sink holds of a client, beside what the coordinator does.
    async fn owned_client(&self, one: &Raised) -> Result<OwnedClient, RuntimeError> {
        let (committer, owned) = (&self.env.committer, &one.owned);
        let list = || committer.list_visible(&owned.client);
        let mut visible = self.env.sink_call("sink.list_visible", self.limit, list).await?;
        for txn in one.unfinished.iter().filter(|_| matches!(self.rules, Rules::LastCommit)) {
            // Settling compares these with the sink.
            if direct_payload(&self.env, self.limit, txn).await?.is_some() {
                visible.iter_mut().for_each(|visible| visible.retain(|id| *id != txn.txn_id));
            }
        }
        let never_began = self.settings.first_start && one.newest.is_none() && self.env.tenure.is_none();
        let staged = if never_began { self.staged_by(owned).await? } else { Vec::new() };
        let unfinished = unfinished_of(&one.unfinished);
        // A direct commit that an operator aborted may be finished at the coordinator, so only commits count as known.
        let newest = if self.settings.commits_directly {
            one.last_committed.as_ref().map(|last| last.txn_id)
        } else {
            one.newest
        };
        Ok(OwnedClient { client: owned.client.clone(), unfinished, newest, visible, staged })
    }

    /// The second half of a look: checks, fences the sink, and finishes what is unfinished.
    pub(crate) async fn check_and_finish(
        &mut self,
        raised: &mut [Raised],
        named: &[SnapshotElement],
        mut findings: Findings,
    ) -> Result<Finished, RuntimeError> {
        check_restore(&self.rules, &findings)?;
        for one in raised.iter_mut() {
            let mut owned = self.owned_client(one).await?;
            one.floors.extend(owned.visible.iter().flatten().chain(&owned.staged));
            self.settings.drop_accepted(owned.visible.iter_mut().chain([&mut owned.staged]));
            findings.owned.push(owned);
        }
        if !self.settings.accept_unknown_data && self.settings.repair.is_none() {
            match check_sink(&self.rules, &findings, self.settings.first_start) {
                Err(RuntimeError::SinkAhead { client, visible, staged, .. }) => {
                    return Err(self.ahead(&client, visible, staged).await);
                }
                checked => checked?,
            }
        }
        let commands = plan(&self.rules, &findings)?;
        let is_job = matches!(self.rules, Rules::LastCommit);
        for (index, one) in raised.iter_mut().enumerate() {
            // A worker only finishes the clients of removed workers, and writes to its own.
            let is_claimed = index == 0 && self.takes_claim;
            if is_claimed {
                boxed(self.claim(one)).await?;
            }
            if self.env.tenure.is_none() {
                self.fence_claimed(&one.owned.client, one.owned.epoch).await?;
            }
            if is_claimed {
                boxed(self.check_after_fence()).await?;
            }
            if is_job && boxed(self.settle_direct(one)).await? == Finished::LookAgain {
                return Ok(Finished::LookAgain);
            }
        }
        self.complete_last_commit().await?;
        self.report = OpenReport::default();
        self.report.clients = raised.iter().map(|one| one.owned.client.clone()).collect();
        self.left_alone.clear();
        let last = |one: &Found| Some((one.client.clone(), one.last_committed?));
        let last_committed = findings.clients.iter().filter_map(last).collect();
        let finished = self.finish(&Known { raised, named, last_committed }, &commands).await?;
        if finished == Finished::Done && is_job {
            boxed(self.check_finished_commits()).await?;
        } else if finished == Finished::Done {
            for one in raised.iter() {
                let is_kept = |id: &TxnId| {
                    let key = (*id, one.owned.client.clone());
                    !commands.contains(&Command::Abort(key.clone())) && !commands.contains(&Command::Remove(key))
                };
                let kept = one.unfinished.iter().rev().map(|txn| txn.txn_id).find(is_kept);
                boxed(self.check_engine_client(one, kept)).await?;
            }
        }
        Ok(finished)
    }

    /// Where the sink is.
    pub(crate) fn place(&self) -> String {
        let places: Vec<_> = self.sink.capabilities().places.iter().map(ToString::to_string).collect();
        if places.is_empty() { "an unknown location".to_owned() } else { places.join(", ") }
    }

    /// The writing half, once everything is finished.
    pub(crate) async fn into_intervals(
        self,
        raised: Raised,
        floors: impl IntoIterator<Item = TxnId>,
        drive: Drive,
    ) -> Result<(Intervals, OpenReport), RuntimeError> {
        // Most commands write nothing, and must work while a table is missing.
        let writer = match self.settings.action {
            Some(_) => None,
            None => Some(Writer::create(&self.env, &*self.sink, &self.settings, self.limit).await?),
        };
        let ids = IdSource::above(raised.floors.into_iter().chain(floors).chain(self.settings.accepted_losses.through));
        Ok((Intervals::new(self.env, raised.owned, self.settings, drive, self.sink, writer, ids), self.report))
    }

    /// An error of opening, with what is left if the deadline passed in the middle.
    pub(crate) fn explain(&self, error: RuntimeError) -> RuntimeError {
        let is_late = matches!(
            error,
            RuntimeError::Coordinator(ApiError::Unanswered { .. })
                | RuntimeError::Sink { error: SinkError::Retry { .. }, .. }
        );
        if !is_late || self.left.is_empty() {
            return error;
        }
        RuntimeError::OpenIncomplete { left: self.left.iter().cloned().collect(), cause: Box::new(error) }
    }
}
