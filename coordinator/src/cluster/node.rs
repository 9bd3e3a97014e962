//! This process as a member of a cluster: it says that it lives, looks who else does, and takes and gives up partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_cluster::{
    NodeId, Partition, View,
    machine::{Machine, MachineError},
    membership::{BootstrapCluster, ProbeCompares, ReadView, SetState},
    ownership::{LocalNode, OwnershipChange, ReleasePartition, assign},
    schema::{ClusterState, Member, Meta},
};
use ratified_protocol::LoadNonce;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use uuid::Uuid;

use super::{
    context::NodeContext,
    etcd_maintenance,
    membership::{Membership, PollError, poll_interval},
    owned_partition::{OwnedPartition, PartitionExit, stop_serving},
};
use crate::{
    config::Config,
    error::{ClusterError, Failure, check_cluster_state},
    partitions::PartitionTable,
    store::etcd::{Condition, EtcdHealth, Gateway, GatewayOptions},
    telemetry::metrics::{Metrics, PartitionFailure},
};

/// How long this node does not take a partition again that it has failed to write to, or to load.
const REFUSES_AFTER_FAILURE: Duration = Duration::from_secs(10);
const REFUSES_AFTER_LOAD: Duration = Duration::from_secs(60);
/// How many lifes of a lease a new process waits for the one before it at the same URL.
const URL_PATIENCE: u32 = 3;

/// See the module.
#[derive(Debug)]
pub(crate) struct Node {
    site: Arc<NodeContext>,
    stopped: watch::Receiver<bool>,
    is_leaving: bool,
    membership: Membership,
    tenants: BTreeMap<Partition, OwnedPartition>,
    /// Until when this node does not take them.
    refused: BTreeMap<Partition, Instant>,
    /// Who was there, and since when.
    calm: (BTreeSet<NodeId>, Instant),
    /// The ID of the store that this node joined.
    store: Uuid,
    left: (mpsc::UnboundedSender<PartitionExit>, mpsc::UnboundedReceiver<PartitionExit>),
}

impl Node {
    /// A node that is reached at this URL and keeps up these doors. Nothing is asked yet.
    ///
    /// # Errors
    /// [`ClusterError::Gateway`].
    pub(crate) fn new(
        config: &Config,
        url: String,
        doors: Arc<PartitionTable>,
        metrics: Arc<Metrics>,
        stopped: watch::Receiver<bool>,
    ) -> Result<Self, ClusterError> {
        if let Some(warning) = config.etcd.ignored_tls_warning() {
            tracing::warn!("{warning}");
        }
        let gateway = Arc::new(Gateway::new(GatewayOptions::from_config(&config.etcd))?);
        let lease_ttl = Duration::from_secs(config.etcd.lease_ttl_seconds);
        let health = Arc::new(EtcdHealth::new(gateway.clone(), url.clone(), lease_ttl));
        doors.set_etcd_health(health.clone());
        metrics.cluster().iter().for_each(|metrics| metrics.set_etcd_health(health.clone()));
        let site = NodeContext {
            config: config.for_partition(),
            gateway,
            health,
            keys: config.etcd.prefix.clone(),
            node: NodeId::new(Uuid::new_v4()),
            url,
            partition_table: doors,
            metrics,
        };
        Ok(Self {
            site: Arc::new(site),
            stopped,
            is_leaving: false,
            membership: Membership::default(),
            tenants: BTreeMap::new(),
            refused: BTreeMap::new(),
            calm: (BTreeSet::new(), Instant::now()),
            store: Uuid::nil(),
            left: mpsc::unbounded_channel(),
        })
    }

    /// The etcd client, for reloading its certificates.
    pub(crate) fn gateway(&self) -> Arc<Gateway> {
        self.site.gateway.clone()
    }

    /// Is a member until it is told to stop; `joined` is called when it has become one. All partitions are released, and
    /// everybody who waited is answered, when it returns without error.
    ///
    /// # Errors
    /// See [`ClusterError`]; nothing more may be served.
    pub(crate) async fn run(mut self, joined: impl FnOnce()) -> Result<(), ClusterError> {
        let mut stopped = self.stopped.clone();
        self.store = tokio::select! {
            entered = self.enter() => entered?,
            () = is_told_to_stop(&mut stopped) => return Ok(()),
        };
        // Dropping the set ends the tasks.
        let mut maintenance = JoinSet::new();
        maintenance.spawn(etcd_maintenance::compact_history(self.site.clone()));
        maintenance.spawn(etcd_maintenance::monitor_members(self.site.clone()));
        let poll = poll_interval(self.site.lease_ttl());
        let mut joined = Some(joined);
        loop {
            if self.round().await?
                && let Some(joined) = joined.take()
            {
                joined();
            }
            if self.is_leaving && self.tenants.is_empty() {
                break;
            }
            tokio::select! {
                Some(left) = self.left.1.recv() => self.has_left(left).await?,
                () = tokio::time::sleep(poll) => {}
                () = is_told_to_stop(&mut stopped), if !self.is_leaving => self.is_leaving = true,
            }
        }
        self.membership.leave(&self.site).await;
        Ok(())
    }

    /// Finds the cluster, or makes it. An etcd that does not answer is waited for.
    async fn enter(&self) -> Result<Uuid, ClusterError> {
        let NodeContext { gateway, keys, config, .. } = self.site.as_ref();
        loop {
            match gateway.discover(keys, self.site.poll_timeout()).await {
                Err(ClusterError::Etcd(error)) => self.report_waiting(&error),
                discovered => break discovered?,
            }
        }
        self.ask(|| ProbeCompares(keys.clone())).await?;
        let configured = config.etcd.partitions;
        let wanted = Meta { cluster_id: Uuid::new_v4(), partitions: configured, state: ClusterState::Ready };
        let Meta { partitions: found, state, cluster_id } =
            self.ask(|| BootstrapCluster::new(keys.clone(), wanted)).await?.record;
        if found != configured {
            return Err(ClusterError::Partitions { keys: keys.clone(), found, configured });
        }
        check_cluster_state(state)?;
        self.wait_for_url().await?;
        Ok(cluster_id)
    }

    fn report_waiting(&self, error: &MachineError) {
        self.site.health.record_failure(error);
        tracing::warn!(%error, "waiting for etcd");
    }

    /// Who had this URL before may still be taken for alive, and would be sent what is meant for this one.
    async fn wait_for_url(&self) -> Result<(), ClusterError> {
        let began = Instant::now();
        loop {
            let view = self.ask(|| ReadView::new(self.site.keys.clone())).await?;
            if !view.members.values().any(|member| member.url == self.site.url) {
                return Ok(());
            }
            if began.elapsed() >= self.site.lease_ttl() * URL_PATIENCE {
                return Err(ClusterError::UrlTaken(self.site.url.clone()));
            }
            tokio::time::sleep(poll_interval(self.site.lease_ttl())).await;
        }
    }

    async fn ask<M: Machine>(&self, machine: impl Fn() -> M) -> Result<M::Done, MachineError> {
        loop {
            match self.site.gateway.drive(machine(), self.site.poll_timeout()).await {
                Err(error @ MachineError::TimedOut { .. }) => self.report_waiting(&error),
                ended => return ended,
            }
        }
    }

    /// One look at the cluster, and what follows from it; whether etcd has answered. Nothing is given up for want of an
    /// answer: who owns a partition is decided by its claim.
    async fn round(&mut self) -> Result<bool, ClusterError> {
        let view = match self.look().await {
            Ok(view) => Arc::new(view),
            Err(PollError::Txn(MachineError::Restored(problem))) => return Err(self.halt(problem).await),
            Err(error) => {
                if self.site.health.record_failure(&error) {
                    tracing::warn!(%error, "etcd is unavailable; keeping the current partitions and retrying");
                }
                self.site.gateway.follow_replacement_cluster();
                return Ok(false);
            }
        };
        self.check_store(&view)?;
        self.site.health.record_success();
        check_cluster_state(view.meta.record.state)?;
        if !view.members.contains_key(&self.site.node) {
            self.membership.forget_lease();
        }
        self.site.partition_table.record_observation(self.site.node, view.clone(), self.site.lease_ttl());
        self.act(&view).await;
        let is_short = self.site.health.has_condition(Condition::Quota);
        for tenant in self.tenants.values() {
            tenant.status.set_low_on_space(is_short);
        }
        Ok(true)
    }

    fn check_store(&self, view: &View) -> Result<(), ClusterError> {
        let found = view.meta.record.cluster_id;
        if found == self.store { Ok(()) } else { Err(ClusterError::Replaced { expected: self.store, found }) }
    }

    async fn look(&mut self) -> Result<View, PollError> {
        // What this node serves ends by itself when it is told to stop, and must not be taken again.
        self.is_leaving |= *self.stopped.borrow();
        let now = Instant::now();
        self.refused.retain(|_, until| *until > now);
        let member = Member {
            url: self.site.url.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_leaving: self.is_leaving,
            refuses: self.refused.keys().copied().collect(),
        };
        self.membership.renew(&self.site, member).await?;
        Ok(self.site.gateway.drive(ReadView::new(self.site.keys.clone()), self.site.poll_timeout()).await?)
    }

    async fn act(&mut self, view: &Arc<View>) {
        let lost = self.tenants.iter().filter(|(partition, tenant)| tenant.is_superseded(**partition, view));
        lost.for_each(|(partition, _)| stop_serving(&self.site, *partition));
        let members: BTreeSet<_> = view.members.keys().copied().collect();
        if self.calm.0 != members {
            self.calm = (members, Instant::now());
        }
        let own = LocalNode {
            node: self.site.node,
            busy: &self.tenants.keys().copied().collect(),
            loading: self.tenants.values().filter(|tenant| !tenant.is_serving()).count(),
            is_calm: self.calm.1.elapsed() >= Duration::from_secs(self.site.config.etcd.rebalance_delay_seconds),
        };
        for act in assign(view, &own) {
            match act {
                OwnershipChange::Claim(partition) => self.take(partition, view),
                OwnershipChange::Release(partition) if self.tenants.contains_key(&partition) => {
                    stop_serving(&self.site, partition)
                }
                OwnershipChange::Release(partition) => self.free(partition, view).await,
            }
        }
    }

    fn take(&mut self, partition: Partition, view: &Arc<View>) {
        match OwnedPartition::start(&self.site, partition, view, self.left.0.clone()) {
            Ok(tenant) => drop(self.tenants.insert(partition, tenant)),
            Err(error) => {
                tracing::error!(%partition, %error, "cannot start a thread for the partition");
                self.refused.insert(partition, Instant::now() + REFUSES_AFTER_FAILURE);
            }
        }
    }

    /// Frees what is claimed for this node without its knowing: the answer to the claim was lost, or to its release.
    async fn free(&self, partition: Partition, view: &View) {
        let Some(claim) = view.claims.get(&partition).cloned() else { return };
        let nonce = LoadNonce::new(Uuid::new_v4());
        let releasing = ReleasePartition::from_view(self.site.keys.clone(), partition, claim, nonce);
        // The next look tells what came of it.
        let _ = self.site.gateway.drive(releasing, self.site.poll_timeout()).await;
    }

    async fn has_left(&mut self, left: PartitionExit) -> Result<(), ClusterError> {
        let PartitionExit { partition, was_claimed: was_ours, result } = left;
        self.tenants.remove(&partition);
        if let Err(failure) = &result
            && was_ours
        {
            self.site
                .metrics
                .cluster()
                .iter()
                .for_each(|metrics| metrics.record_partition_failure(failure_kind(failure)));
        }
        let refuses = match result {
            Ok(()) => {
                tracing::info!(%partition, "released");
                return Ok(());
            }
            Err(failure) if failure.is_lost_writes() => return Err(self.halt(&failure.to_string()).await),
            Err(failure) if !was_ours => {
                tracing::debug!(%partition, %failure, "not claimed");
                return Ok(());
            }
            Err(Failure::LostOwnership(error)) => {
                tracing::warn!(%partition, %error, "another coordinator has taken over the partition");
                return Ok(());
            }
            Err(failure) => {
                tracing::error!(%partition, %failure, "released the partition after a failure");
                let is_refused = matches!(failure, Failure::Load(_)) && !failure.is_io_error();
                if is_refused { REFUSES_AFTER_LOAD } else { REFUSES_AFTER_FAILURE }
            }
        };
        self.refused.insert(partition, Instant::now() + refuses);
        Ok(())
    }

    /// etcd has forgotten what it had acknowledged: nobody may serve that.
    async fn halt(&self, problem: &str) -> ClusterError {
        tracing::error!(problem, "etcd has lost acknowledged writes; halting the cluster");
        let (gateway, keys, patience) = (self.site.gateway.quarantine(), &self.site.keys, self.site.poll_timeout());
        let halted = async {
            let view = gateway.drive(ReadView::new(keys.clone()), patience).await?;
            // Another store has lost nothing and must keep running.
            self.check_store(&view)?;
            Ok(gateway.drive(SetState::new(keys.clone(), view.meta, ClusterState::Halted), patience).await?)
        };
        match halted.await {
            Ok(_) => {}
            Err(replaced @ ClusterError::Replaced { .. }) => return replaced,
            Err(error) => tracing::error!(%error, "cannot record the halt in etcd; stop the other coordinators"),
        }
        ClusterError::Halted
    }
}

/// The category under which the metrics count a failure.
fn failure_kind(failure: &Failure) -> PartitionFailure {
    match failure {
        Failure::LostOwnership(_) => PartitionFailure::LostOwnership,
        Failure::Load(_) => PartitionFailure::Load,
        _ => PartitionFailure::Other,
    }
}

/// Returns when this process is to stop; a sender that is gone could not say so later.
async fn is_told_to_stop(stopped: &mut watch::Receiver<bool>) {
    let _ = stopped.wait_for(|stopped| *stopped).await;
}
