//! Everything together, one event after the other.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ratified_cluster::{
    Partitions,
    etcd::{Compare, LeaseId, Op, Txn, TxnResponse},
    membership::BootstrapCluster,
    schema::{ClusterState, Member, Meta, Record},
};
use ratified_etcd_model::Etcd;
use uuid::Uuid;

use super::{
    node::{Node, keys},
    request::Cluster,
    task::EtcdRequest,
    user::{Role, User},
};
use crate::{faults::Defect, invariants::History, rng::Rng};

/// Events with trouble, and most events without it until everything is well.
const FAULTY_TICKS: u32 = 5000;
const MAX_FINAL_TICKS: u32 = 20_000;
pub(crate) const NODES: usize = 3;
/// In one of so many seeds etcd is restored.
const RESTORE_EVERY: u64 = 4;
pub(crate) const USERS: [Role; 6] =
    [Role::Client, Role::Client, Role::Client, Role::Client, Role::Participant, Role::Lister];

pub(crate) struct Simulation {
    defect: Option<Defect>,
    pub(crate) rng: Rng,
    now: Duration,
    pub(crate) etcd: Etcd,
    pub(crate) cluster: Cluster,
    /// Of each node that lives or has died, if it has not run out.
    pub(crate) leases: BTreeMap<u128, LeaseId>,
    last_id: u128,
    pub(crate) in_flight: Vec<EtcdRequest>,
    /// Requests that etcd gets a second time, much later.
    pub(crate) delayed: Vec<EtcdRequest>,
    pub(crate) users: Vec<User>,
    pub(crate) history: History,
    pub(crate) is_final_phase: bool,
}

impl Simulation {
    /// Lives through a seed.
    ///
    /// # Errors
    /// What cannot be.
    pub(crate) fn run(seed: u64, fault: Option<Defect>) -> Result<(), String> {
        let mut world = Self::new(seed, fault);
        // Not drawn by the world: those that restore nothing are the same without it.
        let restores = seed % RESTORE_EVERY == RESTORE_EVERY - 1 || fault == Some(Defect::ComparesRevision);
        let restored_at = restores.then(|| Rng::new(!seed).below(FAULTY_TICKS as usize) as u32);
        for tick in 0..FAULTY_TICKS {
            if restored_at == Some(tick) {
                world.restore_etcd();
            }
            world.tick()?;
        }
        world.is_final_phase = true;
        world.history.begin_final_checks();
        world.cluster.nodes.values_mut().for_each(|node| node.is_paused = false);
        for _ in 0..MAX_FINAL_TICKS {
            world.tick()?;
            if world.history.is_complete() {
                return Ok(());
            }
        }
        Err(format!("it does not come to rest: {}", world.history.describe_missing()))
    }

    fn new(seed: u64, fault: Option<Defect>) -> Self {
        let mut etcd = Etcd::default();
        let partitions = Partitions::new(2).unwrap();
        let meta = Meta { cluster_id: Uuid::from_u128(9), partitions, state: ClusterState::Ready };
        etcd.run(BootstrapCluster::new(keys(), meta)).unwrap();
        let mut world = Self {
            defect: fault,
            rng: Rng::new(seed),
            now: Duration::ZERO,
            etcd,
            cluster: Cluster::default(),
            leases: BTreeMap::new(),
            last_id: 0,
            in_flight: Vec::new(),
            delayed: Vec::new(),
            users: USERS.map(User::new).into(),
            history: History::default(),
            is_final_phase: false,
        };
        (0..NODES).for_each(|_| world.start_node());
        world
    }

    pub(crate) fn start_node(&mut self) {
        self.last_id += 1;
        let node = Node::new(self.last_id, Partitions::new(2).unwrap(), self.defect);
        self.cluster.nodes.insert(node.number, node);
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += Duration::from_millis(1);
        match self.rng.below(1000) {
            0..=299 => self.step_node(),
            300..=749 => {
                self.deliver_message();
                Ok(())
            }
            750..=984 => self.step_user(),
            _ => {
                self.inject_fault();
                Ok(())
            }
        }
    }

    pub(crate) fn random_node(&mut self) -> Option<u128> {
        let place = self.rng.below(self.cluster.nodes.len());
        self.cluster.nodes.keys().nth(place).copied()
    }

    fn step_node(&mut self) -> Result<(), String> {
        let Some(number) = self.random_node() else { return Ok(()) };
        let Some(node) = self.cluster.nodes.get_mut(&number).filter(|node| !node.is_paused) else { return Ok(()) };
        if std::mem::take(&mut node.needs_lease) {
            let member =
                Member { url: node.url.clone(), version: "1".to_owned(), is_leaving: false, refuses: BTreeSet::new() };
            let key = keys().member(node.id());
            self.last_id += 1;
            let lease = LeaseId(self.last_id as i64);
            self.etcd.grant_lease(lease);
            let put = Op::Put { key, value: member.encode(), lease: Some(lease) };
            self.etcd.txn(&Txn { then: vec![put], ..Txn::default() }).unwrap();
            self.leases.insert(number, lease);
        }
        self.in_flight.extend(node.step(self.now, &mut self.rng)?);
        for (ticket, told, from) in std::mem::take(&mut node.replies) {
            self.cluster.replies.insert(ticket, (told, from));
        }
        Ok(())
    }

    pub(crate) fn apply_to_etcd(
        &mut self,
        message: &EtcdRequest,
    ) -> Result<TxnResponse, ratified_cluster::etcd::EtcdError> {
        let mut txn = message.txn.clone();
        if let Some((partition, at)) = message.claimed.filter(|_| self.defect == Some(Defect::ComparesRevision)) {
            let claim = keys().claim(partition);
            txn.compares.retain(|compare| !matches!(compare, Compare::Equals(key, _) if *key == claim));
            if self.etcd.mod_revision(&claim) != Some(at) {
                // There is no such key.
                txn.compares.push(Compare::Present(keys().all().from));
            }
        }
        self.etcd.txn(&txn)
    }

    /// Somebody asks, or hears.
    fn step_user(&mut self) -> Result<(), String> {
        let at = self.rng.below(self.users.len());
        if self.users[at].pending_request().is_none() {
            let Some(number) = self.random_node() else { return Ok(()) };
            self.users[at].send_request(
                &self.cluster.nodes[&number],
                &mut self.rng,
                &self.history,
                self.now,
                self.is_final_phase,
            );
        }
        let Some(request) = self.users[at].pending_request() else { return Ok(()) };
        request.advance(&mut self.cluster, self.now, self.defect)?;
        let Some(answer) = request.merged_response(self.defect, self.rng.below(2)) else { return Ok(()) };
        self.users[at].check_response(answer, &mut self.history)
    }
}
