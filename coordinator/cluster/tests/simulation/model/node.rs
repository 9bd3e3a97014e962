//! A node: it looks, claims, loads, serves and gives up, as its machines say.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    Keys, NodeId, Partition, Partitions, View,
    etcd::{Revision, TxnResponse},
    log::LoadPartition,
    machine::{Driver, MachineError},
    membership::ReadView,
    ownership::{ClaimPartition, ClaimResult, FencingToken, LocalNode, OwnershipChange, ReleasePartition, assign},
    routing::PartitionLocation,
};
use ratified_protocol::{ClientName, LoadNonce};
use uuid::Uuid;

use super::{
    ownership_term::{MACHINE_TIMEOUT, OwnerRequest, OwnershipTerm},
    state_machine::{LAYOUT, Response},
    task::{AnyDriver, EtcdRequest, Task, TaskKind, TaskResult},
};
use crate::{
    faults::{Defect, IncompleteBatchLoad, apply_defect},
    rng::Rng,
};

/// How long a node waits for an answer before it asks again.
const TIMEOUT: Duration = Duration::from_millis(150);

/// An answer of a node: the ticket, what it says, and which load of which partition says so.
pub(crate) type Reply = (u64, Response, Option<(Partition, u64)>);

/// A partition that the node has claimed, or claims.
struct Held {
    number: u64,
    /// When it had its last owner, if it had one.
    before: Option<Revision>,
    claimed_at: Revision,
    term: Option<OwnershipTerm>,
}

pub(crate) struct Node {
    pub(crate) number: u128,
    pub(crate) url: String,
    pub(crate) is_paused: bool,
    /// Whether it has seen that it is no member.
    pub(crate) needs_lease: bool,
    pub(crate) polls: u64,
    pub(crate) etcd_responses: Vec<(u64, u64, Result<TxnResponse, ratified_cluster::etcd::EtcdError>)>,
    pub(crate) replies: Vec<Reply>,
    defect: Option<Defect>,
    partitions: Partitions,
    view: Option<View>,
    known_revision: Revision,
    drawn: u64,
    tasks: BTreeMap<u64, Task>,
    held: BTreeMap<Partition, Held>,
    /// What is being loaded.
    holds: BTreeMap<Partition, FencingToken>,
}

pub(crate) fn keys() -> Keys {
    "r".parse().unwrap()
}

impl Node {
    pub(crate) fn new(number: u128, partitions: Partitions, fault: Option<Defect>) -> Self {
        let is_odd = fault == Some(Defect::WrongPartitionCount) && number.is_multiple_of(3);
        Self {
            number,
            url: format!("http://{number}"),
            is_paused: false,
            needs_lease: true,
            polls: 0,
            etcd_responses: Vec::new(),
            replies: Vec::new(),
            defect: fault,
            partitions: if is_odd { Partitions::ONE } else { partitions },
            view: None,
            known_revision: Revision(0),
            drawn: 0,
            tasks: BTreeMap::new(),
            held: BTreeMap::new(),
            holds: BTreeMap::new(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId::new(Uuid::from_u128(self.number))
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    fn nonce(&mut self) -> LoadNonce {
        let drawn = if self.defect == Some(Defect::EqualClaims) { 0 } else { self.draw() };
        LoadNonce::new(Uuid::from_u128(self.number * 1_000_000 + u128::from(drawn)))
    }

    pub(crate) fn partition_of(&self, client: &ClientName) -> Partition {
        self.partitions.of(client)
    }

    /// Where a partition is, as this node sees it.
    pub(crate) fn locate(&self, partition: Partition) -> PartitionLocation {
        match self.held.get(&partition) {
            Some(Held { term: Some(tenure), .. }) if tenure.is_serving => PartitionLocation::Here,
            Some(_) => PartitionLocation::Loading,
            None => self.view.as_ref().map_or(PartitionLocation::Nowhere, |view| view.locate(partition, self.id())),
        }
    }

    /// Carries a request out.
    pub(crate) fn handle_request(&mut self, partition: Partition, asked: &OwnerRequest<'_>) {
        if let Some(tenure) = self.held.get_mut(&partition).and_then(|held| held.term.as_mut()) {
            tenure.handle_request(asked);
        }
    }

    /// Does what there is to do; gives what is to be sent.
    ///
    /// # Errors
    /// What no node may meet.
    pub(crate) fn step(&mut self, now: Duration, rng: &mut Rng) -> Result<Vec<EtcdRequest>, String> {
        for (task, number, heard) in std::mem::take(&mut self.etcd_responses) {
            self.hear(now, rng, task, number, heard)?;
        }
        let is_late = |task: &Task| task.in_flight.is_some_and(|(_, at)| now - at > TIMEOUT);
        let late: Vec<_> = self.tasks.iter().filter(|(_, task)| is_late(task)).map(|(id, _)| *id).collect();
        for id in late {
            let Some((number, _)) = self.tasks.get(&id).and_then(|task| task.in_flight) else { continue };
            let nothing = ratified_cluster::etcd::EtcdError::Unanswered("late".to_owned());
            self.hear(now, rng, id, number, Err(nothing))?;
        }
        if !self.tasks.values().any(|task| task.kind == TaskKind::ReadView) {
            self.start(TaskKind::ReadView, None, Box::new(Driver::new(ReadView::new(keys()), MACHINE_TIMEOUT)));
        }
        for partition in self.held.keys().copied().collect::<Vec<_>>() {
            self.serve(partition);
        }
        Ok(self.send(now))
    }

    fn serve(&mut self, partition: Partition) {
        let Some(Held { number, term: Some(tenure), .. }) = self.held.get_mut(&partition) else { return };
        let (number, begun) = (*number, tenure.start_tasks());
        let loads = tenure.token.claim().loads;
        let signed = match self.defect {
            Some(Defect::WrongStoreId) => self.partitions.get(1 - partition.number()).unwrap_or(partition),
            _ => partition,
        };
        self.replies.extend(
            tenure.take_ready_responses().into_iter().map(|(ticket, told)| (ticket, told, Some((signed, loads)))),
        );
        for (work, machine) in begun {
            self.start(work, Some((partition, number)), machine);
        }
    }

    fn start(&mut self, work: TaskKind, of: Option<(Partition, u64)>, machine: Box<dyn AnyDriver>) {
        let id = self.draw();
        self.tasks.insert(id, Task { kind: work, term: of, machine, in_flight: None });
    }

    fn send(&mut self, now: Duration) -> Vec<EtcdRequest> {
        let mut messages = Vec::new();
        for (id, task) in self.tasks.iter_mut().filter(|(_, task)| task.in_flight.is_none()) {
            self.drawn += 1;
            task.in_flight = Some((self.drawn, now));
            let mut txn = task.machine.next_txn(now, self.known_revision);
            let held = task.term.and_then(|(partition, _)| Some((partition, self.held.get(&partition)?)));
            apply_defect(self.defect, task.kind, held.and_then(|(_, held)| held.before), &mut txn);
            let is_write = matches!(task.kind, TaskKind::Append | TaskKind::Compact);
            let claimed = held.filter(|_| is_write).map(|(partition, held)| (partition, held.claimed_at));
            messages.push(EtcdRequest {
                node: self.number,
                task: *id,
                request_id: self.drawn,
                txn,
                kind: task.kind,
                claimed,
            });
        }
        messages
    }

    fn hear(
        &mut self,
        now: Duration,
        rng: &mut Rng,
        id: u64,
        number: u64,
        heard: Result<TxnResponse, ratified_cluster::etcd::EtcdError>,
    ) -> Result<(), String> {
        // An answer to an earlier request is dropped.
        let Some(task) = self.tasks.get_mut(&id).filter(|task| task.in_flight.is_some_and(|(sent, _)| sent == number))
        else {
            return Ok(());
        };
        task.in_flight = None;
        let revision = heard.as_ref().map_or(Revision(0), |answer| answer.revision);
        self.known_revision = self.known_revision.max(revision);
        let done = match task.machine.handle_response(now, heard) {
            Ok(None) => return Ok(()),
            Ok(Some(done)) => Ok(done),
            Err(stop) => Err(stop),
        };
        let Some(Task { kind: work, term: of, .. }) = self.tasks.remove(&id) else { return Ok(()) };
        // What an earlier claim had begun is nobody's business any more.
        let is_ours =
            |(partition, number): (Partition, u64)| self.held.get(&partition).is_some_and(|held| held.number == number);
        if of.is_some_and(|of| !is_ours(of)) {
            return Ok(());
        }
        match done {
            Ok(done) => {
                let of = of.map(|(partition, _)| partition);
                if let Some(held) = of.filter(|_| work == TaskKind::Claim).and_then(|of| self.held.get_mut(&of)) {
                    held.claimed_at = revision;
                }
                self.done(rng, work, of, done);
                Ok(())
            }
            Err(stop) => self.stopped(work, of.map(|(partition, _)| partition), stop),
        }
    }

    fn done(&mut self, rng: &mut Rng, work: TaskKind, of: Option<Partition>, done: TaskResult) {
        if let TaskResult::View(view) = done {
            return self.looked(rng, *view);
        }
        let Some(partition) = of else { return };
        if let TaskResult::Claimed(claimed) = done {
            return self.claimed(partition, claimed);
        }
        let Some(held) = self.held.get_mut(&partition) else { return };
        match (done, &mut held.term) {
            (TaskResult::Loaded(_), Some(_)) => {}
            (TaskResult::Loaded(loaded), tenure) => {
                let hold = self.holds.remove(&partition);
                *tenure = hold.map(|hold| OwnershipTerm::new(hold, *loaded, self.defect));
            }
            (TaskResult::Appended(appended), Some(tenure)) => tenure.on_appended(appended),
            (TaskResult::Compacted(folded), Some(tenure)) => tenure.on_compacted(folded),
            (TaskResult::Nothing, Some(tenure)) if work == TaskKind::Confirm => tenure.on_confirmed(),
            _ => {}
        }
    }

    fn looked(&mut self, rng: &mut Rng, view: View) {
        self.polls += 1;
        self.needs_lease = !view.members.contains_key(&self.id());
        let busy = self.held.keys().copied().collect();
        let is_open = |held: &Held| held.term.as_ref().is_some_and(|tenure| tenure.is_serving);
        let loading = self.held.values().filter(|held| !is_open(held)).count();
        let acts =
            assign(&view, &LocalNode { node: self.id(), busy: &busy, loading, is_calm: rng.chance_per_mille(200) });
        for act in acts {
            match act {
                OwnershipChange::Claim(partition) => self.claim(&view, partition),
                OwnershipChange::Release(partition) => match self.held.get(&partition).map(|held| held.term.as_ref()) {
                    Some(Some(tenure)) if tenure.is_idle() => self.give_up(partition),
                    Some(_) => {}
                    None => {
                        let nonce = self.nonce();
                        let stray =
                            ReleasePartition::from_view(keys(), partition, view.claims[&partition].clone(), nonce);
                        self.start(TaskKind::Release, None, Box::new(Driver::new(stray, MACHINE_TIMEOUT)));
                    }
                },
            }
        }
        self.view = Some(view);
    }

    fn claim(&mut self, view: &View, partition: Partition) {
        let mut seen = view.clone();
        if self.defect == Some(Defect::EqualClaims) {
            seen.revision = Revision(0);
            if let Some(claim) = seen.claims.get_mut(&partition) {
                claim.record.loads = 0;
            }
        }
        let nonce = self.nonce();
        let machine = ClaimPartition::new(keys(), &seen, partition, self.id(), self.url.clone(), nonce);
        let number = self.draw();
        let before = view.claims.contains_key(&partition).then_some(view.revision);
        self.held.insert(partition, Held { number, before, claimed_at: Revision(0), term: None });
        self.start(TaskKind::Claim, Some((partition, number)), Box::new(Driver::new(machine, MACHINE_TIMEOUT)));
    }

    fn claimed(&mut self, partition: Partition, claimed: ClaimResult) {
        let ClaimResult::Ours(hold) = claimed else {
            self.held.remove(&partition);
            return;
        };
        let Some(number) = self.held.get(&partition).map(|held| held.number) else { return };
        let partitions = Partitions::new(2).unwrap();
        let loading = LoadPartition::new(hold.as_ref().clone(), partitions, LAYOUT);
        self.holds.insert(partition, *hold);
        let machine: Box<dyn AnyDriver> = if self.defect == Some(Defect::LoadsIncompleteBatch) {
            Box::new(Driver::new(IncompleteBatchLoad::new(loading, partition), MACHINE_TIMEOUT))
        } else {
            Box::new(Driver::new(loading, MACHINE_TIMEOUT))
        };
        self.start(TaskKind::Load, Some((partition, number)), machine);
    }

    fn stopped(&mut self, work: TaskKind, of: Option<Partition>, stop: MachineError) -> Result<(), String> {
        let is_timeout = matches!(stop, MachineError::TimedOut { .. });
        match stop {
            MachineError::Lost { .. } | MachineError::TimedOut { .. } => {}
            stop => return Err(format!("{work:?}: {stop}")),
        }
        let Some(partition) = of else { return Ok(()) };
        let tenure = self.held.get_mut(&partition).and_then(|held| held.term.as_mut());
        if is_timeout && work == TaskKind::Append && tenure.is_some_and(OwnershipTerm::ignore_append_timeout) {
            return Ok(());
        }
        self.give_up(partition);
        Ok(())
    }

    /// Serves a partition no longer, and frees it if it is still its own.
    fn give_up(&mut self, partition: Partition) {
        let Some(held) = self.held.remove(&partition) else { return };
        self.tasks.retain(|_, task| task.term != Some((partition, held.number)));
        let loading = self.holds.remove(&partition);
        let waiting = held.term.iter().flat_map(OwnershipTerm::waiting_tickets);
        self.replies.extend(waiting.map(|ticket| (ticket, Response::Unknown, None)));
        if let Some(hold) = held.term.map(|tenure| tenure.token).or(loading) {
            let nonce = self.nonce();
            self.start(
                TaskKind::Release,
                None,
                Box::new(Driver::new(ReleasePartition::new(hold, nonce), MACHINE_TIMEOUT)),
            );
        }
    }
}
