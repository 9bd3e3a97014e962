//! The event loop of the cluster simulation, which has coordinator nodes, a model of etcd, and users that send
//! requests. Each tick advances the clock by 1 ms and runs one random event: a node takes a step, etcd receives a
//! request, a user takes a step, or a fault occurs.
//!
//! A run has two phases. The first injects faults. The *final phase* stops them, and lasts until the users have read
//! every outcome again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ratified_cluster::{
    etcd::{Compare, EtcdError, LeaseId, Op, Txn, TxnResponse},
    membership::BootstrapCluster,
    partition::Partitions,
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

/// The length of the first phase.
const FAULTY_TICKS: u32 = 5000;
/// The maximum length of the final phase.
const MAX_FINAL_TICKS: u32 = 20_000;
pub(crate) const NODES: usize = 3;
/// One run in four restores etcd from a snapshot during the first phase.
const RESTORE_EVERY: u64 = 4;
pub(crate) const USERS: [Role; 6] =
    [Role::Client, Role::Client, Role::Client, Role::Client, Role::Participant, Role::Lister];

/// The state of one run. `faults/environment.rs` has the methods that inject faults.
pub(crate) struct Simulation {
    /// The deliberate bug that the nodes have in this run, if any.
    defect: Option<Defect>,
    pub(crate) rng: Rng,
    now: Duration,
    pub(crate) etcd: Etcd,
    pub(crate) cluster: Cluster,
    /// The unexpired lease of each node, by node number. A crashed node's lease stays here until it expires.
    pub(crate) leases: BTreeMap<u128, LeaseId>,
    /// The last number given to a node or a lease.
    last_id: u128,
    /// The requests on their way to etcd.
    pub(crate) in_flight: Vec<EtcdRequest>,
    /// Delayed requests and duplicates, which reach etcd much later.
    pub(crate) delayed: Vec<EtcdRequest>,
    pub(crate) users: Vec<User>,
    pub(crate) history: History,
    pub(crate) is_final_phase: bool,
}

impl Simulation {
    /// Runs both phases with one seed.
    ///
    /// # Errors
    /// A description of the first invariant that was violated.
    pub(crate) fn run(seed: u64, defect: Option<Defect>) -> Result<(), String> {
        let mut simulation = Self::new(seed, defect);
        // With the planted defect `ComparesRevision`, a write checks the etcd revision of the key that names the owner,
        // instead of its value. That fails only if revisions are reused, so every run with that defect has a restore.
        let has_restore = seed % RESTORE_EVERY == RESTORE_EVERY - 1 || defect == Some(Defect::ComparesRevision);
        // Choose the tick of the restore with a separate random generator, so that the run's other draws do not shift.
        let restore_tick = has_restore.then(|| Rng::new(!seed).below(FAULTY_TICKS as usize) as u32);
        for tick in 0..FAULTY_TICKS {
            if restore_tick == Some(tick) {
                simulation.restore_etcd();
            }
            simulation.tick()?;
        }

        simulation.is_final_phase = true;
        simulation.history.begin_final_checks();
        simulation.resume_paused_nodes();
        for _ in 0..MAX_FINAL_TICKS {
            simulation.tick()?;
            if simulation.history.is_complete() {
                return Ok(());
            }
        }
        Err(format!("the final phase did not finish; {}", simulation.history.describe_missing()))
    }

    fn new(seed: u64, defect: Option<Defect>) -> Self {
        let mut etcd = Etcd::default();
        let partitions = Partitions::new(2).unwrap();
        let meta = Meta { cluster_id: Uuid::from_u128(9), partitions, state: ClusterState::Ready };
        etcd.run(BootstrapCluster::new(keys(), meta)).unwrap();
        let mut simulation = Self {
            defect,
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
        for _ in 0..NODES {
            simulation.start_node();
        }
        simulation
    }

    pub(crate) fn start_node(&mut self) {
        self.last_id += 1;
        let node = Node::new(self.last_id, Partitions::new(2).unwrap(), self.defect);
        self.cluster.nodes.insert(node.number, node);
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += Duration::from_millis(1);
        // The probabilities of the four events are 30%, 45%, 23.5% and 1.5%.
        match self.rng.below(1000) {
            0..=299 => self.step_node()?,
            300..=749 => self.deliver_message(),
            750..=984 => self.step_user()?,
            _ => self.inject_fault(),
        }
        Ok(())
    }

    /// Returns the number of a random node, which may be paused.
    pub(crate) fn random_node(&mut self) -> Option<u128> {
        let index = self.rng.below(self.cluster.nodes.len());
        self.cluster.nodes.keys().nth(index).copied()
    }

    /// Lets a random node take a step, unless it is paused. Collects its requests to etcd and its replies to users.
    fn step_node(&mut self) -> Result<(), String> {
        let Some(number) = self.random_node() else { return Ok(()) };
        let Some(node) = self.cluster.nodes.get_mut(&number).filter(|node| !node.is_paused) else { return Ok(()) };
        if std::mem::take(&mut node.needs_lease) {
            // Register the node as a member. This bypasses the simulated network, so it cannot fail.
            let member =
                Member { url: node.url.clone(), version: "1".to_owned(), is_leaving: false, declined: BTreeSet::new() };
            let key = keys().member(node.id());
            self.last_id += 1;
            let lease = LeaseId(self.last_id as i64);
            self.etcd.grant_lease(lease);
            let put = Op::Put { key, value: member.encode(), lease: Some(lease) };
            self.etcd.txn(&Txn { then: vec![put], ..Txn::default() }).unwrap();
            self.leases.insert(number, lease);
        }
        self.in_flight.extend(node.step(self.now, &mut self.rng)?);
        self.cluster.replies.extend(std::mem::take(&mut node.replies));
        Ok(())
    }

    /// Applies a node's request to etcd, and returns etcd's response.
    pub(crate) fn apply_to_etcd(&mut self, request: &EtcdRequest) -> Result<TxnResponse, EtcdError> {
        let mut txn = request.txn.clone();
        // With this defect, a write checks the revision of the claim (the key that names the owner) instead of its
        // value. `Compare` cannot express that, so remove the real condition and evaluate the faulty one here.
        if self.defect == Some(Defect::ComparesRevision)
            && let Some((partition, claim_revision)) = request.claim_revision
        {
            let claim_key = keys().claim(partition);
            txn.compares.retain(|compare| !matches!(compare, Compare::Equals(key, _) if *key == claim_key));
            if self.etcd.mod_revision(&claim_key) != Some(claim_revision) {
                // Make the transaction fail, by requiring a key that never exists.
                txn.compares.push(Compare::Present(keys().all().from));
            }
        }
        self.etcd.txn(&txn)
    }

    /// Advances the request of a random user, and checks the response if it is ready. An idle user first sends a
    /// request to a random node.
    fn step_user(&mut self) -> Result<(), String> {
        let index = self.rng.below(self.users.len());
        if self.users[index].pending_request().is_none() {
            let Some(number) = self.random_node() else { return Ok(()) };
            let node = &self.cluster.nodes[&number];
            self.users[index].send_request(node, &mut self.rng, &self.history, self.now, self.is_final_phase);
        }
        let Some(request) = self.users[index].pending_request() else { return Ok(()) };
        request.advance(&mut self.cluster, self.now, self.defect)?;
        // A poll for decisions merges the responses of both partitions. Choose at random which comes first.
        let rotation = self.rng.below(2);
        let Some(response) = request.merged_response(self.defect, rotation) else { return Ok(()) };
        self.users[index].check_response(response, &mut self.history)
    }
}
