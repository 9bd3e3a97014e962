//! A simulated coordinator process. It runs the real etcd operations of `ratified-cluster`. Each running operation is a
//! *task* (`task.rs`), whose driver produces one etcd request at a time and consumes the response.
//!
//! 1. The node polls etcd continuously for a *view* of the cluster: the live nodes and the owner of each partition.
//! 2. From each view, it computes which partitions to claim or release. To *claim* one is to write the etcd value that
//!    names its owner.
//! 3. After a successful claim, it loads the partition's data and serves it (`ownership_term.rs`).
//! 4. It releases a partition to rebalance, or when one of the partition's tasks is fenced or times out.
//!
//! A run may enable one `Defect`: a deliberate bug that the simulation must detect. A correct node has none.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    etcd::{EtcdError, Revision},
    log::LoadPartition,
    machine::MachineError,
    membership::{ReadView, View},
    ownership::{ClaimPartition, ClaimResult, FencingToken, LocalNode, OwnershipChange, ReleasePartition, assign},
    partition::{Partition, Partitions},
    routing::PartitionLocation,
    schema::{Keys, NodeId},
};
use ratified_protocol::{ClientName, LoadNonce};
use uuid::Uuid;

use super::{
    ownership_term::{OwnerRequest, OwnershipTerm},
    request::Reply,
    state_machine::LAYOUT,
    task::{AnyDriver, EtcdRequest, EtcdResponse, Task, TaskKind, TaskResult, new_driver},
};
use crate::{
    faults::{Defect, IncompleteBatchLoad, apply_defect},
    rng::Rng,
};

/// How long a node waits for etcd's response before it retries the request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(150);

/// A partition that the node is claiming, loading or serving.
struct HeldPartition {
    /// Identifies this period of ownership (*term*). Tasks carry the id, so that the result of a task from an earlier
    /// term of the same partition is ignored.
    term_id: u64,
    /// The etcd revision of the view that led to the claim, or `None` if the partition had no previous owner. The
    /// planted defect `ReadsBeforeClaim` loads at this revision, and so misses the previous owner's last writes.
    revision_before_claim: Option<Revision>,
    /// The revision of etcd's response to the claim. The planted defect `ComparesRevision` makes writes conditional on
    /// this instead of the claim's value.
    claim_revision: Revision,
    /// The state with which the node serves the partition. `None` until the partition is loaded.
    term: Option<OwnershipTerm>,
}

impl HeldPartition {
    fn is_serving(&self) -> bool {
        self.term.as_ref().is_some_and(|term| term.is_serving)
    }
}

pub(crate) struct Node {
    /// Identifies the node within the run. Its id and URL are derived from this.
    pub(crate) number: u128,
    pub(crate) url: String,
    pub(crate) is_paused: bool,
    /// Whether the node must get an etcd lease and register as a member, because it is new or its latest view does not
    /// list it. The simulation does that on the node's behalf.
    pub(crate) needs_lease: bool,
    /// The number of views that the node has read.
    pub(crate) poll_count: u64,
    /// The responses from etcd that the next step will handle.
    pub(crate) etcd_responses: Vec<EtcdResponse>,
    /// The replies to users that the simulation has yet to collect, each with the id (*ticket*) of its request.
    pub(crate) replies: Vec<(u64, Reply)>,
    defect: Option<Defect>,
    partitions: Partitions,
    /// The latest view, or `None` before the first poll.
    view: Option<View>,
    /// The highest revision in any response from etcd.
    known_revision: Revision,
    /// The last number given to a task, a request, a term or a nonce.
    last_id: u64,
    tasks: BTreeMap<u64, Task>,
    held: BTreeMap<Partition, HeldPartition>,
    /// For each partition that is being loaded, the fencing token: the claim on which every write is conditional.
    loading_tokens: BTreeMap<Partition, FencingToken>,
}

/// Returns the etcd keys of the simulated cluster, whose prefix is `r`.
pub(crate) fn keys() -> Keys {
    "r".parse().unwrap()
}

impl Node {
    pub(crate) fn new(number: u128, partitions: Partitions, defect: Option<Defect>) -> Self {
        // With this planted defect, every third node believes that there is one partition, and sends all clients to it.
        let has_wrong_partition_count = defect == Some(Defect::WrongPartitionCount) && number.is_multiple_of(3);
        Self {
            number,
            url: format!("http://{number}"),
            is_paused: false,
            needs_lease: true,
            poll_count: 0,
            etcd_responses: Vec::new(),
            replies: Vec::new(),
            defect,
            partitions: if has_wrong_partition_count { Partitions::ONE } else { partitions },
            view: None,
            known_revision: Revision(0),
            last_id: 0,
            tasks: BTreeMap::new(),
            held: BTreeMap::new(),
            loading_tokens: BTreeMap::new(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId::new(Uuid::from_u128(self.number))
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the value that makes a claim unique. With the planted defect `EqualClaims`, the node always returns the
    /// same one, so a write from its earlier term can pass as one from its current term.
    fn next_nonce(&mut self) -> LoadNonce {
        let id = if self.defect == Some(Defect::EqualClaims) { 0 } else { self.next_id() };
        LoadNonce::new(Uuid::from_u128(self.number * 1_000_000 + u128::from(id)))
    }

    pub(crate) fn partition_of(&self, client: &ClientName) -> Partition {
        self.partitions.of(client)
    }

    /// Returns where this node believes that a partition is served: here, by another node, or nowhere yet.
    pub(crate) fn locate(&self, partition: Partition) -> PartitionLocation {
        match self.held.get(&partition) {
            Some(held) if held.is_serving() => PartitionLocation::Local,
            Some(_) => PartitionLocation::Loading,
            None => self.view.as_ref().map_or(PartitionLocation::Unserved, |view| view.locate(partition, self.id())),
        }
    }

    /// Executes a user's request on a partition that this node serves. A later step adds the reply to `replies`.
    pub(crate) fn handle_request(&mut self, partition: Partition, request: &OwnerRequest<'_>) {
        if let Some(term) = self.held.get_mut(&partition).and_then(|held| held.term.as_mut()) {
            term.handle_request(request);
        }
    }

    /// Handles etcd's responses and timeouts, and starts new tasks. Returns the requests to send to etcd.
    ///
    /// # Errors
    /// A task failed for a reason other than fencing or a timeout.
    pub(crate) fn step(&mut self, now: Duration, rng: &mut Rng) -> Result<Vec<EtcdRequest>, String> {
        // Handle the responses that have arrived.
        for response in std::mem::take(&mut self.etcd_responses) {
            self.handle_etcd_response(now, rng, response)?;
        }

        // Time out the requests that have had no response.
        let is_overdue = |task: &Task| task.in_flight.is_some_and(|(_, sent_at)| now - sent_at > REQUEST_TIMEOUT);
        let overdue: Vec<_> = self.tasks.iter().filter(|(_, task)| is_overdue(task)).map(|(id, _)| *id).collect();
        for task_id in overdue {
            // An earlier timeout in this loop may have released the partition, which removes its other tasks.
            let Some((request_id, _)) = self.tasks.get(&task_id).and_then(|task| task.in_flight) else { continue };
            let result = Err(EtcdError::NoResponse("late".to_owned()));
            self.handle_etcd_response(now, rng, EtcdResponse { task_id, request_id, result })?;
        }

        // Keep one poll of the cluster running, and advance the work of each partition.
        let is_polling = self.tasks.values().any(|task| task.kind == TaskKind::ReadView);
        if !is_polling {
            self.start_task(TaskKind::ReadView, None, new_driver(ReadView::new(keys())));
        }
        for partition in self.held.keys().copied().collect::<Vec<_>>() {
            self.serve(partition);
        }
        Ok(self.next_etcd_requests(now))
    }

    /// Starts the tasks that a loaded partition needs, and replies to its requests whose responses are ready.
    fn serve(&mut self, partition: Partition) {
        let Some(held) = self.held.get_mut(&partition) else { return };
        let Some(term) = &mut held.term else { return };
        let term_id = held.term_id;
        let new_tasks = term.start_tasks();
        // Each reply reports the partition and the owner's epoch, `load_count`. With the planted defect `WrongStoreId`,
        // it names the other of the two partitions, so users attribute the epoch to the wrong owner.
        let reported_partition = match self.defect {
            Some(Defect::WrongStoreId) => self.partitions.get(1 - partition.number()).unwrap_or(partition),
            _ => partition,
        };
        let load = Some((reported_partition, term.token.claim().load_count));
        for (ticket, response) in term.take_ready_responses() {
            self.replies.push((ticket, Reply { response, load }));
        }
        for (kind, driver) in new_tasks {
            self.start_task(kind, Some((partition, term_id)), driver);
        }
    }

    fn start_task(&mut self, kind: TaskKind, term: Option<(Partition, u64)>, driver: Box<dyn AnyDriver>) {
        let task_id = self.next_id();
        self.tasks.insert(task_id, Task { kind, term, driver, in_flight: None });
    }

    /// Returns the next request of each task that has none in flight, and marks those requests as sent.
    fn next_etcd_requests(&mut self, now: Duration) -> Vec<EtcdRequest> {
        let mut requests = Vec::new();
        for (task_id, task) in self.tasks.iter_mut().filter(|(_, task)| task.in_flight.is_none()) {
            self.last_id += 1;
            let request_id = self.last_id;
            task.in_flight = Some((request_id, now));
            let kind = task.kind;
            let mut txn = task.driver.next_txn(now, self.known_revision);

            // The next lines matter only to planted defects. Some alter the transaction, and `ComparesRevision` needs
            // the etcd revision at which the partition was claimed.
            let held = task.term.and_then(|(partition, _)| Some((partition, self.held.get(&partition)?)));
            let revision_before_claim = held.and_then(|(_, held)| held.revision_before_claim);
            apply_defect(self.defect, kind, revision_before_claim, &mut txn);
            let is_write = matches!(kind, TaskKind::Append | TaskKind::Compact);
            let claim_revision = held.filter(|_| is_write).map(|(partition, held)| (partition, held.claim_revision));
            requests.push(EtcdRequest { node: self.number, task_id: *task_id, request_id, txn, kind, claim_revision });
        }
        requests
    }

    /// Passes a response to its task, and handles the task's result if it has finished.
    fn handle_etcd_response(&mut self, now: Duration, rng: &mut Rng, response: EtcdResponse) -> Result<(), String> {
        let Some(task) = self.tasks.get_mut(&response.task_id) else { return Ok(()) };
        // Drop the response to an earlier attempt.
        let is_awaited = task.in_flight.is_some_and(|(request_id, _)| request_id == response.request_id);
        if !is_awaited {
            return Ok(());
        }
        task.in_flight = None;
        let revision = response.result.as_ref().map_or(Revision(0), |txn_response| txn_response.revision);
        self.known_revision = self.known_revision.max(revision);
        // `Ok(None)` means that the task continues with another request.
        let task_result = match task.driver.handle_response(now, response.result) {
            Ok(None) => return Ok(()),
            Ok(Some(result)) => Ok(result),
            Err(error) => Err(error),
        };

        let Some(Task { kind, term, .. }) = self.tasks.remove(&response.task_id) else { return Ok(()) };
        // Ignore the result of a task whose ownership term has ended.
        if let Some((partition, term_id)) = term
            && self.held.get(&partition).is_none_or(|held| held.term_id != term_id)
        {
            return Ok(());
        }
        let partition = term.map(|(partition, _)| partition);
        match task_result {
            Ok(result) => {
                // Remember the revision of the claim for the planted defect `ComparesRevision`.
                if kind == TaskKind::Claim
                    && let Some(held) = partition.and_then(|partition| self.held.get_mut(&partition))
                {
                    held.claim_revision = revision;
                }
                self.on_task_finished(rng, kind, partition, result);
                Ok(())
            }
            Err(error) => self.on_task_failed(kind, partition, error),
        }
    }

    fn on_task_finished(&mut self, rng: &mut Rng, kind: TaskKind, partition: Option<Partition>, result: TaskResult) {
        if let TaskResult::View(view) = result {
            return self.on_view(rng, *view);
        }
        let Some(partition) = partition else { return };
        if let TaskResult::Claimed(claim_result) = result {
            return self.on_claim_result(partition, claim_result);
        }
        let Some(held) = self.held.get_mut(&partition) else { return };
        match (result, &mut held.term) {
            // A finished load starts the term. A second load result for the same term is ignored.
            (TaskResult::Loaded(_), Some(_)) => {}
            (TaskResult::Loaded(loaded), term) => {
                let token = self.loading_tokens.remove(&partition);
                *term = token.map(|token| OwnershipTerm::new(token, *loaded, self.defect));
            }
            (TaskResult::Appended(appended), Some(term)) => term.on_appended(appended),
            (TaskResult::Compacted(finished), Some(term)) => term.on_compacted(finished),
            // A read of the claim has confirmed that this node is still the owner.
            (TaskResult::Nothing, Some(term)) if kind == TaskKind::Confirm => term.on_confirmed(),
            _ => {}
        }
    }

    /// Starts the claims and releases that a new view calls for.
    fn on_view(&mut self, rng: &mut Rng, view: View) {
        self.poll_count += 1;
        self.needs_lease = !view.members.contains_key(&self.id());
        // `busy` is the partitions that this node holds, and `loading` counts those that it does not serve yet.
        let busy = self.held.keys().copied().collect();
        let loading = self.held.values().filter(|held| !held.is_serving()).count();
        // `is_stable` allows rebalancing. A real node sets it once the membership has been stable for a while. This one
        // sets it at random, for one view in five.
        let is_stable = rng.chance_per_mille(200);
        for change in assign(&view, &LocalNode { node: self.id(), busy: &busy, loading, is_stable }) {
            match change {
                OwnershipChange::Claim(partition) => self.start_claim(&view, partition),
                OwnershipChange::Release(partition) => self.release_if_idle(&view, partition),
            }
        }
        self.view = Some(view);
    }

    /// Releases a partition unless it is loading or has work in progress. A later view can request the release again.
    fn release_if_idle(&mut self, view: &View, partition: Partition) {
        match self.held.get(&partition) {
            Some(held) if held.term.as_ref().is_some_and(OwnershipTerm::is_idle) => self.release(partition),
            Some(_) => {}
            // etcd names this node as the owner, but the node does not hold the partition, for example because the
            // response to its claim was lost. It has no fencing token, so release the claim that the view shows.
            None => {
                let nonce = self.next_nonce();
                let release = ReleasePartition::from_view(keys(), partition, view.claims[&partition].clone(), nonce);
                self.start_task(TaskKind::Release, None, new_driver(release));
            }
        }
    }

    fn start_claim(&mut self, view: &View, partition: Partition) {
        let mut claim_view = view.clone();
        if self.defect == Some(Defect::EqualClaims) {
            // The new claim's epoch, `load_count`, is derived from the view's revision and from the previous claim's
            // epoch. This planted defect zeroes both, so the node's new claim can equal its old one, and then does not
            // fence it.
            claim_view.revision = Revision(0);
            if let Some(claim) = claim_view.claims.get_mut(&partition) {
                claim.record.load_count = 0;
            }
        }
        let nonce = self.next_nonce();
        let claim = ClaimPartition::new(keys(), &claim_view, partition, self.id(), self.url.clone(), nonce);
        let term_id = self.next_id();
        let revision_before_claim = view.claims.contains_key(&partition).then_some(view.revision);
        let held = HeldPartition { term_id, revision_before_claim, claim_revision: Revision(0), term: None };
        self.held.insert(partition, held);
        self.start_task(TaskKind::Claim, Some((partition, term_id)), new_driver(claim));
    }

    /// Starts to load the partition if the claim succeeded, and forgets the partition otherwise.
    fn on_claim_result(&mut self, partition: Partition, result: ClaimResult) {
        let ClaimResult::Claimed(token) = result else {
            self.held.remove(&partition);
            return;
        };
        let Some(term_id) = self.held.get(&partition).map(|held| held.term_id) else { return };
        // The simulated cluster has two partitions. `self.partitions` is wrong under the defect `WrongPartitionCount`.
        let partitions = Partitions::new(2).unwrap();
        let load = LoadPartition::new(token.as_ref().clone(), partitions, LAYOUT);
        self.loading_tokens.insert(partition, *token);
        let driver = if self.defect == Some(Defect::LoadsIncompleteBatch) {
            new_driver(IncompleteBatchLoad::new(load, partition))
        } else {
            new_driver(load)
        };
        self.start_task(TaskKind::Load, Some((partition, term_id)), driver);
    }

    /// Releases the task's partition after fencing or a timeout. Any other error fails the run.
    fn on_task_failed(
        &mut self,
        kind: TaskKind,
        partition: Option<Partition>,
        error: MachineError,
    ) -> Result<(), String> {
        let is_timeout = match error {
            MachineError::TimedOut { .. } => true,
            // The node was fenced: another node has taken the partition.
            MachineError::Lost { .. } => false,
            error => return Err(format!("{kind:?} failed: {error}")),
        };
        let Some(partition) = partition else { return Ok(()) };
        // A correct owner cannot know whether a timed-out append was applied, so it releases the partition. With the
        // planted defects `SeqReused` and `SeqSkipped`, it guesses instead, and keeps the partition.
        if is_timeout
            && kind == TaskKind::Append
            && let Some(term) = self.held.get_mut(&partition).and_then(|held| held.term.as_mut())
            && term.ignore_append_timeout()
        {
            return Ok(());
        }
        self.release(partition);
        Ok(())
    }

    /// Ends the ownership term: cancels its tasks, fails its waiting requests, and frees the claim in etcd unless
    /// another node has replaced it.
    fn release(&mut self, partition: Partition) {
        let Some(held) = self.held.remove(&partition) else { return };
        self.tasks.retain(|_, task| task.term != Some((partition, held.term_id)));
        let loading_token = self.loading_tokens.remove(&partition);
        if let Some(term) = &held.term {
            self.replies.extend(term.waiting_tickets().map(|ticket| (ticket, Reply::UNKNOWN)));
        }
        if let Some(token) = held.term.map(|term| term.token).or(loading_token) {
            let nonce = self.next_nonce();
            self.start_task(TaskKind::Release, None, new_driver(ReleasePartition::new(token, nonce)));
        }
    }
}
