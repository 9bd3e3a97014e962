//! A node: it looks, claims, loads, serves and gives up, as its machines say.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    Keys, NodeId, Partition, Partitions, View,
    etcd::{Answer, Revision},
    log::Loading,
    machine::{Exchange, Stop},
    membership::Looking,
    ownership::{Act, Claimed, Claiming, Hold, Own, Releasing, assign},
    routing::Place,
};
use ratified_protocol::{ClientName, LoadNonce};
use uuid::Uuid;

use super::{
    ownership_term::{Asked, PATIENCE, Tenure},
    state_machine::{LAYOUT, Told},
    task::{Done, Driven, Message, Task, Work},
};
use crate::{
    faults::{Fault, TakesIncomplete, tamper},
    rng::Rng,
};

/// How long a node waits for an answer before it asks again.
const TIMEOUT: Duration = Duration::from_millis(150);

/// An answer of a node: the ticket, what it says, and which load of which partition says so.
pub(crate) type Reply = (u64, Told, Option<(Partition, u64)>);

/// A partition that the node has claimed, or claims.
struct Held {
    number: u64,
    /// When it had its last owner, if it had one.
    before: Option<Revision>,
    claimed_at: Revision,
    tenure: Option<Tenure>,
}

pub(crate) struct Node {
    pub(crate) number: u128,
    pub(crate) url: String,
    pub(crate) is_paused: bool,
    /// Whether it has seen that it is no member.
    pub(crate) wants_lease: bool,
    pub(crate) looks: u64,
    pub(crate) answers: Vec<(u64, u64, Result<Answer, ratified_cluster::etcd::Fault>)>,
    pub(crate) replies: Vec<Reply>,
    fault: Option<Fault>,
    partitions: Partitions,
    view: Option<View>,
    known: Revision,
    drawn: u64,
    tasks: BTreeMap<u64, Task>,
    held: BTreeMap<Partition, Held>,
    /// What is being loaded.
    holds: BTreeMap<Partition, Hold>,
}

pub(crate) fn keys() -> Keys {
    "r".parse().unwrap()
}

impl Node {
    pub(crate) fn new(number: u128, partitions: Partitions, fault: Option<Fault>) -> Self {
        let is_odd = fault == Some(Fault::OtherPartitions) && number.is_multiple_of(3);
        Self {
            number,
            url: format!("http://{number}"),
            is_paused: false,
            wants_lease: true,
            looks: 0,
            answers: Vec::new(),
            replies: Vec::new(),
            fault,
            partitions: if is_odd { Partitions::ONE } else { partitions },
            view: None,
            known: Revision(0),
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
        let drawn = if self.fault == Some(Fault::EqualClaims) { 0 } else { self.draw() };
        LoadNonce::new(Uuid::from_u128(self.number * 1_000_000 + u128::from(drawn)))
    }

    pub(crate) fn partition_of(&self, client: &ClientName) -> Partition {
        self.partitions.of(client)
    }

    /// Where a partition is, as this node sees it.
    pub(crate) fn place(&self, partition: Partition) -> Place {
        match self.held.get(&partition) {
            Some(Held { tenure: Some(tenure), .. }) if tenure.is_open => Place::Here,
            Some(_) => Place::Loading,
            None => self.view.as_ref().map_or(Place::Nowhere, |view| view.place(partition, self.id())),
        }
    }

    /// Carries a request out.
    pub(crate) fn ask(&mut self, partition: Partition, asked: &Asked<'_>) {
        if let Some(tenure) = self.held.get_mut(&partition).and_then(|held| held.tenure.as_mut()) {
            tenure.ask(asked);
        }
    }

    /// Does what there is to do; gives what is to be sent.
    ///
    /// # Errors
    /// What no node may meet.
    pub(crate) fn act(&mut self, now: Duration, rng: &mut Rng) -> Result<Vec<Message>, String> {
        for (task, number, heard) in std::mem::take(&mut self.answers) {
            self.hear(now, rng, task, number, heard)?;
        }
        let is_late = |task: &Task| task.sent.is_some_and(|(_, at)| now - at > TIMEOUT);
        let late: Vec<_> = self.tasks.iter().filter(|(_, task)| is_late(task)).map(|(id, _)| *id).collect();
        for id in late {
            let Some((number, _)) = self.tasks.get(&id).and_then(|task| task.sent) else { continue };
            let nothing = ratified_cluster::etcd::Fault::Unanswered("late".to_owned());
            self.hear(now, rng, id, number, Err(nothing))?;
        }
        if !self.tasks.values().any(|task| task.work == Work::Look) {
            self.start(Work::Look, None, Box::new(Exchange::new(Looking::new(keys()), PATIENCE)));
        }
        for partition in self.held.keys().copied().collect::<Vec<_>>() {
            self.serve(partition);
        }
        Ok(self.send(now))
    }

    fn serve(&mut self, partition: Partition) {
        let Some(Held { number, tenure: Some(tenure), .. }) = self.held.get_mut(&partition) else { return };
        let (number, begun) = (*number, tenure.begin());
        let loads = tenure.hold.claim().loads;
        let signed = match self.fault {
            Some(Fault::OtherStoreId) => self.partitions.get(1 - partition.number()).unwrap_or(partition),
            _ => partition,
        };
        self.replies.extend(tenure.told().into_iter().map(|(ticket, told)| (ticket, told, Some((signed, loads)))));
        for (work, machine) in begun {
            self.start(work, Some((partition, number)), machine);
        }
    }

    fn start(&mut self, work: Work, of: Option<(Partition, u64)>, machine: Box<dyn Driven>) {
        let id = self.draw();
        self.tasks.insert(id, Task { work, of, machine, sent: None });
    }

    fn send(&mut self, now: Duration) -> Vec<Message> {
        let mut messages = Vec::new();
        for (id, task) in self.tasks.iter_mut().filter(|(_, task)| task.sent.is_none()) {
            self.drawn += 1;
            task.sent = Some((self.drawn, now));
            let mut txn = task.machine.ask(now, self.known);
            let held = task.of.and_then(|(partition, _)| Some((partition, self.held.get(&partition)?)));
            tamper(self.fault, task.work, held.and_then(|(_, held)| held.before), &mut txn);
            let is_write = matches!(task.work, Work::Append | Work::Fold);
            let claimed = held.filter(|_| is_write).map(|(partition, held)| (partition, held.claimed_at));
            messages.push(Message { node: self.number, task: *id, number: self.drawn, txn, work: task.work, claimed });
        }
        messages
    }

    fn hear(
        &mut self,
        now: Duration,
        rng: &mut Rng,
        id: u64,
        number: u64,
        heard: Result<Answer, ratified_cluster::etcd::Fault>,
    ) -> Result<(), String> {
        // An answer to an earlier request is dropped.
        let Some(task) = self.tasks.get_mut(&id).filter(|task| task.sent.is_some_and(|(sent, _)| sent == number))
        else {
            return Ok(());
        };
        task.sent = None;
        let revision = heard.as_ref().map_or(Revision(0), |answer| answer.revision);
        self.known = self.known.max(revision);
        let done = match task.machine.hear(now, heard) {
            Ok(None) => return Ok(()),
            Ok(Some(done)) => Ok(done),
            Err(stop) => Err(stop),
        };
        let Some(Task { work, of, .. }) = self.tasks.remove(&id) else { return Ok(()) };
        // What an earlier claim had begun is nobody's business any more.
        let is_ours =
            |(partition, number): (Partition, u64)| self.held.get(&partition).is_some_and(|held| held.number == number);
        if of.is_some_and(|of| !is_ours(of)) {
            return Ok(());
        }
        match done {
            Ok(done) => {
                let of = of.map(|(partition, _)| partition);
                if let Some(held) = of.filter(|_| work == Work::Claim).and_then(|of| self.held.get_mut(&of)) {
                    held.claimed_at = revision;
                }
                self.done(rng, work, of, done);
                Ok(())
            }
            Err(stop) => self.stopped(work, of.map(|(partition, _)| partition), stop),
        }
    }

    fn done(&mut self, rng: &mut Rng, work: Work, of: Option<Partition>, done: Done) {
        if let Done::Looked(view) = done {
            return self.looked(rng, *view);
        }
        let Some(partition) = of else { return };
        if let Done::Claimed(claimed) = done {
            return self.claimed(partition, claimed);
        }
        let Some(held) = self.held.get_mut(&partition) else { return };
        match (done, &mut held.tenure) {
            (Done::Loaded(_), Some(_)) => {}
            (Done::Loaded(loaded), tenure) => {
                let hold = self.holds.remove(&partition);
                *tenure = hold.map(|hold| Tenure::new(hold, *loaded, self.fault));
            }
            (Done::Appended(appended), Some(tenure)) => tenure.appended(appended),
            (Done::Folded(folded), Some(tenure)) => tenure.folded(folded),
            (Done::Nothing, Some(tenure)) if work == Work::Confirm => tenure.confirmed(),
            _ => {}
        }
    }

    fn looked(&mut self, rng: &mut Rng, view: View) {
        self.looks += 1;
        self.wants_lease = !view.members.contains_key(&self.id());
        let busy = self.held.keys().copied().collect();
        let is_open = |held: &Held| held.tenure.as_ref().is_some_and(|tenure| tenure.is_open);
        let loading = self.held.values().filter(|held| !is_open(held)).count();
        let acts = assign(&view, &Own { node: self.id(), busy: &busy, loading, is_calm: rng.happens(200) });
        for act in acts {
            match act {
                Act::Claim(partition) => self.claim(&view, partition),
                Act::Release(partition) => match self.held.get(&partition).map(|held| held.tenure.as_ref()) {
                    Some(Some(tenure)) if tenure.is_idle() => self.give_up(partition),
                    Some(_) => {}
                    None => {
                        let nonce = self.nonce();
                        let stray = Releasing::seen(keys(), partition, view.claims[&partition].clone(), nonce);
                        self.start(Work::Release, None, Box::new(Exchange::new(stray, PATIENCE)));
                    }
                },
            }
        }
        self.view = Some(view);
    }

    fn claim(&mut self, view: &View, partition: Partition) {
        let mut seen = view.clone();
        if self.fault == Some(Fault::EqualClaims) {
            seen.revision = Revision(0);
            if let Some(claim) = seen.claims.get_mut(&partition) {
                claim.record.loads = 0;
            }
        }
        let nonce = self.nonce();
        let machine = Claiming::new(keys(), &seen, partition, self.id(), self.url.clone(), nonce);
        let number = self.draw();
        let before = view.claims.contains_key(&partition).then_some(view.revision);
        self.held.insert(partition, Held { number, before, claimed_at: Revision(0), tenure: None });
        self.start(Work::Claim, Some((partition, number)), Box::new(Exchange::new(machine, PATIENCE)));
    }

    fn claimed(&mut self, partition: Partition, claimed: Claimed) {
        let Claimed::Ours(hold) = claimed else {
            self.held.remove(&partition);
            return;
        };
        let Some(number) = self.held.get(&partition).map(|held| held.number) else { return };
        let partitions = Partitions::new(2).unwrap();
        let loading = Loading::new(hold.as_ref().clone(), partitions, LAYOUT);
        self.holds.insert(partition, *hold);
        let machine: Box<dyn Driven> = if self.fault == Some(Fault::TakesIncomplete) {
            Box::new(Exchange::new(TakesIncomplete::new(loading, partition), PATIENCE))
        } else {
            Box::new(Exchange::new(loading, PATIENCE))
        };
        self.start(Work::Load, Some((partition, number)), machine);
    }

    fn stopped(&mut self, work: Work, of: Option<Partition>, stop: Stop) -> Result<(), String> {
        let is_timeout = matches!(stop, Stop::TimedOut { .. });
        match stop {
            Stop::Lost { .. } | Stop::TimedOut { .. } => {}
            stop => return Err(format!("{work:?}: {stop}")),
        }
        let Some(partition) = of else { return Ok(()) };
        let tenure = self.held.get_mut(&partition).and_then(|held| held.tenure.as_mut());
        if is_timeout && work == Work::Append && tenure.is_some_and(Tenure::overlooks_timeout) {
            return Ok(());
        }
        self.give_up(partition);
        Ok(())
    }

    /// Serves a partition no longer, and frees it if it is still its own.
    fn give_up(&mut self, partition: Partition) {
        let Some(held) = self.held.remove(&partition) else { return };
        self.tasks.retain(|_, task| task.of != Some((partition, held.number)));
        let loading = self.holds.remove(&partition);
        let waiting = held.tenure.iter().flat_map(Tenure::waiting);
        self.replies.extend(waiting.map(|ticket| (ticket, Told::Unknown, None)));
        if let Some(hold) = held.tenure.map(|tenure| tenure.hold).or(loading) {
            let nonce = self.nonce();
            self.start(Work::Release, None, Box::new(Exchange::new(Releasing::new(hold, nonce), PATIENCE)));
        }
    }
}
