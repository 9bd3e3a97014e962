//! Everything together, one event after the other.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ratified_cluster::{
    Partitions,
    etcd::{Answer, Compare, LeaseId, Op, Txn},
    membership::Founding,
    schema::{ClusterState, Member, Meta, Record},
};
use ratified_etcd_model::Etcd;
use uuid::Uuid;

use super::{
    node::{Node, keys},
    request::Floor,
    task::Message,
    user::{Role, User},
};
use crate::{faults::Fault, invariants::Known, rng::Rng};

/// Events with trouble, and most events without it until everything is well.
const TROUBLED: u32 = 5000;
const QUIET: u32 = 20_000;
pub(crate) const NODES: usize = 3;
/// In one of so many seeds etcd is restored.
const RESTORES: u64 = 4;
pub(crate) const USERS: [Role; 6] =
    [Role::Client, Role::Client, Role::Client, Role::Client, Role::Participant, Role::Lister];

pub(crate) struct World {
    fault: Option<Fault>,
    pub(crate) rng: Rng,
    now: Duration,
    pub(crate) etcd: Etcd,
    pub(crate) floor: Floor,
    /// Of each node that lives or has died, if it has not run out.
    pub(crate) leases: BTreeMap<u128, LeaseId>,
    drawn: u128,
    pub(crate) wire: Vec<Message>,
    /// Requests that etcd gets a second time, much later.
    pub(crate) late: Vec<Message>,
    pub(crate) users: Vec<User>,
    pub(crate) known: Known,
    pub(crate) is_end: bool,
}

impl World {
    /// Lives through a seed.
    ///
    /// # Errors
    /// What cannot be.
    pub(crate) fn run(seed: u64, fault: Option<Fault>) -> Result<(), String> {
        let mut world = Self::new(seed, fault);
        // Not drawn by the world: those that restore nothing are the same without it.
        let restores = seed % RESTORES == RESTORES - 1 || fault == Some(Fault::ComparesRevision);
        let restored_at = restores.then(|| Rng::new(!seed).below(TROUBLED as usize) as u32);
        for tick in 0..TROUBLED {
            if restored_at == Some(tick) {
                world.restore();
            }
            world.tick()?;
        }
        world.is_end = true;
        world.known.begin_checks();
        world.floor.nodes.values_mut().for_each(|node| node.is_paused = false);
        for _ in 0..QUIET {
            world.tick()?;
            if world.known.is_complete() {
                return Ok(());
            }
        }
        Err(format!("it does not come to rest: {}", world.known.missing()))
    }

    fn new(seed: u64, fault: Option<Fault>) -> Self {
        let mut etcd = Etcd::default();
        let partitions = Partitions::new(2).unwrap();
        let meta = Meta { cluster_id: Uuid::from_u128(9), partitions, state: ClusterState::Ready };
        etcd.run(Founding::new(keys(), meta)).unwrap();
        let mut world = Self {
            fault,
            rng: Rng::new(seed),
            now: Duration::ZERO,
            etcd,
            floor: Floor::default(),
            leases: BTreeMap::new(),
            drawn: 0,
            wire: Vec::new(),
            late: Vec::new(),
            users: USERS.map(User::new).into(),
            known: Known::default(),
            is_end: false,
        };
        (0..NODES).for_each(|_| world.start());
        world
    }

    pub(crate) fn start(&mut self) {
        self.drawn += 1;
        let node = Node::new(self.drawn, Partitions::new(2).unwrap(), self.fault);
        self.floor.nodes.insert(node.number, node);
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += Duration::from_millis(1);
        match self.rng.below(1000) {
            0..=299 => self.act(),
            300..=749 => {
                self.deliver();
                Ok(())
            }
            750..=984 => self.use_it(),
            _ => {
                self.trouble();
                Ok(())
            }
        }
    }

    pub(crate) fn any_node(&mut self) -> Option<u128> {
        let place = self.rng.below(self.floor.nodes.len());
        self.floor.nodes.keys().nth(place).copied()
    }

    fn act(&mut self) -> Result<(), String> {
        let Some(number) = self.any_node() else { return Ok(()) };
        let Some(node) = self.floor.nodes.get_mut(&number).filter(|node| !node.is_paused) else { return Ok(()) };
        if std::mem::take(&mut node.wants_lease) {
            let member =
                Member { url: node.url.clone(), version: "1".to_owned(), is_leaving: false, refuses: BTreeSet::new() };
            let key = keys().member(node.id());
            self.drawn += 1;
            let lease = LeaseId(self.drawn as i64);
            self.etcd.grant(lease);
            let put = Op::Put { key, value: member.encode(), lease: Some(lease) };
            self.etcd.txn(&Txn { then: vec![put], ..Txn::default() }).unwrap();
            self.leases.insert(number, lease);
        }
        self.wire.extend(node.act(self.now, &mut self.rng)?);
        for (ticket, told, from) in std::mem::take(&mut node.replies) {
            self.floor.replies.insert(ticket, (told, from));
        }
        Ok(())
    }

    pub(crate) fn carry_out(&mut self, message: &Message) -> Result<Answer, ratified_cluster::etcd::Fault> {
        let mut txn = message.txn.clone();
        if let Some((partition, at)) = message.claimed.filter(|_| self.fault == Some(Fault::ComparesRevision)) {
            let claim = keys().claim(partition);
            txn.compares.retain(|compare| !matches!(compare, Compare::Equals(key, _) if *key == claim));
            if self.etcd.modified(&claim) != Some(at) {
                // There is no such key.
                txn.compares.push(Compare::Present(keys().all().from));
            }
        }
        self.etcd.txn(&txn)
    }

    /// Somebody asks, or hears.
    fn use_it(&mut self) -> Result<(), String> {
        let at = self.rng.below(self.users.len());
        if self.users[at].request().is_none() {
            let Some(number) = self.any_node() else { return Ok(()) };
            self.users[at].ask(&self.floor.nodes[&number], &mut self.rng, &self.known, self.now, self.is_end);
        }
        let Some(request) = self.users[at].request() else { return Ok(()) };
        request.go(&mut self.floor, self.now, self.fault)?;
        let Some(answer) = request.answer(self.fault, self.rng.below(2)) else { return Ok(()) };
        self.users[at].take(answer, &mut self.known)
    }
}
