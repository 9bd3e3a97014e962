//! Who takes and gives up what. Every node decides it by itself from what it sees, and all come to the same; where they have
//! seen different things, the claims decide.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    limits::MAX_LOADS_AT_ONCE,
    membership::View,
    partition::{Partition, fnv1a},
    schema::{ClaimState, ClusterState, Member, NodeId},
};

/// What a node knows of itself.
#[derive(Debug, Clone)]
pub struct LocalNode<'a> {
    /// Which one it is.
    pub node: NodeId,
    /// Every partition that it claims, loads, serves or is giving up.
    pub busy: &'a BTreeSet<Partition>,
    /// How many of these it claims or loads.
    pub loading: usize,
    /// Whether the members have been the same for `rebalance_delay_seconds`.
    pub is_calm: bool,
}

/// What a node does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnershipChange {
    /// Claim this partition, see [`Claiming`](super::Claiming).
    Claim(Partition),
    /// Give this partition up, see [`Releasing`](super::Releasing): finish its batch and free it. One that the node is not busy with is
    /// freed by the claim that the view has.
    Release(Partition),
}

/// What a node does after this look at the cluster.
pub fn assign(view: &View, own: &LocalNode<'_>) -> Vec<OwnershipChange> {
    if view.meta.record.state != ClusterState::Ready {
        return Vec::new();
    }
    let Some(me) = view.members.get(&own.node) else { return Vec::new() };
    if me.is_leaving {
        return own.busy.iter().copied().map(OwnershipChange::Release).collect();
    }
    // A claim that this node made and gave up, whose release has not arrived.
    let stray = |partition: &Partition| owner_of(view, *partition) == Some(own.node) && !own.busy.contains(partition);
    let mut acts: Vec<_> = view.claims.keys().copied().filter(stray).map(OwnershipChange::Release).collect();
    let shares = Shares::new(view);
    if shares.free.is_empty() {
        acts.extend(own.is_calm.then(|| shares.surplus(view, own.node)).flatten().map(OwnershipChange::Release));
        return acts;
    }
    let room = MAX_LOADS_AT_ONCE.saturating_sub(own.loading);
    let mine = shares.deal(view).into_iter().filter(|(partition, to)| *to == own.node && !own.busy.contains(partition));
    acts.extend(mine.map(|(partition, _)| OwnershipChange::Claim(partition)).take(room));
    acts
}

/// The member that owns a partition; nothing if it is free.
pub fn owner_of(view: &View, partition: Partition) -> Option<NodeId> {
    let claim = &view.claims.get(&partition)?.record;
    Some(claim.node).filter(|node| claim.tenure == ClaimState::Held && view.members.contains_key(node))
}

/// How many partitions each member has that may take some.
struct Shares {
    held: BTreeMap<NodeId, usize>,
    free: Vec<Partition>,
}

impl Shares {
    fn new(view: &View) -> Self {
        let takers = view.members.iter().filter(|(_, member)| !member.is_leaving);
        let mut shares = Self { held: takers.map(|(node, _)| (*node, 0)).collect(), free: Vec::new() };
        for partition in view.meta.record.partitions.all() {
            match owner_of(view, partition) {
                Some(node) => shares.add(node),
                None => shares.free.push(partition),
            }
        }
        shares
    }

    fn add(&mut self, node: NodeId) {
        if let Some(held) = self.held.get_mut(&node) {
            *held += 1;
        }
    }

    /// The member that would get a free partition now: the one with the fewest that does not refuse it.
    fn taker(&self, members: &BTreeMap<NodeId, Member>, partition: Partition) -> Option<(usize, NodeId)> {
        let takes = |node: &NodeId| members.get(node).is_some_and(|member| !member.refuses.contains(&partition));
        let takers = self.held.iter().filter(|(node, _)| takes(node));
        let chance = |node: &NodeId| fnv1a(&[node.as_bytes(), partition.number().to_le_bytes().as_slice()].concat());
        takers.map(|(node, held)| (*held, *node)).min_by_key(|(held, node)| (*held, chance(node), *node))
    }

    /// Each free partition and who gets it, in order of their numbers.
    fn deal(mut self, view: &View) -> Vec<(Partition, NodeId)> {
        let mut dealt = Vec::new();
        for partition in std::mem::take(&mut self.free) {
            if let Some((_, node)) = self.taker(&view.members, partition) {
                self.add(node);
                dealt.push((partition, node));
            }
        }
        dealt
    }

    /// The partition that this member gives up for one that has at least two fewer. Only the first of the fullest does, so
    /// that one moves at a time; and only one that the other would get.
    fn surplus(&self, view: &View, node: NodeId) -> Option<Partition> {
        let most = *self.held.values().max()?;
        let (fullest, _) = self.held.iter().find(|(_, held)| **held == most)?;
        if *fullest != node {
            return None;
        }
        let moves = |partition: &Partition| {
            owner_of(view, *partition) == Some(node)
                && self.taker(&view.members, *partition).is_some_and(|(held, _)| held + 2 <= most)
        };
        view.claims.keys().copied().find(moves)
    }
}
