//! Faults that a correct cluster must survive: an unreliable network, crashes, pauses, expired leases and a restored
//! etcd.
//!
//! The simulation has coordinator *nodes*, which keep their state in etcd, and *users*, which send them requests and
//! record the responses in a history. A node holds an etcd lease while it is alive, and takes a partition by writing a
//! *claim*, the etcd value that names the partition's owner.
//!
//! A run ends with a *final phase*, in which no new faults occur and the cluster must recover.

use ratified_cluster::{
    etcd::{Op, Revision},
    partition::Partitions,
};

use crate::{
    invariants::History,
    model::{
        node::keys,
        request::Cluster,
        simulation::{NODES, Simulation, USERS},
        task::{EtcdResponse, TaskKind},
        user::User,
    },
};

/// The etcd revision (its global write counter) at which the empty cluster was created. No restore goes back further.
const BOOTSTRAP_REVISION: Revision = Revision(2);

impl Simulation {
    /// Restores etcd to a revision shortly before the latest claim of a random partition.
    ///
    /// Nodes, users and the history start over, as they would after an operator has accepted the loss. Appends that the
    /// old nodes had sent can still reach etcd, and must be rejected.
    pub(crate) fn restore_etcd(&mut self) {
        let partitions: Vec<_> = Partitions::new(2).unwrap().all().collect();
        let partition = partitions[self.rng.below(partitions.len())];
        // `mod_revision` is the revision at which the claim was last written.
        let Some(claim_revision) = self.etcd.mod_revision(&keys().claim(partition)) else { return };
        // Go back 3 to 8 revisions, which is about as many writes as the new nodes make before they claim the
        // partition. The new claim may then get the same revision as the old one. If fencing wrongly compared the
        // claim's revision instead of its value, etcd would then accept the old owner's delayed appends.
        let target = claim_revision.0.saturating_sub(3 + self.rng.below(6) as u64);
        let Some(leases) = self.etcd.restore(Revision(target.max(BOOTSTRAP_REVISION.0))) else { return };
        // The restore brings back the leases of old nodes. `self.leases` is keyed by node number, and these get their
        // lease id as a stand-in. `inject_fault` expires each lease whose key is not a running node's number.
        self.leases = leases.into_iter().map(|lease| (lease.0 as u128, lease)).collect();
        // Of the old nodes' requests, keep only the appends, and deliver them late.
        self.delayed.append(&mut self.in_flight);
        self.delayed.retain(|request| request.kind == TaskKind::Append);
        // Replace all nodes and users.
        self.cluster = Cluster::default();
        for _ in 0..NODES {
            self.start_node();
        }
        self.users = USERS.map(User::new).into();
        self.history = History::default();
    }

    /// Delivers a random request to etcd. The network may lose, delay or duplicate the request, or lose the response.
    pub(crate) fn deliver_message(&mut self) {
        // In 6% of the calls, deliver a request that was delayed earlier.
        if !self.delayed.is_empty() && self.rng.chance_per_mille(60) {
            let request = self.delayed.swap_remove(self.rng.below(self.delayed.len()));
            // The sender never gets the response to a delayed request.
            drop(self.apply_to_etcd(&request));
            return;
        }
        if self.in_flight.is_empty() {
            return;
        }
        let request = self.in_flight.swap_remove(self.rng.below(self.in_flight.len()));
        // 4% of the requests do not arrive now.
        if self.network_fails(40) {
            // Delay half of these requests, and lose the others.
            if self.rng.chance_per_mille(500) {
                self.delayed.push(request);
            }
            return;
        }
        let is_write = request.txn.then.iter().any(|op| !matches!(op, Op::Range { .. }));
        if is_write && self.network_fails(200) {
            // Duplicate 20% of the writes. The copy arrives later.
            self.delayed.push(request.clone());
        }
        let result = self.apply_to_etcd(&request);
        if self.network_fails(60) {
            // Lose 6% of the responses, although etcd has executed the request.
            return;
        }
        if let Some(node) = self.cluster.nodes.get_mut(&request.node) {
            node.etcd_responses.push(EtcdResponse { task_id: request.task_id, request_id: request.request_id, result });
        }
    }

    /// Returns `true` with a probability of `per_mille` in 1000, but never in the final phase.
    fn network_fails(&mut self, per_mille: u64) -> bool {
        !self.is_final_phase && self.rng.chance_per_mille(per_mille)
    }

    /// Injects a random fault, or lets the cluster recover from an earlier one.
    pub(crate) fn inject_fault(&mut self) {
        let Some(node_number) = self.random_node() else { return };
        // A node that has crashed, but whose lease has not expired yet.
        let crashed_node = self.leases.keys().find(|number| !self.cluster.nodes.contains_key(*number)).copied();
        match self.rng.below(10) {
            // The lease of a crashed node expires.
            0..=2 => {
                if let Some(crashed_node) = crashed_node {
                    self.expire_lease_of(crashed_node);
                }
            }
            // etcd discards its old revisions. A node that is reading a partition at one of them must start over.
            3 => {
                let kept_revisions = self.rng.below(30) as u64;
                self.etcd.compact(Revision(self.etcd.revision().0.saturating_sub(kept_revisions)));
            }
            4..=6 => self.resume_paused_nodes(),
            // The remaining faults disrupt a running node, so the final phase omits them.
            _ if self.is_final_phase => {}
            // The node crashes, and a new one starts.
            7 => {
                self.cluster.nodes.remove(&node_number);
                self.start_node();
            }
            // The node keeps running but loses its lease, as after a long pause or a network partition.
            8 => self.expire_lease_of(node_number),
            // The node pauses, and takes no steps until it is resumed.
            _ => {
                if let Some(node) = self.cluster.nodes.get_mut(&node_number) {
                    node.is_paused = true;
                }
            }
        }
    }

    pub(crate) fn resume_paused_nodes(&mut self) {
        for node in self.cluster.nodes.values_mut() {
            node.is_paused = false;
        }
    }

    fn expire_lease_of(&mut self, node_number: u128) {
        if let Some(lease) = self.leases.remove(&node_number) {
            self.etcd.expire_lease(lease);
        }
    }
}
