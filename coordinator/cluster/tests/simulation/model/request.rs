//! A call on its way through the nodes: to the owner of a partition, or to those of all.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    Partition, Partitions,
    routing::{Cursors, Heard, Place, Refusal, Step, Way, merge},
};
use ratified_protocol::ClientName;

use super::{
    node::Node,
    ownership_term::Asked,
    state_machine::{Call, PAGE, Told},
};
use crate::faults::Fault;

/// How long a node holds a request whose partition nobody serves.
const HOLD: Duration = Duration::from_millis(800);
/// How long a caller waits for a node that is silent.
const PATIENCE: Duration = Duration::from_millis(1500);

/// Nodes that live, by their numbers.
pub(crate) type Nodes = BTreeMap<u128, Node>;

/// An answer, and which load of which partition gives it.
pub(crate) type Reply = (Told, Option<(Partition, u64)>);

/// The nodes, and what they have answered.
#[derive(Default)]
pub(crate) struct Floor {
    pub(crate) nodes: Nodes,
    /// By their tickets.
    pub(crate) replies: BTreeMap<u64, Reply>,
    tickets: u64,
}

/// What one partition is asked.
struct Part {
    partition: Partition,
    call: Call,
    known: Option<u64>,
    way: Way,
    at: At,
    told: Option<Reply>,
}

/// Where a call is.
enum At {
    /// At the node that the caller has asked.
    First,
    /// At another one.
    Second(u128, Way),
    /// In the queue of the owner.
    Queued(u128, u64),
}

pub(crate) struct Request {
    first: u128,
    client: Option<ClientName>,
    call: Call,
    since: Duration,
    parts: Vec<Part>,
}

/// What became of a call, and which loads of which partitions have said so.
pub(crate) struct Answer {
    pub(crate) told: Told,
    pub(crate) loads: Vec<(Partition, u64)>,
}

impl Request {
    /// A call that arrives at a node. `known` are the loads that the caller has met.
    pub(crate) fn new(
        first: &Node,
        client: Option<ClientName>,
        call: Call,
        known: &BTreeMap<Partition, u64>,
        now: Duration,
    ) -> Self {
        let all = Partitions::new(2).unwrap();
        let part = |partition: Partition, call: Call| {
            let known = known.get(&partition).copied();
            Part { partition, call, known, way: Way::new(false), at: At::First, told: None }
        };
        let parts = match (&client, &call) {
            (Some(client), call) => vec![part(first.partition_of(client), call.clone())],
            (None, Call::Pull(after)) => {
                let cursors = after.as_deref().map_or_else(Cursors::default, |after| after.parse().unwrap());
                all.all().map(|p| part(p, Call::Pull(cursors.of(p).map(str::to_owned)))).collect()
            }
            (None, call) => all.all().map(|partition| part(partition, call.clone())).collect(),
        };
        Self { first: first.number, client, call, since: now, parts }
    }

    /// Goes as far as it can.
    ///
    /// # Errors
    /// It went where no request may go.
    pub(crate) fn go(&mut self, floor: &mut Floor, now: Duration, fault: Option<Fault>) -> Result<(), String> {
        let waited = now - self.since;
        for part in &mut self.parts {
            if part.told.is_none() {
                let is_gone = waited > PATIENCE || !floor.nodes.contains_key(&self.first);
                part.told = if is_gone {
                    Some((Told::Unknown, None))
                } else {
                    part.go(self.first, self.client.as_ref(), floor, waited > HOLD, fault)?
                };
            }
        }
        Ok(())
    }

    /// The answer, once all have answered.
    pub(crate) fn answer(&self, fault: Option<Fault>, turn: usize) -> Option<Answer> {
        let told: Option<Vec<_>> = self.parts.iter().map(|part| part.told.as_ref()).collect();
        let told = told?;
        let loads = told.iter().filter_map(|(_, from)| *from).collect();
        let told = match &self.call {
            Call::Clients(_) => {
                let pages = told.iter().filter_map(|(told, _)| match told {
                    Told::Clients(page) => Some(page.clone()),
                    _ => None,
                });
                let pages: Vec<_> = pages.collect();
                let is_missing = pages.len() < told.len() && fault != Some(Fault::PartialPage);
                if is_missing || pages.is_empty() { Told::Unknown } else { Told::Clients(merge(pages, PAGE).unwrap()) }
            }
            Call::Pull(after) => {
                let answers: BTreeMap<_, _> = self
                    .parts
                    .iter()
                    .zip(&told)
                    .filter_map(|(part, (told, _))| match told {
                        Told::Decisions(answer) => Some((part.partition, answer.clone())),
                        _ => None,
                    })
                    .collect();
                let cursors = after.as_deref().map_or_else(Cursors::default, |after| after.parse().unwrap());
                if answers.is_empty() { Told::Unknown } else { Told::Decisions(cursors.gather(answers, turn)) }
            }
            _ => told.first().map_or(Told::Unknown, |(told, _)| told.clone()),
        };
        Some(Answer { told, loads })
    }
}

impl Part {
    fn go(
        &mut self,
        first: u128,
        client: Option<&ClientName>,
        floor: &mut Floor,
        is_late: bool,
        fault: Option<Fault>,
    ) -> Result<Option<Reply>, String> {
        let Floor { nodes, replies, tickets } = floor;
        let unknown = Ok(Some((Told::Unknown, None)));
        let at = match &self.at {
            At::First => first,
            At::Second(at, _) => *at,
            At::Queued(at, ticket) => {
                let reply = replies.remove(ticket);
                return if reply.is_none() && !nodes.contains_key(at) { unknown } else { Ok(reply) };
            }
        };
        let Some(node) = nodes.get(&at) else { return unknown };
        if node.is_paused {
            return Ok(None);
        }
        let is_its = client.is_none_or(|client| node.partition_of(client) == self.partition);
        let place = match &self.at {
            At::Second(..) if !is_its && fault != Some(Fault::OtherPartitions) => Place::Nowhere,
            _ => node.place(self.partition),
        };
        let way = if let At::Second(_, way) = &mut self.at { way } else { &mut self.way };
        match way.next(&place, node.looks, is_late) {
            Step::Wait => Ok(None),
            Step::Serve => {
                *tickets += 1;
                let asked = Asked { ticket: *tickets, client, call: &self.call, known: self.known };
                if let Some(node) = nodes.get_mut(&at) {
                    node.ask(self.partition, &asked);
                }
                self.at = At::Queued(at, *tickets);
                Ok(None)
            }
            Step::Forward(_) if matches!(self.at, At::Second(..)) => {
                Err("what was forwarded is forwarded again".into())
            }
            Step::Forward(owner) => {
                match nodes.values().find(|node| node.url == owner.url) {
                    Some(node) => self.at = At::Second(node.number, Way::new(fault != Some(Fault::Loops))),
                    None => {
                        self.way.heard(Heard::Unreached);
                    }
                }
                Ok(None)
            }
            Step::Refuse(Refusal::NotOwner) => {
                self.at = At::First;
                Ok(self.way.heard(Heard::NotOwner).map(|_| (Told::Unknown, None)))
            }
            Step::Refuse(_) => unknown,
        }
    }
}
