//! The partition table, which routes each request to the partition of the data that it concerns.
//!
//! For each partition, the table has a *route*: whether this process serves the partition, and if so through which
//! request queue (*inbox*). The HTTP layer reads it for every request. A partition's thread updates its route through a
//! [`RouteRegistration`]: from `NotLocal` to `Loading`, to `Serving`, and back. When the coordinator stops or fails,
//! every route becomes `Closed` for good.
//!
//! In a cluster, the table also holds this node's latest view of the members and owners, for forwarding requests.

use std::{
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified_cluster::{
    membership::View,
    ownership::owner_of,
    partition::{Partition, Partitions},
    schema::NodeId,
};
use ratified_core::LoadHistory;
use ratified_protocol::Code;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::store_headers::StoreHeaders;
use crate::{
    store::{StoreStatus, etcd::EtcdHealth},
    writer::{Inbox, QueueUsage},
};

/// How long a request may still run after contact with etcd is lost. A request that needs no etcd finishes by then.
const LOST_CONTACT_GRACE: Duration = Duration::from_millis(250);

/// A partition that this process has loaded.
#[derive(Debug)]
pub(crate) struct ServingPartition {
    pub(crate) inbox: Arc<Inbox>,
    /// The store's id and its *loads*: this start on the store, and the earlier ones. A request names the last load
    /// that its client saw, which reveals a store that was rolled back.
    pub(crate) history: LoadHistory,
    /// The store's id and current load, as response headers.
    pub(crate) store_headers: Option<StoreHeaders>,
    /// Whether another process can take over the store unnoticed.
    pub(crate) is_shared: bool,
}

/// How this process handles a request for a partition.
#[derive(Debug, Clone)]
pub(crate) enum PartitionRoute {
    /// This process does not serve the partition.
    NotLocal,
    /// This process is loading the partition from its store.
    Loading,
    /// The request goes to this partition's inbox.
    Serving(Arc<ServingPartition>),
    /// The coordinator has stopped or failed, and rejects the request with this code. The second field is the partition
    /// that it had loaded, if any.
    Closed(Code, Option<Arc<ServingPartition>>),
}

#[derive(Debug)]
struct Slot {
    route: PartitionRoute,
    /// The id of the only [`RouteRegistration`] that may change the route; 0 before the first.
    registration_id: u64,
}

/// This node's latest view of the cluster. It may be stale, so it only suggests where to forward a request.
#[derive(Debug, Clone)]
pub(crate) struct ClusterObservation {
    pub(crate) node: NodeId,
    /// The members and the partitions' owners.
    pub(crate) view: Arc<View>,
    /// The number of successful polls of etcd so far.
    pub(crate) poll_count: u64,
    /// One lease TTL after the poll. Without a newer poll by then, other nodes may have taken over.
    expires_at: Instant,
}

/// The routes of all partitions, and the health of their store.
#[derive(Debug)]
pub(crate) struct PartitionTable {
    partitions: Partitions,
    /// Notifies its subscribers after each poll of the cluster, and also after each change of a route.
    observation: watch::Sender<Option<ClusterObservation>>,
    /// The entries, by partition number.
    slots: Vec<watch::Sender<Slot>>,
    next_registration_id: AtomicU64,
    /// The total of queued requests, which the inboxes of all local partitions share.
    queue_usage: Arc<QueueUsage>,
    /// The memory that all local partitions count against `max_transaction_bytes`.
    memory_bytes: Arc<AtomicU64>,
    /// Set if the store is in etcd.
    etcd_health: OnceLock<Arc<EtcdHealth>>,
    /// Set if the store is not in etcd.
    store_status: OnceLock<Arc<StoreStatus>>,
}

/// The permission to set one partition's route. A newer registration for the partition revokes it, so that a late
/// update from an earlier run cannot affect the current one (KAFKA-18137). Dropping it sets the route to `NotLocal`.
#[derive(Debug)]
pub(crate) struct RouteRegistration {
    table: Arc<PartitionTable>,
    partition: Partition,
    id: u64,
}

impl ServingPartition {
    pub(crate) fn new(inbox: Arc<Inbox>, history: LoadHistory) -> Self {
        Self { store_headers: StoreHeaders::new(&history), inbox, history, is_shared: false }
    }

    pub(crate) fn with_shared_store(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }
}

impl PartitionRoute {
    /// Returns the loaded partition, even if the route has been closed since.
    pub(crate) fn partition(&self) -> Option<&Arc<ServingPartition>> {
        match self {
            Self::Serving(serving) | Self::Closed(_, Some(serving)) => Some(serving),
            Self::NotLocal | Self::Loading | Self::Closed(_, None) => None,
        }
    }
}

impl PartitionTable {
    pub(crate) fn new(partitions: Partitions) -> Arc<Self> {
        let empty_slot = |_| watch::Sender::new(Slot { route: PartitionRoute::NotLocal, registration_id: 0 });
        Arc::new(Self {
            partitions,
            observation: watch::Sender::new(None),
            slots: partitions.all().map(empty_slot).collect(),
            next_registration_id: AtomicU64::new(1),
            queue_usage: Arc::default(),
            memory_bytes: Arc::default(),
            etcd_health: OnceLock::new(),
            store_status: OnceLock::new(),
        })
    }

    pub(crate) fn set_etcd_health(&self, health: Arc<EtcdHealth>) {
        self.etcd_health.get_or_init(|| health);
    }

    pub(crate) fn set_store_status(&self, status: Arc<StoreStatus>) {
        self.store_status.get_or_init(|| status);
    }

    /// Returns why the store is unavailable; `None` if it is available.
    pub(crate) fn outage(&self) -> Option<String> {
        match self.etcd_health.get() {
            Some(health) => health.outage(),
            None => self.store_status.get()?.outage(),
        }
    }

    /// Returns the store's current problems, each with its remedy.
    pub(crate) fn warnings(&self) -> Vec<String> {
        match self.etcd_health.get() {
            Some(health) => health.warnings(),
            None => self.outage().into_iter().collect(),
        }
    }

    /// Returns the error detail for a request that [`Self::wait_for_lost_contact`] has ended.
    pub(crate) fn outage_detail(&self) -> String {
        let cause = self.outage().unwrap_or_else(|| "etcd is unavailable".to_owned());
        format!("{cause}. The request may have been applied; retry it, on another coordinator if possible")
    }

    /// Records the view from a successful poll of etcd, and notifies the subscribers.
    pub(crate) fn record_observation(&self, node: NodeId, view: Arc<View>, lease_ttl: Duration) {
        let expires_at = Instant::now() + lease_ttl;
        self.observation.send_modify(|observation| {
            let poll_count = observation.as_ref().map_or(0, |previous| previous.poll_count) + 1;
            *observation = Some(ClusterObservation { node, view, poll_count, expires_at });
        });
    }

    /// Returns the latest view of the cluster; `None` without a cluster, or before the first poll.
    pub(crate) fn observation(&self) -> Option<ClusterObservation> {
        self.observation.borrow().clone()
    }

    /// Returns a receiver of [`Self::observation`]. It is also notified when a route changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<ClusterObservation>> {
        self.observation.subscribe()
    }

    /// Returns once no poll of etcd has succeeded for a lease TTL. Other nodes may then own this node's partitions.
    ///
    /// A request waits for this alongside its result, to fail early. This never returns within `LOST_CONTACT_GRACE`.
    pub(crate) async fn wait_for_lost_contact(&self) {
        let mut next_check = Instant::now() + LOST_CONTACT_GRACE;
        loop {
            sleep_until(next_check).await;
            match self.observation() {
                Some(observation) if observation.expires_at <= Instant::now() => return,
                Some(observation) => next_check = observation.expires_at,
                // There is no cluster to lose contact with.
                None => pending().await,
            }
        }
    }

    /// Returns the URL of the partition's owner in the latest view; `None` if it has no owner or this node owns it.
    pub(crate) fn owner_url(&self, partition: Partition) -> Option<String> {
        let ClusterObservation { node, view, .. } = self.observation()?;
        let owner = owner_of(&view, partition).filter(|owner| *owner != node)?;
        view.members.get(&owner).map(|member| member.url.clone())
    }

    /// Returns the number of partitions.
    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions
    }

    pub(crate) fn route(&self, partition: Partition) -> PartitionRoute {
        self.slot(partition).map_or(PartitionRoute::NotLocal, |slot| slot.borrow().route.clone())
    }

    /// Returns each partition with its route, in the order of their numbers.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (Partition, PartitionRoute)> + '_ {
        self.partitions.all().map(|partition| (partition, self.route(partition)))
    }

    /// Marks the partition as loading, unless the table is closed, and revokes its previous registration.
    pub(crate) fn register(self: &Arc<Self>, partition: Partition) -> RouteRegistration {
        let id = self.next_registration_id.fetch_add(1, Ordering::Relaxed);
        if let Some(slot) = self.slot(partition) {
            slot.send_modify(|slot| {
                slot.registration_id = id;
                if !matches!(slot.route, PartitionRoute::Closed(..)) {
                    slot.route = PartitionRoute::Loading;
                }
            });
            self.notify_subscribers();
        }
        RouteRegistration { table: self.clone(), partition, id }
    }

    /// Closes every route and inbox for good, which stops the writers. A later call does not change the code.
    pub(crate) fn close(&self, code: Code) {
        for slot in &self.slots {
            slot.send_if_modified(|slot| {
                if matches!(slot.route, PartitionRoute::Closed(..)) {
                    return false;
                }
                let serving = slot.route.partition().cloned();
                if let Some(serving) = &serving {
                    serving.inbox.close(code);
                }
                slot.route = PartitionRoute::Closed(code, serving);
                true
            });
        }
        self.notify_subscribers();
    }

    /// Wakes the requests that wait for a route to change.
    fn notify_subscribers(&self) {
        // This changes nothing. It is called only because it notifies the channel's subscribers.
        self.observation.send_modify(|_| {});
    }

    fn slot(&self, partition: Partition) -> Option<&watch::Sender<Slot>> {
        self.slots.get(usize::from(partition.number()))
    }
}

impl RouteRegistration {
    /// Returns the process-wide total of queued requests, for the partition's inbox to share.
    pub(crate) fn queue_usage(&self) -> Arc<QueueUsage> {
        self.table.queue_usage.clone()
    }

    /// Returns the process-wide memory of transactions and payloads, for the partition's writer to share.
    pub(crate) fn memory_bytes(&self) -> Arc<AtomicU64> {
        self.table.memory_bytes.clone()
    }

    pub(crate) fn partition(&self) -> Partition {
        self.partition
    }

    /// Routes requests to the loaded partition. If the table was closed during the load, closes its inbox instead.
    pub(crate) fn start_serving(&self, serving: ServingPartition) {
        let serving = Arc::new(serving);
        self.update_route(|route| match route {
            PartitionRoute::Closed(code, last_served) => {
                serving.inbox.close(*code);
                last_served.get_or_insert_with(|| serving.clone());
            }
            route => *route = PartitionRoute::Serving(serving.clone()),
        });
    }

    /// Applies `update` to the route, unless a newer registration has revoked this one.
    fn update_route(&self, update: impl FnOnce(&mut PartitionRoute)) {
        let Some(slot) = self.table.slot(self.partition) else { return };
        slot.send_if_modified(|slot| {
            let is_current = slot.registration_id == self.id;
            if is_current {
                update(&mut slot.route);
            }
            is_current
        });
        self.table.notify_subscribers();
    }
}

impl Drop for RouteRegistration {
    fn drop(&mut self) {
        self.update_route(|route| {
            if !matches!(route, PartitionRoute::Closed(..)) {
                *route = PartitionRoute::NotLocal;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use ratified_core::{Request, TxnFilter};
    use ratified_protocol::LoadNonce;
    use uuid::Uuid;

    use super::*;
    use crate::{clock::SystemClock, writer::SubmitError};

    fn loaded_partition() -> ServingPartition {
        let inbox = Arc::new(Inbox::new(Arc::new(SystemClock::new()), 10, 1000));
        ServingPartition::new(inbox, LoadHistory::new(Uuid::nil(), 1, LoadNonce::new(Uuid::nil())))
    }

    /// Routes a request to the first partition, and describes the result. `away` means that the partition is not local,
    /// `taken` that its inbox accepted the request, and `ended` that the route was closed for shutdown.
    fn send_request(table: &PartitionTable) -> &'static str {
        match table.route(Partition::FIRST) {
            PartitionRoute::NotLocal => "away",
            PartitionRoute::Loading => "loading",
            PartitionRoute::Closed(Code::ShuttingDown, _) => "ended",
            PartitionRoute::Closed(..) => "ended otherwise",
            PartitionRoute::Serving(serving) => {
                let request = Request::Txns {
                    filter: TxnFilter::default(),
                    visible: ratified_protocol::NameSet::all(),
                    page: Default::default(),
                };
                match serving.inbox.submit(request, 0) {
                    Ok(_) => "taken",
                    Err(SubmitError::Closed(_)) => "closed",
                    Err(_) => "full",
                }
            }
        }
    }

    #[test]
    fn revoked_registration_cannot_change_the_route() {
        let table = PartitionTable::new(Partitions::ONE);
        assert_eq!(send_request(&table), "away");
        let first = table.register(Partition::FIRST);
        assert_eq!(send_request(&table), "loading");
        first.start_serving(loaded_partition());
        assert_eq!(send_request(&table), "taken");
        // A second registration revokes the first, whose update and drop then have no effect.
        let second = table.register(Partition::FIRST);
        assert_eq!(send_request(&table), "loading");
        first.start_serving(loaded_partition());
        drop(first);
        assert_eq!(send_request(&table), "loading");
        second.start_serving(loaded_partition());
        assert_eq!(send_request(&table), "taken");
        drop(second);
        assert_eq!(send_request(&table), "away");
    }

    #[test]
    fn closed_table_stays_closed_and_stops_a_partition_that_loads_later() {
        let table = PartitionTable::new(Partitions::ONE);
        let registration = table.register(Partition::FIRST);
        table.close(Code::ShuttingDown);
        // The second close must not replace the code of the first.
        table.close(Code::StorageUnavailable);
        assert_eq!(send_request(&table), "ended");
        // The partition finishes loading after the close. Its writer must find the `stop` flag when it reads its inbox.
        let late = loaded_partition();
        let inbox = late.inbox.clone();
        registration.start_serving(late);
        assert!(inbox.take(crate::writer::BatchCapacity { requests: 1, bytes: 1 }).stop, "the late writer must stop");
        drop(registration);
        assert_eq!(send_request(&table), "ended");
        let _next = table.register(Partition::FIRST);
        assert_eq!(send_request(&table), "ended");
    }
}
