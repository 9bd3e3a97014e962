//! Routes one request to the owner of its partition. [`RequestRouter`] decides each step, and its caller does the I/O.
//!
//! Each coordinator process, or *node*, regularly *polls* etcd for a *view*: a snapshot of the live nodes and of each
//! partition's owner. Routing follows the latest view.
//!
//! 1. If this node owns the partition, it serves the request.
//! 2. If another node owns it, this node forwards the request. A forwarded request is never forwarded again, so nodes
//!    that disagree about the owner cannot form a loop.
//! 3. If the partition has no owner, or this node is still loading its data, the request waits until its deadline.
//! 4. If forwarding fails and the request was certainly not applied, it is retried after the next poll.

use std::collections::BTreeMap;

use ratified_protocol::{Code, Problem, StoreId};
use uuid::Uuid;

use crate::{
    membership::View,
    ownership::owner_of,
    partition::{Partition, Partitions},
    schema::NodeId,
};

/// The number of "not the owner" responses after which a request fails. This allows one retry, with a newer view.
const MAX_NOT_OWNER_RESPONSES: u8 = 2;

/// Where a partition is served, according to the local node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PartitionLocation {
    /// This node serves it.
    Local,
    /// This node will serve it, but is still loading it from the store.
    Loading,
    /// Another node owns it.
    Remote(Owner),
    /// No node is known to serve it.
    Unserved,
}

/// The remote owner of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Owner {
    /// The owner's URL.
    pub url: String,
    /// The owner's epoch, which grows with each change of owner like a leader epoch in Kafka.
    pub load_count: u64,
}

/// What the coordinator must do next with a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RoutingStep {
    /// Handle the request on this node.
    Serve,
    /// Forward the request to this owner, together with its [`forwarding_target`].
    Forward(Owner),
    /// Wait until the partition's location changes, or until the next poll of the cluster.
    Wait,
    /// Reject the request. It was not applied.
    Reject(RoutingError),
}

/// Why forwarding a request produced no response that can be returned to the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ForwardFailure {
    /// The other node does not own the partition, and did not apply the request.
    NotOwner,
    /// The connection failed, so the request was not sent.
    NotSent,
    /// The request was sent, but no complete response arrived. It may have been applied.
    NoResponse,
}

/// Why routing a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RoutingError {
    /// The partition has no reachable owner yet. The request was not applied.
    Loading,
    /// This node received a forwarded request for a partition that it does not own. The response must report that in a
    /// header, so that the forwarding node can retry.
    NotOwner,
    /// The request was sent to the owner, and may have been applied.
    Unknown,
}

/// The routing state of one request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RequestRouter {
    /// Whether another node forwarded the request to this one.
    was_forwarded: bool,
    not_owner_responses: u8,
    /// How many times this node had polled etcd when it last forwarded the request. `None` if it has not forwarded it.
    forwarded_at_poll: Option<u64>,
}

impl RequestRouter {
    /// Creates the router for a request. `was_forwarded` is whether it came from another node instead of a caller.
    pub const fn new(was_forwarded: bool) -> Self {
        Self { was_forwarded, not_owner_responses: 0, forwarded_at_poll: None }
    }

    /// Returns the next step for the request.
    ///
    /// `poll_count` is the number of times that this node has polled the cluster, and `location` reflects the latest
    /// poll. `is_past_deadline` is whether the request has used up its time to wait for an owner.
    pub fn next(&mut self, location: &PartitionLocation, poll_count: u64, is_past_deadline: bool) -> RoutingStep {
        match location {
            PartitionLocation::Local => RoutingStep::Serve,
            // Reject the request instead of forwarding it again, so that the sender retries.
            PartitionLocation::Remote(_) | PartitionLocation::Unserved if self.was_forwarded => {
                RoutingStep::Reject(RoutingError::NotOwner)
            }
            // The time to find an owner is over. `RoutingError::Loading` covers every reason for having none.
            _ if is_past_deadline => RoutingStep::Reject(RoutingError::Loading),
            // Forward the request, but at most once per poll. After a failure, only a newer view can show a different
            // owner, so until then the request waits in the arm below.
            PartitionLocation::Remote(owner) if self.forwarded_at_poll.is_none_or(|last| poll_count > last) => {
                self.forwarded_at_poll = Some(poll_count);
                RoutingStep::Forward(owner.clone())
            }
            PartitionLocation::Remote(_) | PartitionLocation::Loading | PartitionLocation::Unserved => {
                RoutingStep::Wait
            }
        }
    }

    /// Handles a failure of the last [`RoutingStep::Forward`]. Returns the error for the caller, or `None` if routing
    /// continues with [`next`](Self::next).
    pub fn on_forward_failure(&mut self, failure: ForwardFailure) -> Option<RoutingError> {
        match failure {
            ForwardFailure::NotSent => None,
            // The request was sent and its response was lost, so only the caller can decide to retry.
            ForwardFailure::NoResponse => Some(RoutingError::Unknown),
            ForwardFailure::NotOwner => {
                // This node's view was outdated. Retry once, and then report that the partition has no owner yet.
                self.not_owner_responses += 1;
                (self.not_owner_responses >= MAX_NOT_OWNER_RESPONSES).then_some(RoutingError::Loading)
            }
        }
    }
}

impl RoutingError {
    /// Returns the error response for the caller. In every case, the caller should retry the same request.
    pub fn problem(self) -> Problem {
        let (code, detail) = match self {
            Self::Loading => {
                (Code::CoordinatorLoading, "this client's partition has no reachable owner yet; retry the request")
            }
            Self::NotOwner => {
                (Code::CoordinatorLoading, "this coordinator does not own the partition; the request was not applied")
            }
            Self::Unknown => (
                Code::StorageUnavailable,
                "the partition's owner did not respond and may have applied the request; retry the same \
                 request",
            ),
        };
        Problem::new(code, detail)
    }
}

impl View {
    /// Returns the location of a partition that `local_node` is neither serving nor loading.
    ///
    /// If the view still names `local_node` as the owner, the result is [`PartitionLocation::Unserved`].
    pub fn locate(&self, partition: Partition, local_node: NodeId) -> PartitionLocation {
        // A partition's claim is the etcd value that names its owner.
        let claim = self.claims.get(&partition).map(|claim| &claim.record);
        match (owner_of(self, partition), claim) {
            (Some(owner), Some(claim)) if owner != local_node => {
                PartitionLocation::Remote(Owner { url: claim.url.clone(), load_count: claim.load_count })
            }
            _ => PartitionLocation::Unserved,
        }
    }
}

/// Returns the address that a forwarded request carries: the cluster id, the partition and the owner's epoch.
///
/// The receiver checks it with `target_partition`. The cluster id is included because a node of another cluster may
/// have taken over the owner's URL. The address reuses the type `StoreId`, which is a cluster id with a list of
/// partitions and their epochs. Here the list has exactly one partition.
pub fn forwarding_target(cluster: Uuid, partition: Partition, owner: &Owner) -> Option<StoreId> {
    StoreId::partitioned(cluster, BTreeMap::from([(partition.number(), owner.load_count)])).ok()
}

/// Returns the partition that a forwarded request is for, given its [`forwarding_target`].
///
/// # Errors
/// The target names another cluster, or does not name exactly one of this cluster's partitions.
pub fn target_partition(cluster: Uuid, partitions: Partitions, target: &StoreId) -> Result<Partition, RoutingError> {
    // Each part is `(partition number, epoch)`. The number is `None` in the id of a standalone coordinator. Require
    // exactly one part, with a number. The epoch is not checked.
    let mut parts = target.parts();
    match (parts.next(), parts.next()) {
        (Some((Some(number), _)), None) if target.cluster_id() == cluster => {
            partitions.get(number).ok_or(RoutingError::NotOwner)
        }
        _ => Err(RoutingError::NotOwner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the location of a remote owner with this epoch.
    fn there(load_count: u64) -> PartitionLocation {
        PartitionLocation::Remote(owner(load_count))
    }

    fn owner(load_count: u64) -> Owner {
        Owner { url: format!("http://{load_count}"), load_count }
    }

    #[test]
    fn request_is_served_by_the_owner_or_forwarded_to_it() {
        // In these tests, `new` takes `was_forwarded`, and `next` takes the location, `poll_count` and
        // `is_past_deadline`.
        //
        // The owner serves a request, forwarded or not, even past the deadline. Any other node forwards it.
        assert_eq!(RequestRouter::new(false).next(&PartitionLocation::Local, 1, true), RoutingStep::Serve);
        assert_eq!(RequestRouter::new(true).next(&PartitionLocation::Local, 1, true), RoutingStep::Serve);
        assert_eq!(RequestRouter::new(false).next(&there(5), 1, false), RoutingStep::Forward(owner(5)));
    }

    #[test]
    fn forwarded_request_is_never_forwarded_again() {
        // A node that is not the owner rejects a forwarded request, whether or not it knows the owner.
        for location in [there(5), PartitionLocation::Unserved] {
            assert_eq!(RequestRouter::new(true).next(&location, 1, false), RoutingStep::Reject(RoutingError::NotOwner));
        }
        // An owner that is still loading holds the request until the deadline, and then rejects it.
        assert_eq!(
            RequestRouter::new(true).next(&PartitionLocation::Loading, 1, false),
            RoutingStep::Wait,
            "this node is the owner, but is still loading"
        );
        assert_eq!(
            RequestRouter::new(true).next(&PartitionLocation::Loading, 1, true),
            RoutingStep::Reject(RoutingError::Loading)
        );
    }

    #[test]
    fn not_owner_response_is_retried_once_after_a_new_poll() {
        let mut router = RequestRouter::new(false);
        assert_eq!(router.next(&there(5), 1, false), RoutingStep::Forward(owner(5)));
        // The first "not the owner" response returns no error, so routing continues.
        assert_eq!(router.on_forward_failure(ForwardFailure::NotOwner), None);
        assert_eq!(router.next(&there(5), 1, false), RoutingStep::Wait, "the cluster has not been polled again");
        assert_eq!(router.next(&there(6), 2, false), RoutingStep::Forward(owner(6)));
        // The second one ends the request: the caller learns that the partition has no reachable owner yet.
        assert_eq!(router.on_forward_failure(ForwardFailure::NotOwner), Some(RoutingError::Loading));
    }

    #[test]
    fn unreachable_owner_is_retried_until_the_deadline() {
        let mut router = RequestRouter::new(false);
        // Each connection fails (`NotSent`), and the request is forwarded again after each new poll.
        for poll_count in 1..=5 {
            assert_eq!(router.next(&there(5), poll_count, false), RoutingStep::Forward(owner(5)));
            assert_eq!(router.on_forward_failure(ForwardFailure::NotSent), None);
        }
        // The deadline ends the retries.
        assert_eq!(router.next(&there(5), 6, true), RoutingStep::Reject(RoutingError::Loading));
        // In contrast, a connection that breaks after the request was sent (`NoResponse`) ends the routing at once.
        assert_eq!(
            router.on_forward_failure(ForwardFailure::NoResponse),
            Some(RoutingError::Unknown),
            "the request may have been applied"
        );
    }

    #[test]
    fn request_without_an_owner_waits_and_is_rejected_at_the_deadline() {
        for location in [PartitionLocation::Unserved, PartitionLocation::Loading] {
            assert_eq!(RequestRouter::new(false).next(&location, 1, false), RoutingStep::Wait);
            assert_eq!(RequestRouter::new(false).next(&location, 1, true), RoutingStep::Reject(RoutingError::Loading));
        }
        // The caller sees the same error code in both cases in which the request was certainly not applied.
        let code = |error: RoutingError| error.problem().code.known();
        assert_eq!(code(RoutingError::Loading), Some(Code::CoordinatorLoading));
        assert_eq!(code(RoutingError::NotOwner), Some(Code::CoordinatorLoading));
        assert_eq!(code(RoutingError::Unknown), Some(Code::StorageUnavailable));
    }

    #[test]
    fn target_of_another_cluster_or_an_unknown_partition_is_rejected() {
        let cluster_id = Uuid::from_u128(1);
        let four = Partitions::new(4).unwrap();
        let three = four.get(3).unwrap();
        let valid = forwarding_target(cluster_id, three, &owner(7)).unwrap();
        // The text form is `<cluster id>.<partition>:<owner epoch>`.
        assert_eq!(valid.to_string(), "00000000-0000-0000-0000-000000000001.3:7");
        assert_eq!(target_partition(cluster_id, four, &valid), Ok(three));
        // The receiver belongs to another cluster, or has only the partitions 0 to 2.
        assert_eq!(target_partition(Uuid::from_u128(2), four, &valid), Err(RoutingError::NotOwner));
        assert_eq!(target_partition(cluster_id, Partitions::new(3).unwrap(), &valid), Err(RoutingError::NotOwner));
        // The first target names no partition, and the second names two.
        for invalid in
            [StoreId::new(cluster_id, 7), StoreId::partitioned(cluster_id, BTreeMap::from([(0, 1), (3, 7)])).unwrap()]
        {
            assert_eq!(target_partition(cluster_id, four, &invalid), Err(RoutingError::NotOwner));
        }
    }
}
