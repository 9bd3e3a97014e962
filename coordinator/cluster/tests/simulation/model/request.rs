//! Routes a user's request through the simulated coordinator nodes, with the real [`RequestRouter`].
//!
//! 1. The request arrives at any node, its *entry node*.
//! 2. It becomes one subrequest for its client's partition. A listing of clients, or a poll for decisions, becomes one
//!    subrequest for every partition.
//! 3. The entry node serves each subrequest, or forwards it to the partition's owner.
//! 4. Once all subrequests have a reply, the replies are merged into one response.
//!
//! A run may enable one `Defect`: a deliberate bug that the simulation must detect.

use std::{collections::BTreeMap, time::Duration};

use ratified_cluster::{
    partition::{Partition, Partitions},
    routing::{Cursors, ForwardFailure, PartitionLocation, RequestRouter, RoutingError, RoutingStep, merge_by_name},
};
use ratified_protocol::ClientName;

use super::{
    node::Node,
    ownership_term::OwnerRequest,
    state_machine::{Call, PAGE_SIZE, Response},
};
use crate::faults::Defect;

/// How long a node holds a request while the partition has no reachable owner.
const OWNER_WAIT_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a user waits for a response.
const USER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The response to one subrequest.
pub(crate) struct Reply {
    pub(crate) response: Response,
    /// The partition and the load number of the owner that responded, or `None` if no owner did. A load number grows
    /// with each new owner, like a leader epoch.
    pub(crate) load: Option<(Partition, u64)>,
}

impl Reply {
    /// The reply to a subrequest that failed or timed out.
    pub(crate) const UNKNOWN: Self = Self { response: Response::Unknown, load: None };
}

/// The running nodes, and their replies that no user has collected yet.
#[derive(Default)]
pub(crate) struct Cluster {
    /// The nodes by number.
    pub(crate) nodes: BTreeMap<u128, Node>,
    /// The replies by *ticket*, the number that a subrequest gets when an owner accepts it.
    pub(crate) replies: BTreeMap<u64, Reply>,
    last_ticket: u64,
}

/// The part of a request that goes to one partition.
struct Subrequest {
    partition: Partition,
    call: Call,
    /// The highest load number that the user has seen for the partition, if any.
    known_load: Option<u64>,
    /// The routing state at the entry node.
    router: RequestRouter,
    stage: Stage,
    reply: Option<Reply>,
}

/// How far a subrequest has come.
enum Stage {
    /// The entry node is routing it.
    AtEntryNode,
    /// The entry node has forwarded it to `node`, which is routing it.
    Forwarded { node: u128, router: RequestRouter },
    /// `node` has executed it as the owner, and will reply under `ticket`.
    AwaitingReply { node: u128, ticket: u64 },
}

/// One attempt at a user's operation (`Call`). A retry is a new `Request`.
pub(crate) struct Request {
    entry_node: u128,
    client: Option<ClientName>,
    call: Call,
    sent_at: Duration,
    subrequests: Vec<Subrequest>,
}

/// The response that the user receives.
pub(crate) struct MergedResponse {
    pub(crate) response: Response,
    /// The partition and the load number of each owner that responded.
    pub(crate) loads: Vec<(Partition, u64)>,
}

impl Request {
    /// Creates a request at `entry_node`. `known_loads` has the highest load number seen for each partition.
    pub(crate) fn new(
        entry_node: &Node,
        client: Option<ClientName>,
        call: Call,
        known_loads: &BTreeMap<Partition, u64>,
        now: Duration,
    ) -> Self {
        let partitions = Partitions::new(2).unwrap();
        let subrequest = |partition: Partition, call: Call| Subrequest {
            partition,
            call,
            known_load: known_loads.get(&partition).copied(),
            // `false` means that the request comes from a user, and was not forwarded.
            router: RequestRouter::new(false),
            stage: Stage::AtEntryNode,
            reply: None,
        };
        let subrequests = match (&client, &call) {
            (Some(client), call) => vec![subrequest(entry_node.partition_of(client), call.clone())],
            (None, Call::PollDecisions(cursor)) => {
                let cursors = parse_cursors(cursor.as_deref());
                let poll_of = |partition| Call::PollDecisions(cursors.of(partition).map(str::to_owned));
                partitions.all().map(|partition| subrequest(partition, poll_of(partition))).collect()
            }
            (None, call) => partitions.all().map(|partition| subrequest(partition, call.clone())).collect(),
        };
        Self { entry_node: entry_node.number, client, call, sent_at: now, subrequests }
    }

    /// Takes one routing step for each subrequest that has no reply yet.
    ///
    /// # Errors
    /// A subrequest was forwarded twice.
    pub(crate) fn advance(
        &mut self,
        cluster: &mut Cluster,
        now: Duration,
        defect: Option<Defect>,
    ) -> Result<(), String> {
        let elapsed = now - self.sent_at;
        let is_past_deadline = elapsed > OWNER_WAIT_TIMEOUT;
        for subrequest in &mut self.subrequests {
            if subrequest.reply.is_some() {
                continue;
            }
            let entry_node_crashed = !cluster.nodes.contains_key(&self.entry_node);
            subrequest.reply = if elapsed > USER_TIMEOUT || entry_node_crashed {
                Some(Reply::UNKNOWN)
            } else {
                subrequest.advance(self.entry_node, self.client.as_ref(), cluster, is_past_deadline, defect)?
            };
        }
        Ok(())
    }

    /// Returns the merged response, or `None` while a subrequest has no reply.
    ///
    /// `rotation` selects the partition whose decisions come first in the response to a poll.
    pub(crate) fn merged_response(&self, defect: Option<Defect>, rotation: usize) -> Option<MergedResponse> {
        let replies: Vec<_> =
            self.subrequests.iter().map(|subrequest| subrequest.reply.as_ref()).collect::<Option<_>>()?;
        let loads = replies.iter().filter_map(|reply| reply.load).collect();
        let response = match &self.call {
            // A page needs every partition. Otherwise its token would skip the clients of the missing one.
            Call::ListClients(_) => {
                let mut pages = Vec::new();
                for reply in &replies {
                    if let Response::Clients(page) = &reply.response {
                        pages.push(page.clone());
                    }
                }
                // The planted defect `PartialPage` merges the pages that arrived, and so skips those clients.
                let lacks_a_partition = pages.len() < replies.len() && defect != Some(Defect::PartialPage);
                if lacks_a_partition || pages.is_empty() {
                    Response::Unknown
                } else {
                    Response::Clients(merge_by_name(pages, PAGE_SIZE).unwrap())
                }
            }
            // A poll needs only one partition, because each partition has its own cursor.
            Call::PollDecisions(cursor) => {
                let mut responses = BTreeMap::new();
                for (subrequest, reply) in self.subrequests.iter().zip(&replies) {
                    if let Response::Decisions(decisions) = &reply.response {
                        responses.insert(subrequest.partition, decisions.clone());
                    }
                }
                let cursors = parse_cursors(cursor.as_deref());
                if responses.is_empty() {
                    Response::Unknown
                } else {
                    Response::Decisions(cursors.merge_decisions(responses, rotation))
                }
            }
            _ => replies.first().map_or(Response::Unknown, |reply| reply.response.clone()),
        };
        Some(MergedResponse { response, loads })
    }
}

/// Splits a user's cursor into one cursor for each partition.
fn parse_cursors(cursor: Option<&str>) -> Cursors {
    cursor.map_or_else(Cursors::default, |cursor| cursor.parse().unwrap())
}

impl Subrequest {
    /// Takes one routing step. Returns the reply, or `None` if the subrequest is still in progress.
    fn advance(
        &mut self,
        entry_node: u128,
        client: Option<&ClientName>,
        cluster: &mut Cluster,
        is_past_deadline: bool,
        defect: Option<Defect>,
    ) -> Result<Option<Reply>, String> {
        let Cluster { nodes, replies, last_ticket } = cluster;
        // Find the node that has the subrequest. If an owner has already executed it, only look for the reply.
        let node_number = match &self.stage {
            Stage::AtEntryNode => entry_node,
            Stage::Forwarded { node, .. } => *node,
            Stage::AwaitingReply { node, ticket } => {
                let reply = replies.remove(ticket);
                let crashed_before_reply = reply.is_none() && !nodes.contains_key(node);
                return Ok(if crashed_before_reply { Some(Reply::UNKNOWN) } else { reply });
            }
        };
        let Some(node) = nodes.get(&node_number) else { return Ok(Some(Reply::UNKNOWN)) };
        if node.is_paused {
            return Ok(None);
        }

        // A node rejects a forwarded request if it maps the client to a different partition than the entry node did.
        // The location `Unserved` makes its router do that. The planted defect `WrongPartitionCount` omits this check.
        let was_forwarded = matches!(self.stage, Stage::Forwarded { .. });
        let agrees_on_partition = client.is_none_or(|client| node.partition_of(client) == self.partition);
        let location = if was_forwarded && !agrees_on_partition && defect != Some(Defect::WrongPartitionCount) {
            PartitionLocation::Unserved
        } else {
            node.locate(self.partition)
        };
        // Let that node's router choose the next step, and carry it out.
        let router = if let Stage::Forwarded { router, .. } = &mut self.stage { router } else { &mut self.router };
        match router.next(&location, node.poll_count, is_past_deadline) {
            RoutingStep::Wait => Ok(None),
            RoutingStep::Serve => {
                *last_ticket += 1;
                let ticket = *last_ticket;
                let request = OwnerRequest { ticket, client, call: &self.call, known_load: self.known_load };
                if let Some(node) = nodes.get_mut(&node_number) {
                    node.handle_request(self.partition, &request);
                }
                self.stage = Stage::AwaitingReply { node: node_number, ticket };
                Ok(None)
            }
            RoutingStep::Forward(_) if was_forwarded => Err("a request was forwarded twice".into()),
            RoutingStep::Forward(owner) => {
                if let Some(owner_node) = nodes.values().find(|node| node.url == owner.url) {
                    // The planted defect omits the mark, so a receiver that is not the owner forwards the request
                    // again.
                    let is_marked_as_forwarded = defect != Some(Defect::ForwardsTwice);
                    let router = RequestRouter::new(is_marked_as_forwarded);
                    self.stage = Stage::Forwarded { node: owner_node.number, router };
                } else {
                    // The owner has crashed. The entry node tries again after its next poll.
                    self.router.on_forward_failure(ForwardFailure::NotSent);
                }
                Ok(None)
            }
            // The receiver is not the owner. The subrequest returns to the entry node, whose router retries or fails
            // it.
            RoutingStep::Reject(RoutingError::NotOwner) => {
                self.stage = Stage::AtEntryNode;
                let error = self.router.on_forward_failure(ForwardFailure::NotOwner);
                Ok(error.map(|_| Reply::UNKNOWN))
            }
            RoutingStep::Reject(_) => Ok(Some(Reply::UNKNOWN)),
        }
    }
}
