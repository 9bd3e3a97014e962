//! Faults that a correct cluster must survive: an unreliable network, crashes, pauses, expired leases and a restored
//! etcd.

use ratified_cluster::{
    Partitions,
    etcd::{Op, Revision},
};

use crate::{
    invariants::History,
    model::{
        node::keys,
        request::Cluster,
        simulation::{NODES, Simulation, USERS},
        task::TaskKind,
        user::User,
    },
    rng::Rng,
};

/// The revision at which the cluster was made.
const BOOTSTRAP_REVISION: Revision = Revision(2);

impl Simulation {
    /// etcd is put back to what was shortly before a partition was claimed, and everybody begins anew, as after an operator has
    /// accepted that. What coordinators that nobody had stopped were writing may still come.
    pub(crate) fn restore_etcd(&mut self) {
        let partitions: Vec<_> = Partitions::new(2).unwrap().all().collect();
        let partition = partitions[self.rng.below(partitions.len())];
        let Some(claimed) = self.etcd.mod_revision(&keys().claim(partition)) else { return };
        // About as many revisions as it takes until new coordinators claim it.
        let to = claimed.0.saturating_sub(3 + self.rng.below(6) as u64);
        let Some(leases) = self.etcd.restore(Revision(to.max(BOOTSTRAP_REVISION.0))) else { return };
        // Their coordinators are gone.
        self.leases = leases.into_iter().map(|lease| (lease.0 as u128, lease)).collect();
        self.delayed.append(&mut self.in_flight);
        self.delayed.retain(|message| message.kind == TaskKind::Append);
        self.cluster = Cluster::default();
        (0..NODES).for_each(|_| self.start_node());
        (self.users, self.history) = (USERS.map(User::new).into(), History::default());
    }

    /// etcd gets a request; not always the oldest, not always once, and not always with an answer.
    pub(crate) fn deliver_message(&mut self) {
        let is_end = self.is_final_phase;
        let luck = |rng: &mut Rng, in_a_thousand| !is_end && rng.chance_per_mille(in_a_thousand);
        if !self.delayed.is_empty() && self.rng.chance_per_mille(60) {
            let late = self.delayed.swap_remove(self.rng.below(self.delayed.len()));
            drop(self.apply_to_etcd(&late));
            return;
        }
        if self.in_flight.is_empty() {
            return;
        }
        let message = self.in_flight.swap_remove(self.rng.below(self.in_flight.len()));
        if luck(&mut self.rng, 40) {
            // It is lost, or comes when nobody expects it.
            if self.rng.chance_per_mille(500) {
                self.delayed.push(message);
            }
            return;
        }
        let writes = message.txn.then.iter().any(|op| !matches!(op, Op::Range { .. }));
        if writes && luck(&mut self.rng, 200) {
            self.delayed.push(message.clone());
        }
        let answer = self.apply_to_etcd(&message);
        if luck(&mut self.rng, 60) {
            return;
        }
        if let Some(node) = self.cluster.nodes.get_mut(&message.node) {
            node.etcd_responses.push((message.task, message.request_id, answer));
        }
    }

    pub(crate) fn inject_fault(&mut self) {
        let Some(number) = self.random_node() else { return };
        let dead = self.leases.keys().find(|number| !self.cluster.nodes.contains_key(*number)).copied();
        match self.rng.below(10) {
            0..=2 => {
                if let Some(lease) = dead.and_then(|number| self.leases.remove(&number)) {
                    self.etcd.expire_lease(lease);
                }
            }
            3 => {
                let back = self.rng.below(30) as u64;
                self.etcd.compact(Revision(self.etcd.revision().0.saturating_sub(back)));
            }
            4..=6 => self.cluster.nodes.values_mut().for_each(|node| node.is_paused = false),
            _ if self.is_final_phase => {}
            7 => {
                self.cluster.nodes.remove(&number);
                self.start_node();
            }
            // One that is paused, or cut off, for longer than its lease.
            8 => {
                if let Some(lease) = self.leases.remove(&number) {
                    self.etcd.expire_lease(lease);
                }
            }
            _ => {
                if let Some(node) = self.cluster.nodes.get_mut(&number) {
                    node.is_paused = true;
                }
            }
        }
    }
}
