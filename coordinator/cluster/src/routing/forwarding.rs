//! The way of one request to the owner of its partition.

use std::collections::BTreeMap;

use ratified_protocol::{Code, Problem, StoreId};
use uuid::Uuid;

use crate::{
    membership::View,
    ownership::owner_of,
    partition::{Partition, Partitions},
    schema::NodeId,
};

/// Most nodes that a request is sent to: the owner as it was seen, and once more as it is seen after that one has said that
/// it is not.
const MAX_FORWARDS: u8 = 2;

/// Where a partition is served, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PartitionLocation {
    /// By this node.
    Here,
    /// By this node, once it has read back what is stored.
    Loading,
    /// By another node.
    There(Owner),
    /// By nobody.
    Nowhere,
}

/// Another node that has a partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Owner {
    /// Where it is reached.
    pub url: String,
    /// The load that its claim was made for.
    pub loads: u64,
}

/// What becomes of a request now.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RoutingStep {
    /// It is carried out here.
    Serve,
    /// It is sent there, with what [`forwarding_target`] says.
    Forward(Owner),
    /// It waits until the place has changed, or the cluster was looked at again.
    Wait,
    /// It is refused, and nothing was done.
    Refuse(RoutingError),
}

/// What is heard of a request that was forwarded, if it is no answer for the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ForwardFailure {
    /// The other node is not the owner, and has done nothing.
    NotOwner,
    /// There was no connection: nothing was sent.
    Unreached,
    /// It was sent, and no whole answer came: it may have been carried out.
    Cut,
}

/// Why a request is not carried out, or nobody can tell whether it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RoutingError {
    /// Nobody serves the partition yet.
    Loading,
    /// The request was forwarded to one that does not own the partition. The answer has to say so in a header.
    NotOwner,
    /// It was sent to the owner, and may have been carried out.
    Unknown,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RequestRouter {
    was_forwarded: bool,
    refused: u8,
    /// The look at the cluster after which it was sent last.
    sent_after: Option<u64>,
}

impl RequestRouter {
    /// A request of a caller, or one that another node has forwarded.
    pub const fn new(was_forwarded: bool) -> Self {
        Self { was_forwarded, refused: 0, sent_after: None }
    }

    /// What becomes of it, given where its partition is after so many looks at the cluster, and whether it has waited long
    /// enough.
    pub fn next(&mut self, place: &PartitionLocation, looks: u64, is_late: bool) -> RoutingStep {
        match place {
            PartitionLocation::Here => RoutingStep::Serve,
            PartitionLocation::There(_) | PartitionLocation::Nowhere if self.was_forwarded => {
                RoutingStep::Refuse(RoutingError::NotOwner)
            }
            _ if is_late => RoutingStep::Refuse(RoutingError::Loading),
            // Who has just failed is not asked again before somebody has looked who it is by now.
            PartitionLocation::There(owner) if self.sent_after.is_none_or(|before| looks > before) => {
                self.sent_after = Some(looks);
                RoutingStep::Forward(owner.clone())
            }
            PartitionLocation::There(_) | PartitionLocation::Loading | PartitionLocation::Nowhere => RoutingStep::Wait,
        }
    }

    /// Takes what was heard of the last [`RoutingStep::Forward`]; nothing, and it goes on.
    pub fn on_forward_failure(&mut self, heard: ForwardFailure) -> Option<RoutingError> {
        match heard {
            ForwardFailure::Unreached => None,
            ForwardFailure::Cut => Some(RoutingError::Unknown),
            ForwardFailure::NotOwner => {
                self.refused += 1;
                (self.refused >= MAX_FORWARDS).then_some(RoutingError::Loading)
            }
        }
    }
}

impl RoutingError {
    /// What the caller is told: to send the same request again, in each case.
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
    /// Where a partition is, as a node sees it that does not serve it.
    pub fn locate(&self, partition: Partition, me: NodeId) -> PartitionLocation {
        let claim = self.claims.get(&partition).map(|claim| &claim.record);
        match (owner_of(self, partition), claim) {
            (Some(holder), Some(claim)) if holder != me => {
                PartitionLocation::There(Owner { url: claim.url.clone(), loads: claim.loads })
            }
            _ => PartitionLocation::Nowhere,
        }
    }
}

/// What a request that is forwarded says of the partition that it is for. The cluster belongs to it: there may be another
/// one at the same URL by now.
pub fn forwarding_target(cluster: Uuid, partition: Partition, owner: &Owner) -> Option<StoreId> {
    StoreId::partitioned(cluster, BTreeMap::from([(partition.number(), owner.loads)])).ok()
}

/// Which partition of this cluster a request that was forwarded is for.
///
/// # Errors
/// It is for another cluster, or for a partition that this one does not have.
pub fn target_partition(cluster: Uuid, partitions: Partitions, named: &StoreId) -> Result<Partition, RoutingError> {
    let mut parts = named.parts();
    match (parts.next(), parts.next()) {
        (Some((Some(number), _)), None) if named.cluster_id() == cluster => {
            partitions.get(number).ok_or(RoutingError::NotOwner)
        }
        _ => Err(RoutingError::NotOwner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(loads: u64) -> PartitionLocation {
        PartitionLocation::There(owner(loads))
    }

    fn owner(loads: u64) -> Owner {
        Owner { url: format!("http://{loads}"), loads }
    }

    #[test]
    fn a_request_is_carried_out_by_the_owner_or_sent_to_it() {
        assert_eq!(RequestRouter::new(false).next(&PartitionLocation::Here, 1, true), RoutingStep::Serve);
        assert_eq!(RequestRouter::new(true).next(&PartitionLocation::Here, 1, true), RoutingStep::Serve);
        assert_eq!(RequestRouter::new(false).next(&there(5), 1, false), RoutingStep::Forward(owner(5)));
    }

    #[test]
    fn what_was_forwarded_is_never_forwarded_again() {
        for place in [there(5), PartitionLocation::Nowhere] {
            assert_eq!(RequestRouter::new(true).next(&place, 1, false), RoutingStep::Refuse(RoutingError::NotOwner));
        }
        assert_eq!(
            RequestRouter::new(true).next(&PartitionLocation::Loading, 1, false),
            RoutingStep::Wait,
            "it is the right one, a moment too early"
        );
        assert_eq!(
            RequestRouter::new(true).next(&PartitionLocation::Loading, 1, true),
            RoutingStep::Refuse(RoutingError::Loading)
        );
    }

    #[test]
    fn who_is_not_the_owner_is_followed_by_one_more() {
        let mut way = RequestRouter::new(false);
        assert_eq!(way.next(&there(5), 1, false), RoutingStep::Forward(owner(5)));
        assert_eq!(way.on_forward_failure(ForwardFailure::NotOwner), None);
        assert_eq!(way.next(&there(5), 1, false), RoutingStep::Wait, "nobody has looked who it is by now");
        assert_eq!(way.next(&there(6), 2, false), RoutingStep::Forward(owner(6)));
        assert_eq!(way.on_forward_failure(ForwardFailure::NotOwner), Some(RoutingError::Loading));
    }

    #[test]
    fn who_cannot_be_reached_is_tried_again_until_it_is_late() {
        let mut way = RequestRouter::new(false);
        for looks in 1..=5 {
            assert_eq!(way.next(&there(5), looks, false), RoutingStep::Forward(owner(5)));
            assert_eq!(way.on_forward_failure(ForwardFailure::Unreached), None);
        }
        assert_eq!(way.next(&there(5), 6, true), RoutingStep::Refuse(RoutingError::Loading));
        assert_eq!(
            way.on_forward_failure(ForwardFailure::Cut),
            Some(RoutingError::Unknown),
            "it may have been carried out"
        );
    }

    #[test]
    fn without_an_owner_a_request_waits_and_then_is_refused() {
        for place in [PartitionLocation::Nowhere, PartitionLocation::Loading] {
            assert_eq!(RequestRouter::new(false).next(&place, 1, false), RoutingStep::Wait);
            assert_eq!(RequestRouter::new(false).next(&place, 1, true), RoutingStep::Refuse(RoutingError::Loading));
        }
        let code = |refusal: RoutingError| refusal.problem().code.known();
        assert_eq!(code(RoutingError::Loading), Some(Code::CoordinatorLoading));
        assert_eq!(code(RoutingError::NotOwner), Some(Code::CoordinatorLoading));
        assert_eq!(code(RoutingError::Unknown), Some(Code::StorageUnavailable));
    }

    #[test]
    fn who_is_asked_by_a_node_of_another_cluster_or_of_other_partitions_is_not_the_owner() {
        let (ours, four) = (Uuid::from_u128(1), Partitions::new(4).unwrap());
        let three = four.get(3).unwrap();
        let right = forwarding_target(ours, three, &owner(7)).unwrap();
        assert_eq!(right.to_string(), "00000000-0000-0000-0000-000000000001.3:7");
        assert_eq!(target_partition(ours, four, &right), Ok(three));
        assert_eq!(target_partition(Uuid::from_u128(2), four, &right), Err(RoutingError::NotOwner));
        assert_eq!(target_partition(ours, Partitions::new(3).unwrap(), &right), Err(RoutingError::NotOwner));
        for wrong in [StoreId::new(ours, 7), StoreId::partitioned(ours, BTreeMap::from([(0, 1), (3, 7)])).unwrap()] {
            assert_eq!(target_partition(ours, four, &wrong), Err(RoutingError::NotOwner));
        }
    }
}
