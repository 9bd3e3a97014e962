//! One partition that a node takes, from its claim to its release.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use ratified_cluster::{
    Partition, View,
    ownership::{FencingToken, ReleasePartition},
};
use ratified_protocol::{Code, LoadNonce};
use tokio::{runtime::Handle, sync::mpsc::UnboundedSender};
use uuid::Uuid;

use super::context::NodeContext;
use crate::{
    error::Failure,
    partitions::run_partition,
    store::{
        Store, StoreStatus,
        etcd::{ClaimRequest, EtcdStore},
    },
};

/// A partition that this node claims, loads, serves or gives up. It belongs to one claim: the next one has a thread, a queue
/// and a store of its own (KAFKA-16352).
#[derive(Debug)]
pub(super) struct OwnedPartition {
    hold: Arc<OnceLock<FencingToken>>,
    is_serving: Arc<AtomicBool>,
    /// What its store tells.
    pub(super) status: Arc<StoreStatus>,
}

/// How it went. The partition is released by then, as far as etcd could be asked.
#[derive(Debug)]
pub(super) struct PartitionExit {
    pub(super) partition: Partition,
    /// Whether the claim was made at all.
    pub(super) was_claimed: bool,
    pub(super) result: Result<(), Failure>,
}

impl OwnedPartition {
    /// Takes a partition that was free in this view.
    ///
    /// # Errors
    /// No thread can be started.
    pub(super) fn start(
        site: &Arc<NodeContext>,
        partition: Partition,
        view: &Arc<View>,
        left: UnboundedSender<PartitionExit>,
    ) -> io::Result<Self> {
        let (keys, url) = (site.keys.clone(), site.url.clone());
        let seat = ClaimRequest { keys, view: view.clone(), partition, node: site.node, url };
        let store = EtcdStore::new(site.gateway.clone(), Handle::current(), site.store_options(), seat);
        let tenant = Self { hold: store.hold(), is_serving: Arc::default(), status: store.status() };
        let (hold, is_serving) = (tenant.hold.clone(), tenant.is_serving.clone());
        let (site, runtime) = (site.clone(), Handle::current());
        let thread = thread::Builder::new().name(format!("ratified-{partition}"));
        thread.spawn(move || {
            let tenancy = site.partition_table.register(partition);
            let serving = || is_serving.store(true, Ordering::Relaxed);
            let result = run_partition(&site.config, Box::new(store), &tenancy, &site.metrics, serving);
            drop(tenancy);
            if let Some(hold) = hold.get()
                && !matches!(result, Err(Failure::LostOwnership(_)))
            {
                runtime.block_on(release(&site, hold.clone()));
            }
            // Nobody listens any more if the node has ended.
            let _ = left.send(PartitionExit { partition, was_claimed: hold.get().is_some(), result });
        })?;
        Ok(tenant)
    }

    /// Whether it has been loaded.
    pub(super) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    /// Whether another claim than this one's was seen to own the partition.
    pub(super) fn is_superseded(&self, partition: Partition, view: &View) -> bool {
        // A view may be older than the claim.
        let seen = view.claims.get(&partition).map_or(0, |claim| claim.record.loads);
        self.hold.get().is_some_and(|hold| hold.claim().loads < seen)
    }
}

/// Makes whoever serves the partition finish its batch and end; one that is still loading is asked again later.
pub(super) fn stop_serving(site: &NodeContext, partition: Partition) {
    if let Some(open) = site.partition_table.route(partition).partition() {
        open.inbox.close(Code::ShuttingDown);
    }
}

/// Lets others take the partition at once. Without it they would have to wait for the end of the lease.
async fn release(site: &NodeContext, hold: FencingToken) {
    let partition = hold.partition();
    let releasing = ReleasePartition::new(hold, LoadNonce::new(Uuid::new_v4()));
    if let Err(error) = site.gateway.drive(releasing, site.poll_timeout()).await {
        tracing::warn!(%partition, %error, "the partition could not be released");
    }
}
