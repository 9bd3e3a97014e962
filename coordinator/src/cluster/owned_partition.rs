//! One partition on this node, from its claim to its release.
//!
//! A *claim* is a value in etcd that names the partition's owner. It contains a *load number* (`load_count`), which
//! rises with each new owner like a Raft term. Every write is conditional on the claim being unchanged, which fences
//! earlier owners. Each partition runs on its own thread:
//!
//! 1. Register in the partition table, which routes requests.
//! 2. Claim, load and serve the partition until it is stopped or fails (`partitions/run.rs`).
//! 3. Release the claim, unless another node has taken over.
//! 4. Report the result to the polling loop (`node.rs`), which decides which partitions this node owns.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use ratified_cluster::{
    membership::View,
    ownership::{FencingToken, ReleasePartition},
    partition::Partition,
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

/// The log target. It differs from this module's path, and must stay as it is because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::cluster::tenant";

/// A partition that this node is claiming, loading, serving or releasing. It lasts for one claim. The next claim gets a
/// new thread, queue and store, so that no state carries over (KAFKA-16352).
#[derive(Debug)]
pub(super) struct OwnedPartition {
    /// Set by the store once the claim has succeeded.
    fencing_token: Arc<OnceLock<FencingToken>>,
    is_serving: Arc<AtomicBool>,
    /// The store's status, in which the node sets the low-space flag when etcd nears its quota.
    pub(super) status: Arc<StoreStatus>,
}

/// The last message of a partition's thread. The thread has already tried to release the claim.
#[derive(Debug)]
pub(super) struct PartitionExit {
    pub(super) partition: Partition,
    /// Whether the claim had succeeded.
    pub(super) was_claimed: bool,
    pub(super) result: Result<(), Failure>,
}

impl OwnedPartition {
    /// Starts a thread that claims and serves a partition that has no owner in `view`.
    pub(super) fn start(
        context: &Arc<NodeContext>,
        partition: Partition,
        view: &Arc<View>,
        exit_sender: UnboundedSender<PartitionExit>,
    ) -> io::Result<Self> {
        let claim_request = ClaimRequest {
            keys: context.keys.clone(),
            view: view.clone(),
            partition,
            node: context.node,
            url: context.url.clone(),
        };
        let store = EtcdStore::new(context.gateway.clone(), Handle::current(), context.store_options(), claim_request);
        // `token_slot` returns the slot in which the store will put its fencing token, a copy of the successful claim.
        let owned = Self { fencing_token: store.token_slot(), is_serving: Arc::default(), status: store.status() };
        let fencing_token = owned.fencing_token.clone();
        let is_serving = owned.is_serving.clone();
        let context = context.clone();
        let runtime = Handle::current();
        let thread = thread::Builder::new().name(format!("ratified-{partition}"));
        thread.spawn(move || {
            let registration = context.partition_table.register(partition);
            let on_serving = || is_serving.store(true, Ordering::Relaxed);
            let result = run_partition(&context.config, Box::new(store), &registration, &context.metrics, on_serving);
            // Stop routing requests here before another node can claim the partition.
            drop(registration);
            if let Some(token) = fencing_token.get()
                && !result.as_ref().is_err_and(Failure::is_lost_ownership)
            {
                runtime.block_on(release(&context, token.clone()));
            }
            // Sending fails if the polling loop has already ended.
            let _ = exit_sender.send(PartitionExit { partition, was_claimed: fencing_token.get().is_some(), result });
        })?;
        Ok(owned)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    /// Returns whether `view` shows a newer claim on the partition than this one.
    pub(super) fn is_superseded(&self, partition: Partition, view: &View) -> bool {
        // The view may be older than this claim, so a different claim is not enough. Its load number must be higher.
        let observed_load = view.claims.get(&partition).map_or(0, |claim| claim.record.load_count);
        self.fencing_token.get().is_some_and(|token| token.claim().load_count < observed_load)
    }
}

/// Closes the partition's request queue, so that its thread finishes the current batch of writes and exits. This does
/// nothing while the partition is loading, so the polling loop calls it again later.
pub(super) fn stop_serving(context: &NodeContext, partition: Partition) {
    if let Some(serving) = context.partition_table.route(partition).partition() {
        serving.inbox.close(Code::ShuttingDown);
    }
}

/// Releases the claim, so that another node can take the partition without waiting for this node's lease to expire.
async fn release(context: &NodeContext, token: FencingToken) {
    let partition = token.partition();
    // A release rewrites the claim. The random nonce makes the new value unique.
    let release = ReleasePartition::new(token, LoadNonce::new(Uuid::new_v4()));
    if let Err(error) = context.gateway.drive(release, context.poll_timeout()).await {
        tracing::warn!(target: LOG_TARGET, %partition, %error, "the partition could not be released");
    }
}
