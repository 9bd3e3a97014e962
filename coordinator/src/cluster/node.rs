//! This process as a cluster member: it joins the cluster, and then claims and releases partitions in a polling loop.
//!
//! Each poll takes these steps:
//!
//! 1. Renew this node's lease and member key (`membership.rs`).
//! 2. Read a [`View`] from etcd: the members, and each partition's *claim*, which names its owner and fences earlier
//!    owners.
//! 3. Publish the view in the partition table, so that requests are forwarded to the current owners.
//! 4. Stop the partitions that another node has claimed since. Claim and release partitions as [`assign`] decides.
//!
//! If etcd turns out to have lost acknowledged writes, the node marks the cluster as halted and exits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_cluster::{
    machine::{Machine, MachineError},
    membership::{BootstrapCluster, ProbeCompares, ReadView, SetState, View},
    ownership::{LocalNode, OwnershipChange, ReleasePartition, assign},
    partition::Partition,
    schema::{ClusterState, Member, Meta, NodeId},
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

/// How long this node declines a partition after a failure that may be transient, such as a failed write.
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(10);
/// How long it declines a partition whose load failed for a reason other than I/O, such as damaged data.
const BACKOFF_AFTER_REJECTED_LOAD: Duration = Duration::from_secs(60);
/// How many lease TTLs a new process waits for an earlier member with the same URL to expire.
const URL_WAIT_LEASES: u32 = 3;

#[derive(Debug)]
pub(crate) struct Node {
    context: Arc<NodeContext>,
    /// Becomes true when the coordinator shuts down.
    stop: watch::Receiver<bool>,
    /// Whether this node is releasing its partitions in order to exit.
    is_leaving: bool,
    membership: Membership,
    owned: BTreeMap<Partition, OwnedPartition>,
    /// The partitions that failed here, and until when this node declines them. Other nodes may claim them meanwhile.
    backoff_until: BTreeMap<Partition, Instant>,
    /// The members in the last view.
    members: BTreeSet<NodeId>,
    /// When `members` last changed. Rebalancing waits until the membership is stable.
    members_changed_at: Instant,
    /// The UUID of the store that this node joined. It is unrelated to etcd's own cluster ID.
    cluster_id: Uuid,
    /// Each partition's thread reports its exit on this channel.
    exit_sender: mpsc::UnboundedSender<PartitionExit>,
    exit_receiver: mpsc::UnboundedReceiver<PartitionExit>,
}

impl Node {
    /// Creates a node that advertises `url` and keeps `partition_table` up to date. It does not contact etcd yet.
    pub(crate) fn new(
        config: &Config,
        id: NodeId,
        url: String,
        partition_table: Arc<PartitionTable>,
        metrics: Arc<Metrics>,
        stop: watch::Receiver<bool>,
    ) -> Result<Self, ClusterError> {
        if let Some(warning) = config.etcd.ignored_tls_warning() {
            tracing::warn!("{warning}");
        }
        let gateway = Arc::new(Gateway::new(GatewayOptions::from_config(&config.etcd))?);
        let lease_ttl = Duration::from_secs(config.etcd.lease_ttl_seconds);
        let health = Arc::new(EtcdHealth::new(gateway.clone(), url.clone(), lease_ttl));
        partition_table.set_etcd_health(health.clone());
        if let Some(cluster_metrics) = metrics.cluster() {
            cluster_metrics.set_etcd_health(health.clone());
        }
        let context = NodeContext {
            config: config.for_partition(),
            gateway,
            health,
            keys: config.etcd.prefix.clone(),
            node: id,
            url,
            partition_table,
            metrics,
        };
        let (exit_sender, exit_receiver) = mpsc::unbounded_channel();
        Ok(Self {
            context: Arc::new(context),
            stop,
            is_leaving: false,
            membership: Membership::default(),
            owned: BTreeMap::new(),
            backoff_until: BTreeMap::new(),
            members: BTreeSet::new(),
            members_changed_at: Instant::now(),
            cluster_id: Uuid::nil(),
            exit_sender,
            exit_receiver,
        })
    }

    /// Returns the etcd client (the gateway), for reloading its certificates.
    pub(crate) fn gateway(&self) -> Arc<Gateway> {
        self.context.gateway.clone()
    }

    /// Joins the cluster and polls until shutdown. Calls `on_joined` after the first successful poll. When this returns
    /// `Ok`, all partitions are released and all their requests have a response. After an error, the caller must stop
    /// serving requests.
    pub(crate) async fn run(mut self, on_joined: impl FnOnce()) -> Result<(), ClusterError> {
        let mut stop = self.stop.clone();
        self.cluster_id = tokio::select! {
            cluster_id = self.join() => cluster_id?,
            () = wait_for_stop(&mut stop) => return Ok(()),
        };
        // Dropping the set ends the tasks.
        let mut maintenance = JoinSet::new();
        maintenance.spawn(etcd_maintenance::compact_history(self.context.clone()));
        maintenance.spawn(etcd_maintenance::monitor_members(self.context.clone()));
        let interval = poll_interval(self.context.lease_ttl());
        let mut on_joined = Some(on_joined);
        loop {
            let poll_succeeded = self.poll().await?;
            if poll_succeeded && let Some(on_joined) = on_joined.take() {
                on_joined();
            }
            if self.is_leaving && self.owned.is_empty() {
                break;
            }
            tokio::select! {
                Some(exit) = self.exit_receiver.recv() => self.on_partition_exit(exit).await?,
                () = tokio::time::sleep(interval) => {}
                () = wait_for_stop(&mut stop), if !self.is_leaving => self.is_leaving = true,
            }
        }
        self.membership.leave(&self.context).await;
        Ok(())
    }

    /// Finds the store in etcd, or creates it, and returns its ID. Waits for as long as etcd is unavailable.
    async fn join(&self) -> Result<Uuid, ClusterError> {
        let NodeContext { gateway, keys, config, .. } = self.context.as_ref();
        loop {
            // Wait until enough etcd endpoints respond and agree on which etcd cluster they belong to.
            match gateway.discover(keys, self.context.poll_timeout()).await {
                Err(ClusterError::Etcd(error)) => self.report_waiting(&error),
                discovered => break discovered?,
            }
        }
        // Fencing depends on conditional writes, and a proxy in front of etcd may ignore their conditions. Test that
        // with a condition that must fail.
        self.retry_on_timeout(|| ProbeCompares(keys.clone())).await?;
        // Create the store's metadata record if it is missing. If another node created it, its settings must match.
        let configured = config.etcd.partitions;
        let meta_if_new = Meta { cluster_id: Uuid::new_v4(), partitions: configured, state: ClusterState::Ready };
        let Meta { partitions: found, state, cluster_id } =
            self.retry_on_timeout(|| BootstrapCluster::new(keys.clone(), meta_if_new)).await?.record;
        if found != configured {
            return Err(ClusterError::Partitions { keys: keys.clone(), found, configured });
        }
        check_cluster_state(state)?;
        self.wait_until_url_is_free().await?;
        Ok(cluster_id)
    }

    fn report_waiting(&self, error: &MachineError) {
        self.context.health.record_failure(error);
        tracing::warn!(%error, "waiting for etcd");
    }

    /// Waits until no member advertises this node's URL. A crashed predecessor stays a member until its lease expires,
    /// and requests for the two would reach the same address.
    async fn wait_until_url_is_free(&self) -> Result<(), ClusterError> {
        let started = Instant::now();
        loop {
            let view = self.retry_on_timeout(|| ReadView::new(self.context.keys.clone())).await?;
            if !view.members.values().any(|member| member.url == self.context.url) {
                return Ok(());
            }
            if started.elapsed() >= self.context.lease_ttl() * URL_WAIT_LEASES {
                return Err(ClusterError::UrlTaken(self.context.url.clone()));
            }
            tokio::time::sleep(poll_interval(self.context.lease_ttl())).await;
        }
    }

    /// Runs an exchange with etcd, and starts it over whenever it times out. A `Machine` describes the requests of one
    /// exchange, and `drive` sends them.
    async fn retry_on_timeout<M: Machine>(&self, new_exchange: impl Fn() -> M) -> Result<M::Done, MachineError> {
        loop {
            match self.context.gateway.drive(new_exchange(), self.context.poll_timeout()).await {
                Err(error @ MachineError::TimedOut { .. }) => self.report_waiting(&error),
                result => return result,
            }
        }
    }

    /// Runs one poll, and returns whether etcd responded. The node keeps its partitions while etcd is unavailable. That
    /// is safe, because claims decide ownership and etcd checks them on every write.
    async fn poll(&mut self) -> Result<bool, ClusterError> {
        let view = match self.renew_and_read_view().await {
            Ok(view) => Arc::new(view),
            // `Restored` means that etcd has lost acknowledged writes.
            Err(PollError::Txn(MachineError::Restored(problem))) => return Err(self.halt(problem).await),
            Err(error) => {
                let is_first_failure = self.context.health.record_failure(&error);
                if is_first_failure {
                    tracing::warn!(%error, "etcd is unavailable; keeping the current partitions and retrying");
                }
                // The cause may be that etcd was restored under a new etcd cluster ID, which the etcd client rejects.
                // Switch to that ID, so that the next poll can detect the lost writes.
                self.context.gateway.follow_replacement_cluster();
                return Ok(false);
            }
        };
        self.check_same_store(&view)?;
        self.context.health.record_success();
        check_cluster_state(view.meta.record.state)?;
        if !view.members.contains_key(&self.context.node) {
            // The lease has expired and removed the member key. The next poll registers again.
            self.membership.forget_lease();
        }
        self.context.partition_table.record_observation(self.context.node, view.clone(), self.context.lease_ttl());
        self.update_ownership(&view).await;
        // While etcd is near its storage quota, the partitions reject new transactions.
        let is_low_on_space = self.context.health.has_condition(Condition::Quota);
        for owned in self.owned.values() {
            owned.status.set_low_on_space(is_low_on_space);
        }
        Ok(true)
    }

    /// Fails if etcd holds a different store than the one that this node joined.
    fn check_same_store(&self, view: &View) -> Result<(), ClusterError> {
        let found = view.meta.record.cluster_id;
        if found == self.cluster_id { Ok(()) } else { Err(ClusterError::Replaced { expected: self.cluster_id, found }) }
    }

    async fn renew_and_read_view(&mut self) -> Result<View, PollError> {
        // A shutdown ends the local partitions directly, possibly before `run` has seen the signal. Check it here, so
        // that this poll does not claim them again.
        if *self.stop.borrow() {
            self.is_leaving = true;
        }
        let now = Instant::now();
        self.backoff_until.retain(|_, until| *until > now);
        let member = Member {
            url: self.context.url.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_leaving: self.is_leaving,
            // Announce the partitions that this node declines, so that other nodes claim them.
            declined: self.backoff_until.keys().copied().collect(),
        };
        self.membership.renew(&self.context, member).await?;
        Ok(self.context.gateway.drive(ReadView::new(self.context.keys.clone()), self.context.poll_timeout()).await?)
    }

    /// Stops the partitions that another node has taken over, and makes the changes that [`assign`] decides.
    async fn update_ownership(&mut self, view: &Arc<View>) {
        for (partition, owned) in &self.owned {
            if owned.is_superseded(*partition, view) {
                stop_serving(&self.context, *partition);
            }
        }
        let members: BTreeSet<_> = view.members.keys().copied().collect();
        if self.members != members {
            self.members = members;
            self.members_changed_at = Instant::now();
        }
        let rebalance_delay = Duration::from_secs(self.context.config.etcd.rebalance_delay_seconds);
        // `busy` lists the partitions that have a thread here. `is_stable` allows rebalancing.
        let local = LocalNode {
            node: self.context.node,
            busy: &self.owned.keys().copied().collect(),
            loading: self.owned.values().filter(|owned| !owned.is_serving()).count(),
            is_stable: self.members_changed_at.elapsed() >= rebalance_delay,
        };
        for change in assign(view, &local) {
            match change {
                OwnershipChange::Claim(partition) => self.start_partition(partition, view),
                // The partition's thread releases the claim when it ends.
                OwnershipChange::Release(partition) if self.owned.contains_key(&partition) => {
                    stop_serving(&self.context, partition)
                }
                OwnershipChange::Release(partition) => self.release_stray_claim(partition, view).await,
            }
        }
    }

    fn start_partition(&mut self, partition: Partition, view: &Arc<View>) {
        match OwnedPartition::start(&self.context, partition, view, self.exit_sender.clone()) {
            Ok(owned) => {
                self.owned.insert(partition, owned);
            }
            Err(error) => {
                tracing::error!(%partition, %error, "cannot start a thread for the partition");
                self.backoff_until.insert(partition, Instant::now() + BACKOFF_AFTER_FAILURE);
            }
        }
    }

    /// Releases a claim that names this node, although it does not run the partition. That happens when the response to
    /// a claim is lost, or a release does not reach etcd.
    async fn release_stray_claim(&self, partition: Partition, view: &View) {
        let Some(claim) = view.claims.get(&partition).cloned() else { return };
        // A release rewrites the claim. The random nonce makes the new value unique.
        let nonce = LoadNonce::new(Uuid::new_v4());
        let release = ReleasePartition::from_view(self.context.keys.clone(), partition, claim, nonce);
        // If this fails, the next poll sees the claim again and retries.
        let _ = self.context.gateway.drive(release, self.context.poll_timeout()).await;
    }

    /// Handles the end of a partition's thread. If the partition failed while this node owned it, this node declines to
    /// claim it again for a while.
    async fn on_partition_exit(&mut self, exit: PartitionExit) -> Result<(), ClusterError> {
        let PartitionExit { partition, was_claimed, result } = exit;
        self.owned.remove(&partition);
        if let Err(failure) = &result
            && was_claimed
            && let Some(cluster_metrics) = self.context.metrics.cluster()
        {
            cluster_metrics.record_partition_failure(failure_kind(failure));
        }
        let backoff = match result {
            Ok(()) => {
                tracing::info!(%partition, "released");
                return Ok(());
            }
            Err(failure) if failure.is_lost_writes() => return Err(self.halt(&failure.to_string()).await),
            // Usually another node claimed the partition first.
            Err(failure) if !was_claimed => {
                tracing::debug!(%partition, %failure, "not claimed");
                return Ok(());
            }
            Err(failure) if failure.is_lost_ownership() => {
                tracing::warn!(%partition, error = %failure, "another coordinator has taken over the partition");
                return Ok(());
            }
            Err(failure) => {
                tracing::error!(%partition, %failure, "released the partition after a failure");
                let was_load_rejected = matches!(failure, Failure::Load(_)) && !failure.is_io_error();
                if was_load_rejected { BACKOFF_AFTER_REJECTED_LOAD } else { BACKOFF_AFTER_FAILURE }
            }
        };
        self.backoff_until.insert(partition, Instant::now() + backoff);
        Ok(())
    }

    /// Marks the cluster as halted after etcd has lost acknowledged writes, so that no node serves the stale data.
    /// Returns the error with which this node exits.
    async fn halt(&self, problem: &str) -> ClusterError {
        tracing::error!(problem, "etcd has lost acknowledged writes; halting the cluster");
        // This blocks the partitions' etcd client, and returns a separate one for writing the halt.
        let gateway = self.context.gateway.quarantine();
        let keys = &self.context.keys;
        let timeout = self.context.poll_timeout();
        let record_halt = async {
            let view = gateway.drive(ReadView::new(keys.clone()), timeout).await?;
            // If etcd holds a different store, that one has lost nothing and must keep running.
            self.check_same_store(&view)?;
            Ok(gateway.drive(SetState::new(keys.clone(), view.meta, ClusterState::Halted), timeout).await?)
        };
        match record_halt.await {
            Ok(_) => {}
            Err(replaced @ ClusterError::Replaced { .. }) => return replaced,
            Err(error) => tracing::error!(%error, "cannot record the halt in etcd; stop the other coordinators"),
        }
        ClusterError::Halted
    }
}

fn failure_kind(failure: &Failure) -> PartitionFailure {
    match failure {
        _ if failure.is_lost_ownership() => PartitionFailure::LostOwnership,
        Failure::Load(_) => PartitionFailure::Load,
        _ => PartitionFailure::Other,
    }
}

/// Waits for the shutdown signal. A dropped sender counts as one, because it could never signal later.
async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}
