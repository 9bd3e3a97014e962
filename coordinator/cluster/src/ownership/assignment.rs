//! Decides which partitions a node takes or gives up. A *member* is a node whose etcd lease is alive.
//!
//! The cluster has no leader. Each node polls etcd for a [`View`], a snapshot of the members and the claims, and
//! applies the same two rules to it:
//!
//! 1. Each free partition goes to the member that owns the fewest.
//! 2. If no partition is free and the membership is stable, the member that owns the most releases one, if that
//!    improves the balance. Rule 1 then reassigns it.
//!
//! Nodes with equal views reach the same result. Nodes with different views may both try to take a partition, but the
//! claim is written with a compare-and-swap, so only one succeeds.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    limits::MAX_LOADS_AT_ONCE,
    membership::View,
    partition::{Partition, fnv1a},
    schema::{ClaimState, ClusterState, Member, NodeId},
};

/// The state of the node that calls [`assign`].
#[derive(Debug, Clone)]
pub struct LocalNode<'a> {
    /// The node's id.
    pub node: NodeId,
    /// Every partition that the node is claiming, loading from etcd, serving or releasing.
    pub busy: &'a BTreeSet<Partition>,
    /// How many of those it is claiming or loading.
    pub loading: usize,
    /// Whether the membership has been stable for `rebalance_delay_seconds`.
    pub is_stable: bool,
}

/// A change of ownership that the local node must start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnershipChange {
    /// Claim this partition with [`ClaimPartition`](super::ClaimPartition).
    Claim(Partition),
    /// Finish the write to this partition that is in progress, then free it with
    /// [`ReleasePartition`](super::ReleasePartition). If the partition is not in [`LocalNode::busy`], the node has no
    /// copy of its claim any more, and must use the one in the view.
    Release(Partition),
}

/// Returns the claims and releases that the local node must start, given its latest view of the cluster.
pub fn assign(view: &View, local: &LocalNode<'_>) -> Vec<OwnershipChange> {
    if view.meta.record.state != ClusterState::Ready {
        return Vec::new();
    }
    let Some(member) = view.members.get(&local.node) else { return Vec::new() };
    // A node that is shutting down releases everything, and claims nothing.
    if member.is_leaving {
        return local.busy.iter().copied().map(OwnershipChange::Release).collect();
    }

    // This node may have stopped serving a partition without its release reaching etcd. The claim then still names this
    // node, and no other node takes the partition while this node is a member. Release it again.
    let is_abandoned =
        |partition: &Partition| owner_of(view, *partition) == Some(local.node) && !local.busy.contains(partition);
    let mut changes: Vec<_> = view.claims.keys().copied().filter(is_abandoned).map(OwnershipChange::Release).collect();

    let distribution = Distribution::new(view);
    if distribution.free.is_empty() {
        // Waiting for a stable membership avoids needless moves while nodes restart.
        if local.is_stable
            && let Some(partition) = distribution.partition_to_rebalance(view, local.node)
        {
            changes.push(OwnershipChange::Release(partition));
        }
        return changes;
    }

    // Claim this node's share. Each claim is followed by a load of the partition, so only a few may run at once.
    let max_new_claims = MAX_LOADS_AT_ONCE.saturating_sub(local.loading);
    let claims = distribution
        .assign_free_partitions(view)
        .into_iter()
        .filter(|(partition, assignee)| *assignee == local.node && !local.busy.contains(partition))
        .map(|(partition, _)| OwnershipChange::Claim(partition));
    changes.extend(claims.take(max_new_claims));
    changes
}

/// Returns the member that owns a partition.
///
/// Returns `None` if the partition is free: it was never claimed, it was released, or its owner is no longer a member.
pub fn owner_of(view: &View, partition: Partition) -> Option<NodeId> {
    let claim = &view.claims.get(&partition)?.record;
    // A released claim still names its last owner, but its `state` is `Free` instead of `Held`.
    let is_owned = claim.state == ClaimState::Held && view.members.contains_key(&claim.node);
    is_owned.then_some(claim.node)
}

struct Distribution {
    /// The number of partitions that each member owns. Members that are leaving are omitted.
    owned_counts: BTreeMap<NodeId, usize>,
    /// The partitions without an owner, in ascending order.
    free: Vec<Partition>,
}

impl Distribution {
    fn new(view: &View) -> Self {
        let staying = view.members.iter().filter(|(_, member)| !member.is_leaving);
        let mut distribution = Self { owned_counts: staying.map(|(node, _)| (*node, 0)).collect(), free: Vec::new() };
        for partition in view.meta.record.partitions.all() {
            match owner_of(view, partition) {
                Some(node) => distribution.increment(node),
                None => distribution.free.push(partition),
            }
        }
        distribution
    }

    fn increment(&mut self, node: NodeId) {
        if let Some(count) = self.owned_counts.get_mut(&node) {
            *count += 1;
        }
    }

    /// Finds the member that would get `partition` if it were free. Returns how many partitions it owns, and its id.
    ///
    /// That is the member with the fewest partitions, excluding members that recently failed to serve this one.
    fn best_candidate(&self, members: &BTreeMap<NodeId, Member>, partition: Partition) -> Option<(usize, NodeId)> {
        // `declined` lists the partitions that the member recently failed to serve.
        let accepts = |node: &NodeId| members.get(node).is_some_and(|member| !member.declined.contains(&partition));
        let candidates = self.owned_counts.iter().filter(|(node, _)| accepts(node));
        // A hash breaks ties, so that every node makes the same choice and no node is always preferred.
        let tie_breaker =
            |node: &NodeId| fnv1a(&[node.as_bytes(), partition.number().to_le_bytes().as_slice()].concat());
        candidates.map(|(node, count)| (*count, *node)).min_by_key(|(count, node)| (*count, tie_breaker(node), *node))
    }

    /// Assigns the free partitions to members, in ascending order. A partition that no member accepts is omitted.
    fn assign_free_partitions(mut self, view: &View) -> Vec<(Partition, NodeId)> {
        let mut assignments = Vec::new();
        for partition in std::mem::take(&mut self.free) {
            if let Some((_, node)) = self.best_candidate(&view.members, partition) {
                self.increment(node);
                assignments.push((partition, node));
            }
        }
        assignments
    }

    /// Returns a partition that `node` should release to improve the balance, if any.
    ///
    /// The member that would get it must own at least two fewer. A move turns the counts 5 and 3 into 4 and 4, but
    /// would turn 5 and 4 into 4 and 5, and the partition would move back.
    ///
    /// Of the members with the most partitions, only the one with the lowest id releases one, so that one partition
    /// moves at a time.
    fn partition_to_rebalance(&self, view: &View, node: NodeId) -> Option<Partition> {
        let max_count = *self.owned_counts.values().max()?;
        let (busiest, _) = self.owned_counts.iter().find(|(_, count)| **count == max_count)?;
        if *busiest != node {
            return None;
        }
        let improves_balance = |partition: &Partition| {
            owner_of(view, *partition) == Some(node)
                && self.best_candidate(&view.members, *partition).is_some_and(|(count, _)| count + 2 <= max_count)
        };
        view.claims.keys().copied().find(improves_balance)
    }
}
