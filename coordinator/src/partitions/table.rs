//! Where the requests of each partition go: the table that the HTTP side asks, and that whoever serves a partition keeps up.

use std::{
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified_cluster::{NodeId, Partition, Partitions, View, ownership::owner_of};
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

/// How long a call is left to what is known without etcd, where that is not heard.
const MOMENT: Duration = Duration::from_millis(250);

/// A partition that is served by this process.
#[derive(Debug)]
pub(crate) struct ServingPartition {
    /// Where its requests go.
    pub(crate) inbox: Arc<Inbox>,
    /// Which store it is, and which load of it.
    pub(crate) history: LoadHistory,
    /// The same, as answers say it.
    pub(crate) store_headers: Option<StoreHeaders>,
    /// Whether another process can take the store unnoticed.
    pub(crate) is_shared: bool,
}

/// What becomes of a request for a partition.
#[derive(Debug, Clone)]
pub(crate) enum PartitionRoute {
    /// Nobody serves it in this process.
    NotLocal,
    /// What is stored is being read back.
    Loading,
    /// It is carried out.
    Serving(Arc<ServingPartition>),
    /// It is refused with this code for as long as the process lives; who had served it, if anybody had.
    Closed(Code, Option<Arc<ServingPartition>>),
}

#[derive(Debug)]
struct Slot {
    door: PartitionRoute,
    /// Who keeps the door.
    tenancy: u64,
}

/// The cluster as this node has seen it last: a hint where else a partition may be served, never a proof.
#[derive(Debug, Clone)]
pub(crate) struct ClusterObservation {
    /// This node.
    pub(crate) node: NodeId,
    /// What it has seen.
    pub(crate) view: Arc<View>,
    /// How often it has looked.
    pub(crate) poll_count: u64,
    /// Until when it keeps its lease if it hears nothing more.
    until: Instant,
}

/// The doors of all partitions.
#[derive(Debug)]
pub(crate) struct PartitionTable {
    partitions: Partitions,
    /// Changes with each look, and with each door.
    observation: watch::Sender<Option<ClusterObservation>>,
    slots: Vec<watch::Sender<Slot>>,
    tenancies: AtomicU64,
    /// What waits for all partitions that are served here.
    queued: Arc<QueueUsage>,
    /// Set if the store is in etcd.
    health: OnceLock<Arc<EtcdHealth>>,
    /// Set if the store is not in etcd.
    status: OnceLock<Arc<StoreStatus>>,
}

/// The right to say what becomes of the requests of a partition. It ends with the next one: what an earlier tenant of the
/// same partition says late concerns nobody (KAFKA-18137).
#[derive(Debug)]
pub(crate) struct RouteRegistration {
    doors: Arc<PartitionTable>,
    partition: Partition,
    number: u64,
}

impl ServingPartition {
    /// Requests go to this inbox.
    pub(crate) fn new(inbox: Arc<Inbox>, history: LoadHistory) -> Self {
        Self { store_headers: StoreHeaders::new(&history), inbox, history, is_shared: false }
    }

    /// Whether another process can take the store unnoticed.
    pub(crate) fn with_shared_store(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }
}

impl PartitionRoute {
    /// Who serves the partition, or had served it to its end.
    pub(crate) fn partition(&self) -> Option<&Arc<ServingPartition>> {
        match self {
            Self::Serving(open) | Self::Closed(_, Some(open)) => Some(open),
            Self::NotLocal | Self::Loading | Self::Closed(_, None) => None,
        }
    }
}

impl PartitionTable {
    /// So many, none of them served.
    pub(crate) fn new(partitions: Partitions) -> Arc<Self> {
        let away = |_| watch::Sender::new(Slot { door: PartitionRoute::NotLocal, tenancy: 0 });
        let (slots, tenancies) = (partitions.all().map(away).collect(), AtomicU64::new(1));
        let (seen, queued) = (watch::Sender::new(None), Arc::default());
        Arc::new(Self {
            partitions,
            observation: seen,
            slots,
            tenancies,
            queued,
            health: OnceLock::new(),
            status: OnceLock::new(),
        })
    }

    pub(crate) fn set_etcd_health(&self, health: Arc<EtcdHealth>) {
        self.health.get_or_init(|| health);
    }

    pub(crate) fn set_store_status(&self, status: Arc<StoreStatus>) {
        self.status.get_or_init(|| status);
    }

    /// The reason the store keeps this coordinator from serving, if it does.
    pub(crate) fn outage(&self) -> Option<String> {
        self.health.get().map_or_else(|| self.status.get()?.outage(), |health| health.outage())
    }

    /// Current problems of the store, each with its remedy.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.health.get().map_or_else(|| self.outage().into_iter().collect(), |health| health.warnings())
    }

    /// The error detail for a request that [`Self::wait_for_lost_contact`] has ended.
    pub(crate) fn outage_detail(&self) -> String {
        let cause = self.outage().unwrap_or_else(|| "etcd is unavailable".to_owned());
        format!("{cause}. The request may have been applied; retry it, on another coordinator if possible")
    }

    /// Notes what this node has seen of its cluster, whose leases live for so long.
    pub(crate) fn record_observation(&self, node: NodeId, view: Arc<View>, lease_ttl: Duration) {
        let until = Instant::now() + lease_ttl;
        self.observation.send_modify(|seen| {
            let looks = seen.as_ref().map_or(0, |seen| seen.poll_count) + 1;
            *seen = Some(ClusterObservation { node, view, poll_count: looks, until });
        });
    }

    /// The cluster as this node has seen it last; nothing for a store that is no cluster's, or before the first look.
    pub(crate) fn observation(&self) -> Option<ClusterObservation> {
        self.observation.borrow().clone()
    }

    /// What [`Self::observation`] gives, for whoever waits until it, or a door, is another.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<ClusterObservation>> {
        self.observation.subscribe()
    }

    /// Returns when a call that begins now is not to be waited for any more, because this node has heard nothing of its cluster
    /// for as long as its lease lives: others may have what it serves. What needs no etcd is answered by then.
    pub(crate) async fn wait_for_lost_contact(&self) {
        let mut until = Instant::now() + MOMENT;
        loop {
            sleep_until(until).await;
            match self.observation() {
                Some(seen) if seen.until <= Instant::now() => return,
                Some(seen) => until = seen.until,
                // There is no cluster.
                None => pending().await,
            }
        }
    }

    /// Where another node is reached that has the partition, as far as this one has seen.
    pub(crate) fn owner_url(&self, partition: Partition) -> Option<String> {
        let ClusterObservation { node, view, .. } = self.observation()?;
        let owner = owner_of(&view, partition).filter(|holder| *holder != node)?;
        view.members.get(&owner).map(|member| member.url.clone())
    }

    /// How many partitions there are.
    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// What becomes of a request for this partition now.
    pub(crate) fn route(&self, partition: Partition) -> PartitionRoute {
        self.slot(partition).map_or(PartitionRoute::NotLocal, |slot| slot.borrow().door.clone())
    }

    /// All of them, in order.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (Partition, PartitionRoute)> + '_ {
        self.partitions.all().map(|partition| (partition, self.route(partition)))
    }

    /// Takes a door for a tenant that begins to load; whoever had it has lost it.
    pub(crate) fn register(self: &Arc<Self>, partition: Partition) -> RouteRegistration {
        let number = self.tenancies.fetch_add(1, Ordering::Relaxed);
        if let Some(slot) = self.slot(partition) {
            slot.send_modify(|slot| {
                slot.tenancy = number;
                if !matches!(slot.door, PartitionRoute::Closed(..)) {
                    slot.door = PartitionRoute::Loading;
                }
            });
            self.observation.send_modify(|_| {});
        }
        RouteRegistration { doors: self.clone(), partition, number }
    }

    /// Ends all of them, for as long as the process lives. Only the first call counts.
    pub(crate) fn close(&self, code: Code) {
        for slot in &self.slots {
            slot.send_if_modified(|slot| {
                if matches!(slot.door, PartitionRoute::Closed(..)) {
                    return false;
                }
                let open = slot.door.partition().cloned();
                if let Some(open) = &open {
                    open.inbox.close(code);
                }
                slot.door = PartitionRoute::Closed(code, open);
                true
            });
        }
        self.observation.send_modify(|_| {});
    }

    fn slot(&self, partition: Partition) -> Option<&watch::Sender<Slot>> {
        self.slots.get(usize::from(partition.number()))
    }
}

impl RouteRegistration {
    /// What waits for all partitions of the process.
    pub(crate) fn queue_usage(&self) -> Arc<QueueUsage> {
        self.doors.queued.clone()
    }

    /// Of which partition it is.
    pub(crate) fn partition(&self) -> Partition {
        self.partition
    }

    /// The load is done: requests go to this inbox from now on. It is closed at once if all doors are.
    pub(crate) fn start_serving(&self, open: ServingPartition) {
        let open = Arc::new(open);
        self.change(|door| match door {
            PartitionRoute::Closed(code, was) => {
                open.inbox.close(*code);
                was.get_or_insert_with(|| open.clone());
            }
            door => *door = PartitionRoute::Serving(open.clone()),
        });
    }

    fn change(&self, change: impl FnOnce(&mut PartitionRoute)) {
        let Some(slot) = self.doors.slot(self.partition) else { return };
        slot.send_if_modified(|slot| {
            let is_ours = slot.tenancy == self.number;
            if is_ours {
                change(&mut slot.door);
            }
            is_ours
        });
        self.doors.observation.send_modify(|_| {});
    }
}

/// Nobody serves the partition here any more.
impl Drop for RouteRegistration {
    fn drop(&mut self) {
        self.change(|door| {
            if !matches!(door, PartitionRoute::Closed(..)) {
                *door = PartitionRoute::NotLocal;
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

    fn open() -> ServingPartition {
        let inbox = Arc::new(Inbox::new(Arc::new(SystemClock::new()), 10, 1000));
        ServingPartition::new(inbox, LoadHistory::new(Uuid::nil(), 1, LoadNonce::new(Uuid::nil())))
    }

    /// What becomes of a request.
    fn ask(doors: &PartitionTable) -> &'static str {
        match doors.route(Partition::FIRST) {
            PartitionRoute::NotLocal => "away",
            PartitionRoute::Loading => "loading",
            PartitionRoute::Closed(Code::ShuttingDown, _) => "ended",
            PartitionRoute::Closed(..) => "ended otherwise",
            PartitionRoute::Serving(open) => {
                let request = Request::Txns {
                    filter: TxnFilter::default(),
                    visible: ratified_protocol::NameSet::all(),
                    page: Default::default(),
                };
                match open.inbox.submit(request, 0) {
                    Ok(_) => "taken",
                    Err(SubmitError::Closed(_)) => "closed",
                    Err(_) => "full",
                }
            }
        }
    }

    #[test]
    fn what_an_earlier_tenant_says_late_concerns_nobody() {
        let doors = PartitionTable::new(Partitions::ONE);
        assert_eq!(ask(&doors), "away");
        let first = doors.register(Partition::FIRST);
        assert_eq!(ask(&doors), "loading");
        first.start_serving(open());
        assert_eq!(ask(&doors), "taken");
        let second = doors.register(Partition::FIRST);
        assert_eq!(ask(&doors), "loading");
        first.start_serving(open());
        drop(first);
        assert_eq!(ask(&doors), "loading");
        second.start_serving(open());
        assert_eq!(ask(&doors), "taken");
        drop(second);
        assert_eq!(ask(&doors), "away");
    }

    #[test]
    fn doors_that_are_closed_stay_closed_and_so_does_what_opens_later() {
        let doors = PartitionTable::new(Partitions::ONE);
        let tenancy = doors.register(Partition::FIRST);
        doors.close(Code::ShuttingDown);
        doors.close(Code::StorageUnavailable);
        assert_eq!(ask(&doors), "ended");
        let late = open();
        let inbox = late.inbox.clone();
        tenancy.start_serving(late);
        assert!(inbox.take(crate::writer::BatchCapacity { requests: 1, bytes: 1 }).stop, "its writer ends");
        drop(tenancy);
        assert_eq!(ask(&doors), "ended");
        let _next = doors.register(Partition::FIRST);
        assert_eq!(ask(&doors), "ended");
    }
}
