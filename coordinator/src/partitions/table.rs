//! Where the requests of each partition go: the table that the HTTP side asks, and that whoever serves a partition keeps up.

use std::{
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ratified_cluster::{NodeId, Partition, Partitions, View, assign::holder};
use ratified_core::LoadHistory;
use ratified_protocol::Code;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::store_headers::Signature;
use crate::{
    store::{StoreStatus, etcd::Health},
    writer::{Inbox, Queued},
};

/// How long a call is left to what is known without etcd, where that is not heard.
const MOMENT: Duration = Duration::from_millis(250);

/// A partition that is served by this process.
#[derive(Debug)]
pub(crate) struct Open {
    /// Where its requests go.
    pub(crate) inbox: Arc<Inbox>,
    /// Which store it is, and which load of it.
    pub(crate) history: LoadHistory,
    /// The same, as answers say it.
    pub(crate) signature: Option<Signature>,
    /// Whether another process can take the store unnoticed.
    pub(crate) is_shared: bool,
}

/// What becomes of a request for a partition.
#[derive(Debug, Clone)]
pub(crate) enum Door {
    /// Nobody serves it in this process.
    Away,
    /// What is stored is being read back.
    Loading,
    /// It is carried out.
    Open(Arc<Open>),
    /// It is refused with this code for as long as the process lives; who had served it, if anybody had.
    Ended(Code, Option<Arc<Open>>),
}

#[derive(Debug)]
struct Slot {
    door: Door,
    /// Who keeps the door.
    tenancy: u64,
}

/// The cluster as this node has seen it last: a hint where else a partition may be served, never a proof.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    /// This node.
    pub(crate) node: NodeId,
    /// What it has seen.
    pub(crate) view: Arc<View>,
    /// How often it has looked.
    pub(crate) looks: u64,
    /// Until when it keeps its lease if it hears nothing more.
    until: Instant,
}

/// The doors of all partitions.
#[derive(Debug)]
pub(crate) struct Doors {
    partitions: Partitions,
    /// Changes with each look, and with each door.
    seen: watch::Sender<Option<Seen>>,
    slots: Vec<watch::Sender<Slot>>,
    tenancies: AtomicU64,
    /// What waits for all partitions that are served here.
    queued: Arc<Queued>,
    /// Set if the store is in etcd.
    health: OnceLock<Arc<Health>>,
    /// Set if the store is not in etcd.
    status: OnceLock<Arc<StoreStatus>>,
}

/// The right to say what becomes of the requests of a partition. It ends with the next one: what an earlier tenant of the
/// same partition says late concerns nobody (KAFKA-18137).
#[derive(Debug)]
pub(crate) struct Tenancy {
    doors: Arc<Doors>,
    partition: Partition,
    number: u64,
}

impl Open {
    /// Requests go to this inbox.
    pub(crate) fn new(inbox: Arc<Inbox>, history: LoadHistory) -> Self {
        Self { signature: Signature::of(&history), inbox, history, is_shared: false }
    }

    /// Whether another process can take the store unnoticed.
    pub(crate) fn shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }
}

impl Door {
    /// Who serves the partition, or had served it to its end.
    pub(crate) fn open(&self) -> Option<&Arc<Open>> {
        match self {
            Self::Open(open) | Self::Ended(_, Some(open)) => Some(open),
            Self::Away | Self::Loading | Self::Ended(_, None) => None,
        }
    }
}

impl Doors {
    /// So many, none of them served.
    pub(crate) fn new(partitions: Partitions) -> Arc<Self> {
        let away = |_| watch::Sender::new(Slot { door: Door::Away, tenancy: 0 });
        let (slots, tenancies) = (partitions.all().map(away).collect(), AtomicU64::new(1));
        let (seen, queued) = (watch::Sender::new(None), Arc::default());
        Arc::new(Self { partitions, seen, slots, tenancies, queued, health: OnceLock::new(), status: OnceLock::new() })
    }

    pub(crate) fn follow(&self, health: Arc<Health>) {
        self.health.get_or_init(|| health);
    }

    pub(crate) fn follow_store(&self, status: Arc<StoreStatus>) {
        self.status.get_or_init(|| status);
    }

    /// The reason the store keeps this coordinator from serving, if it does.
    pub(crate) fn unavailable(&self) -> Option<String> {
        self.health.get().map_or_else(|| self.status.get()?.outage(), |health| health.unavailable())
    }

    /// Current problems of the store, each with its remedy.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.health.get().map_or_else(|| self.unavailable().into_iter().collect(), |health| health.warnings())
    }

    /// The error detail for a request that [`lose_touch`](Self::lose_touch) has ended.
    pub(crate) fn outage_detail(&self) -> String {
        let cause = self.unavailable().unwrap_or_else(|| "etcd is unavailable".to_owned());
        format!("{cause}. The request may have been applied; retry it, on another coordinator if possible")
    }

    /// Notes what this node has seen of its cluster, whose leases live for so long.
    pub(crate) fn see(&self, node: NodeId, view: Arc<View>, lease_ttl: Duration) {
        let until = Instant::now() + lease_ttl;
        self.seen.send_modify(|seen| {
            let looks = seen.as_ref().map_or(0, |seen| seen.looks) + 1;
            *seen = Some(Seen { node, view, looks, until });
        });
    }

    /// The cluster as this node has seen it last; nothing for a store that is no cluster's, or before the first look.
    pub(crate) fn seen(&self) -> Option<Seen> {
        self.seen.borrow().clone()
    }

    /// What [`seen`](Self::seen) gives, for whoever waits until it, or a door, is another.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Seen>> {
        self.seen.subscribe()
    }

    /// Returns when a call that begins now is not to be waited for any more, because this node has heard nothing of its cluster
    /// for as long as its lease lives: others may have what it serves. What needs no etcd is answered by then.
    pub(crate) async fn lose_touch(&self) {
        let mut until = Instant::now() + MOMENT;
        loop {
            sleep_until(until).await;
            match self.seen() {
                Some(seen) if seen.until <= Instant::now() => return,
                Some(seen) => until = seen.until,
                // There is no cluster.
                None => pending().await,
            }
        }
    }

    /// Where another node is reached that has the partition, as far as this one has seen.
    pub(crate) fn owner_url(&self, partition: Partition) -> Option<String> {
        let Seen { node, view, .. } = self.seen()?;
        let owner = holder(&view, partition).filter(|holder| *holder != node)?;
        view.members.get(&owner).map(|member| member.url.clone())
    }

    /// How many partitions there are.
    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// What becomes of a request for this partition now.
    pub(crate) fn at(&self, partition: Partition) -> Door {
        self.slot(partition).map_or(Door::Away, |slot| slot.borrow().door.clone())
    }

    /// All of them, in order.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Partition, Door)> + '_ {
        self.partitions.all().map(|partition| (partition, self.at(partition)))
    }

    /// Takes a door for a tenant that begins to load; whoever had it has lost it.
    pub(crate) fn enter(self: &Arc<Self>, partition: Partition) -> Tenancy {
        let number = self.tenancies.fetch_add(1, Ordering::Relaxed);
        if let Some(slot) = self.slot(partition) {
            slot.send_modify(|slot| {
                slot.tenancy = number;
                if !matches!(slot.door, Door::Ended(..)) {
                    slot.door = Door::Loading;
                }
            });
            self.seen.send_modify(|_| {});
        }
        Tenancy { doors: self.clone(), partition, number }
    }

    /// Ends all of them, for as long as the process lives. Only the first call counts.
    pub(crate) fn close(&self, code: Code) {
        for slot in &self.slots {
            slot.send_if_modified(|slot| {
                if matches!(slot.door, Door::Ended(..)) {
                    return false;
                }
                let open = slot.door.open().cloned();
                if let Some(open) = &open {
                    open.inbox.close(code);
                }
                slot.door = Door::Ended(code, open);
                true
            });
        }
        self.seen.send_modify(|_| {});
    }

    fn slot(&self, partition: Partition) -> Option<&watch::Sender<Slot>> {
        self.slots.get(usize::from(partition.number()))
    }
}

impl Tenancy {
    /// What waits for all partitions of the process.
    pub(crate) fn queued(&self) -> Arc<Queued> {
        self.doors.queued.clone()
    }

    /// Of which partition it is.
    pub(crate) fn partition(&self) -> Partition {
        self.partition
    }

    /// The load is done: requests go to this inbox from now on. It is closed at once if all doors are.
    pub(crate) fn open(&self, open: Open) {
        let open = Arc::new(open);
        self.change(|door| match door {
            Door::Ended(code, was) => {
                open.inbox.close(*code);
                was.get_or_insert_with(|| open.clone());
            }
            door => *door = Door::Open(open.clone()),
        });
    }

    fn change(&self, change: impl FnOnce(&mut Door)) {
        let Some(slot) = self.doors.slot(self.partition) else { return };
        slot.send_if_modified(|slot| {
            let is_ours = slot.tenancy == self.number;
            if is_ours {
                change(&mut slot.door);
            }
            is_ours
        });
        self.doors.seen.send_modify(|_| {});
    }
}

/// Nobody serves the partition here any more.
impl Drop for Tenancy {
    fn drop(&mut self) {
        self.change(|door| {
            if !matches!(door, Door::Ended(..)) {
                *door = Door::Away;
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
    use crate::{clock::SystemClock, writer::Refused};

    fn open() -> Open {
        let inbox = Arc::new(Inbox::new(Arc::new(SystemClock::new()), 10, 1000));
        Open::new(inbox, LoadHistory::new(Uuid::nil(), 1, LoadNonce::new(Uuid::nil())))
    }

    /// What becomes of a request.
    fn ask(doors: &Doors) -> &'static str {
        match doors.at(Partition::FIRST) {
            Door::Away => "away",
            Door::Loading => "loading",
            Door::Ended(Code::ShuttingDown, _) => "ended",
            Door::Ended(..) => "ended otherwise",
            Door::Open(open) => {
                let request = Request::Txns {
                    filter: TxnFilter::default(),
                    visible: ratified_protocol::NameSet::all(),
                    page: Default::default(),
                };
                match open.inbox.submit(request, 0) {
                    Ok(_) => "taken",
                    Err(Refused::Closed(_)) => "closed",
                    Err(_) => "full",
                }
            }
        }
    }

    #[test]
    fn what_an_earlier_tenant_says_late_concerns_nobody() {
        let doors = Doors::new(Partitions::ONE);
        assert_eq!(ask(&doors), "away");
        let first = doors.enter(Partition::FIRST);
        assert_eq!(ask(&doors), "loading");
        first.open(open());
        assert_eq!(ask(&doors), "taken");
        let second = doors.enter(Partition::FIRST);
        assert_eq!(ask(&doors), "loading");
        first.open(open());
        drop(first);
        assert_eq!(ask(&doors), "loading");
        second.open(open());
        assert_eq!(ask(&doors), "taken");
        drop(second);
        assert_eq!(ask(&doors), "away");
    }

    #[test]
    fn doors_that_are_closed_stay_closed_and_so_does_what_opens_later() {
        let doors = Doors::new(Partitions::ONE);
        let tenancy = doors.enter(Partition::FIRST);
        doors.close(Code::ShuttingDown);
        doors.close(Code::StorageUnavailable);
        assert_eq!(ask(&doors), "ended");
        let late = open();
        let inbox = late.inbox.clone();
        tenancy.open(late);
        assert!(inbox.take(crate::writer::Room { requests: 1, bytes: 1 }).stop, "its writer ends");
        drop(tenancy);
        assert_eq!(ask(&doors), "ended");
        let _next = doors.enter(Partition::FIRST);
        assert_eq!(ask(&doors), "ended");
    }
}
