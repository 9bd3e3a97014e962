//! Faults that a correct cluster must survive: an unreliable network, crashes, pauses, expired leases and a restored
//! etcd.

use ratified_cluster::{
    Partitions,
    etcd::{Op, Revision},
};

use crate::{
    invariants::Known,
    model::{
        node::keys,
        request::Floor,
        simulation::{NODES, USERS, World},
        task::Work,
        user::User,
    },
    rng::Rng,
};

/// The revision at which the cluster was made.
const FOUNDED: Revision = Revision(2);

impl World {
    /// etcd is put back to what was shortly before a partition was claimed, and everybody begins anew, as after an operator has
    /// accepted that. What coordinators that nobody had stopped were writing may still come.
    pub(crate) fn restore(&mut self) {
        let partitions: Vec<_> = Partitions::new(2).unwrap().all().collect();
        let partition = partitions[self.rng.below(partitions.len())];
        let Some(claimed) = self.etcd.modified(&keys().claim(partition)) else { return };
        // About as many revisions as it takes until new coordinators claim it.
        let to = claimed.0.saturating_sub(3 + self.rng.below(6) as u64);
        let Some(leases) = self.etcd.restore(Revision(to.max(FOUNDED.0))) else { return };
        // Their coordinators are gone.
        self.leases = leases.into_iter().map(|lease| (lease.0 as u128, lease)).collect();
        self.late.append(&mut self.wire);
        self.late.retain(|message| message.work == Work::Append);
        self.floor = Floor::default();
        (0..NODES).for_each(|_| self.start());
        (self.users, self.known) = (USERS.map(User::new).into(), Known::default());
    }

    /// etcd gets a request; not always the oldest, not always once, and not always with an answer.
    pub(crate) fn deliver(&mut self) {
        let is_end = self.is_end;
        let luck = |rng: &mut Rng, in_a_thousand| !is_end && rng.happens(in_a_thousand);
        if !self.late.is_empty() && self.rng.happens(60) {
            let late = self.late.swap_remove(self.rng.below(self.late.len()));
            drop(self.carry_out(&late));
            return;
        }
        if self.wire.is_empty() {
            return;
        }
        let message = self.wire.swap_remove(self.rng.below(self.wire.len()));
        if luck(&mut self.rng, 40) {
            // It is lost, or comes when nobody expects it.
            if self.rng.happens(500) {
                self.late.push(message);
            }
            return;
        }
        let writes = message.txn.then.iter().any(|op| !matches!(op, Op::Range { .. }));
        if writes && luck(&mut self.rng, 200) {
            self.late.push(message.clone());
        }
        let answer = self.carry_out(&message);
        if luck(&mut self.rng, 60) {
            return;
        }
        if let Some(node) = self.floor.nodes.get_mut(&message.node) {
            node.answers.push((message.task, message.number, answer));
        }
    }

    pub(crate) fn trouble(&mut self) {
        let Some(number) = self.any_node() else { return };
        let dead = self.leases.keys().find(|number| !self.floor.nodes.contains_key(*number)).copied();
        match self.rng.below(10) {
            0..=2 => {
                if let Some(lease) = dead.and_then(|number| self.leases.remove(&number)) {
                    self.etcd.expire(lease);
                }
            }
            3 => {
                let back = self.rng.below(30) as u64;
                self.etcd.compact(Revision(self.etcd.revision().0.saturating_sub(back)));
            }
            4..=6 => self.floor.nodes.values_mut().for_each(|node| node.is_paused = false),
            _ if self.is_end => {}
            7 => {
                self.floor.nodes.remove(&number);
                self.start();
            }
            // One that is paused, or cut off, for longer than its lease.
            8 => {
                if let Some(lease) = self.leases.remove(&number) {
                    self.etcd.expire(lease);
                }
            }
            _ => {
                if let Some(node) = self.floor.nodes.get_mut(&number) {
                    node.is_paused = true;
                }
            }
        }
    }
}
