//! A call on its way through the nodes: to the owner of a partition, or to those of all.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    Partition, Partitions,
    routing::{Cursors, ForwardFailure, PartitionLocation, RequestRouter, RoutingError, RoutingStep, merge_by_name},
};
use ratified_protocol::ClientName;

use super::{
    node::Node,
    ownership_term::OwnerRequest,
    state_machine::{Call, PAGE_SIZE, Response},
};
use crate::faults::Defect;

/// How long a node holds a request whose partition nobody serves.
const HOLD: Duration = Duration::from_millis(800);
/// How long a caller waits for a node that is silent.
const PATIENCE: Duration = Duration::from_millis(1500);

/// Nodes that live, by their numbers.
pub(crate) type Nodes = BTreeMap<u128, Node>;

/// An answer, and which load of which partition gives it.
pub(crate) type Reply = (Response, Option<(Partition, u64)>);

/// The nodes, and what they have answered.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    /// By their tickets.
    pub(crate) replies: BTreeMap<u64, Reply>,
    tickets: u64,
}

/// What one partition is asked.
struct Part {
    partition: Partition,
    call: Call,
    known_load: Option<u64>,
    way: RequestRouter,
    at: At,
    reply: Option<Reply>,
}

/// Where a call is.
enum At {
    /// At the node that the caller has asked.
    First,
    /// At another one.
    Second(u128, RequestRouter),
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
pub(crate) struct MergedResponse {
    pub(crate) response: Response,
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
            Part { partition, call, known_load: known, way: RequestRouter::new(false), at: At::First, reply: None }
        };
        let parts = match (&client, &call) {
            (Some(client), call) => vec![part(first.partition_of(client), call.clone())],
            (None, Call::PollDecisions(after)) => {
                let cursors = after.as_deref().map_or_else(Cursors::default, |after| after.parse().unwrap());
                all.all().map(|p| part(p, Call::PollDecisions(cursors.of(p).map(str::to_owned)))).collect()
            }
            (None, call) => all.all().map(|partition| part(partition, call.clone())).collect(),
        };
        Self { first: first.number, client, call, since: now, parts }
    }

    /// Goes as far as it can.
    ///
    /// # Errors
    /// It went where no request may go.
    pub(crate) fn advance(&mut self, floor: &mut Cluster, now: Duration, fault: Option<Defect>) -> Result<(), String> {
        let waited = now - self.since;
        for part in &mut self.parts {
            if part.reply.is_none() {
                let is_gone = waited > PATIENCE || !floor.nodes.contains_key(&self.first);
                part.reply = if is_gone {
                    Some((Response::Unknown, None))
                } else {
                    part.advance(self.first, self.client.as_ref(), floor, waited > HOLD, fault)?
                };
            }
        }
        Ok(())
    }

    /// The answer, once all have answered.
    pub(crate) fn merged_response(&self, fault: Option<Defect>, turn: usize) -> Option<MergedResponse> {
        let told: Option<Vec<_>> = self.parts.iter().map(|part| part.reply.as_ref()).collect();
        let told = told?;
        let loads = told.iter().filter_map(|(_, from)| *from).collect();
        let told = match &self.call {
            Call::ListClients(_) => {
                let pages = told.iter().filter_map(|(told, _)| match told {
                    Response::Clients(page) => Some(page.clone()),
                    _ => None,
                });
                let pages: Vec<_> = pages.collect();
                let is_missing = pages.len() < told.len() && fault != Some(Defect::PartialPage);
                if is_missing || pages.is_empty() {
                    Response::Unknown
                } else {
                    Response::Clients(merge_by_name(pages, PAGE_SIZE).unwrap())
                }
            }
            Call::PollDecisions(after) => {
                let answers: BTreeMap<_, _> = self
                    .parts
                    .iter()
                    .zip(&told)
                    .filter_map(|(part, (told, _))| match told {
                        Response::Decisions(answer) => Some((part.partition, answer.clone())),
                        _ => None,
                    })
                    .collect();
                let cursors = after.as_deref().map_or_else(Cursors::default, |after| after.parse().unwrap());
                if answers.is_empty() {
                    Response::Unknown
                } else {
                    Response::Decisions(cursors.merge_decisions(answers, turn))
                }
            }
            _ => told.first().map_or(Response::Unknown, |(told, _)| told.clone()),
        };
        Some(MergedResponse { response: told, loads })
    }
}

impl Part {
    fn advance(
        &mut self,
        first: u128,
        client: Option<&ClientName>,
        floor: &mut Cluster,
        is_late: bool,
        fault: Option<Defect>,
    ) -> Result<Option<Reply>, String> {
        let Cluster { nodes, replies, tickets } = floor;
        let unknown = Ok(Some((Response::Unknown, None)));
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
            At::Second(..) if !is_its && fault != Some(Defect::WrongPartitionCount) => PartitionLocation::Nowhere,
            _ => node.locate(self.partition),
        };
        let way = if let At::Second(_, way) = &mut self.at { way } else { &mut self.way };
        match way.next(&place, node.polls, is_late) {
            RoutingStep::Wait => Ok(None),
            RoutingStep::Serve => {
                *tickets += 1;
                let asked = OwnerRequest { ticket: *tickets, client, call: &self.call, known_load: self.known_load };
                if let Some(node) = nodes.get_mut(&at) {
                    node.handle_request(self.partition, &asked);
                }
                self.at = At::Queued(at, *tickets);
                Ok(None)
            }
            RoutingStep::Forward(_) if matches!(self.at, At::Second(..)) => {
                Err("what was forwarded is forwarded again".into())
            }
            RoutingStep::Forward(owner) => {
                match nodes.values().find(|node| node.url == owner.url) {
                    Some(node) => {
                        self.at = At::Second(node.number, RequestRouter::new(fault != Some(Defect::ForwardsTwice)))
                    }
                    None => {
                        self.way.on_forward_failure(ForwardFailure::Unreached);
                    }
                }
                Ok(None)
            }
            RoutingStep::Refuse(RoutingError::NotOwner) => {
                self.at = At::First;
                Ok(self.way.on_forward_failure(ForwardFailure::NotOwner).map(|_| (Response::Unknown, None)))
            }
            RoutingStep::Refuse(_) => unknown,
        }
    }
}
