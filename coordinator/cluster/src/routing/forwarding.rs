//! The way of one request to the owner of its partition.

use std::collections::BTreeMap;

use ratified_protocol::{Code, Problem, StoreId};
use uuid::Uuid;

use crate::{
    membership::View,
    ownership::holder,
    partition::{Partition, Partitions},
    schema::NodeId,
};

/// Most nodes that a request is sent to: the owner as it was seen, and once more as it is seen after that one has said that
/// it is not.
const MAX_FORWARDS: u8 = 2;

/// Where a partition is served, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Place {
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
pub enum Step {
    /// It is carried out here.
    Serve,
    /// It is sent there, with what [`named`] says.
    Forward(Owner),
    /// It waits until the place has changed, or the cluster was looked at again.
    Wait,
    /// It is refused, and nothing was done.
    Refuse(Refusal),
}

/// What is heard of a request that was forwarded, if it is no answer for the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Heard {
    /// The other node is not the owner, and has done nothing.
    NotOwner,
    /// There was no connection: nothing was sent.
    Unreached,
    /// It was sent, and no whole answer came: it may have been carried out.
    Cut,
}

/// Why a request is not carried out, or nobody can tell whether it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Nobody serves the partition yet.
    Loading,
    /// The request was forwarded to one that does not own the partition. The answer has to say so in a header.
    NotOwner,
    /// It was sent to the owner, and may have been carried out.
    Unknown,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Way {
    was_forwarded: bool,
    refused: u8,
    /// The look at the cluster after which it was sent last.
    sent_after: Option<u64>,
}

impl Way {
    /// A request of a caller, or one that another node has forwarded.
    pub const fn new(was_forwarded: bool) -> Self {
        Self { was_forwarded, refused: 0, sent_after: None }
    }

    /// What becomes of it, given where its partition is after so many looks at the cluster, and whether it has waited long
    /// enough.
    pub fn next(&mut self, place: &Place, looks: u64, is_late: bool) -> Step {
        match place {
            Place::Here => Step::Serve,
            Place::There(_) | Place::Nowhere if self.was_forwarded => Step::Refuse(Refusal::NotOwner),
            _ if is_late => Step::Refuse(Refusal::Loading),
            // Who has just failed is not asked again before somebody has looked who it is by now.
            Place::There(owner) if self.sent_after.is_none_or(|before| looks > before) => {
                self.sent_after = Some(looks);
                Step::Forward(owner.clone())
            }
            Place::There(_) | Place::Loading | Place::Nowhere => Step::Wait,
        }
    }

    /// Takes what was heard of the last [`Step::Forward`]; nothing, and it goes on.
    pub fn heard(&mut self, heard: Heard) -> Option<Refusal> {
        match heard {
            Heard::Unreached => None,
            Heard::Cut => Some(Refusal::Unknown),
            Heard::NotOwner => {
                self.refused += 1;
                (self.refused >= MAX_FORWARDS).then_some(Refusal::Loading)
            }
        }
    }
}

impl Refusal {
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
    pub fn place(&self, partition: Partition, me: NodeId) -> Place {
        let claim = self.claims.get(&partition).map(|claim| &claim.record);
        match (holder(self, partition), claim) {
            (Some(holder), Some(claim)) if holder != me => {
                Place::There(Owner { url: claim.url.clone(), loads: claim.loads })
            }
            _ => Place::Nowhere,
        }
    }
}

/// What a request that is forwarded says of the partition that it is for. The cluster belongs to it: there may be another
/// one at the same URL by now.
pub fn named(cluster: Uuid, partition: Partition, owner: &Owner) -> Option<StoreId> {
    StoreId::partitioned(cluster, BTreeMap::from([(partition.number(), owner.loads)])).ok()
}

/// Which partition of this cluster a request that was forwarded is for.
///
/// # Errors
/// It is for another cluster, or for a partition that this one does not have.
pub fn whom(cluster: Uuid, partitions: Partitions, named: &StoreId) -> Result<Partition, Refusal> {
    let mut parts = named.parts();
    match (parts.next(), parts.next()) {
        (Some((Some(number), _)), None) if named.cluster_id() == cluster => {
            partitions.get(number).ok_or(Refusal::NotOwner)
        }
        _ => Err(Refusal::NotOwner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(loads: u64) -> Place {
        Place::There(owner(loads))
    }

    fn owner(loads: u64) -> Owner {
        Owner { url: format!("http://{loads}"), loads }
    }

    #[test]
    fn a_request_is_carried_out_by_the_owner_or_sent_to_it() {
        assert_eq!(Way::new(false).next(&Place::Here, 1, true), Step::Serve);
        assert_eq!(Way::new(true).next(&Place::Here, 1, true), Step::Serve);
        assert_eq!(Way::new(false).next(&there(5), 1, false), Step::Forward(owner(5)));
    }

    #[test]
    fn what_was_forwarded_is_never_forwarded_again() {
        for place in [there(5), Place::Nowhere] {
            assert_eq!(Way::new(true).next(&place, 1, false), Step::Refuse(Refusal::NotOwner));
        }
        assert_eq!(
            Way::new(true).next(&Place::Loading, 1, false),
            Step::Wait,
            "it is the right one, a moment too early"
        );
        assert_eq!(Way::new(true).next(&Place::Loading, 1, true), Step::Refuse(Refusal::Loading));
    }

    #[test]
    fn who_is_not_the_owner_is_followed_by_one_more() {
        let mut way = Way::new(false);
        assert_eq!(way.next(&there(5), 1, false), Step::Forward(owner(5)));
        assert_eq!(way.heard(Heard::NotOwner), None);
        assert_eq!(way.next(&there(5), 1, false), Step::Wait, "nobody has looked who it is by now");
        assert_eq!(way.next(&there(6), 2, false), Step::Forward(owner(6)));
        assert_eq!(way.heard(Heard::NotOwner), Some(Refusal::Loading));
    }

    #[test]
    fn who_cannot_be_reached_is_tried_again_until_it_is_late() {
        let mut way = Way::new(false);
        for looks in 1..=5 {
            assert_eq!(way.next(&there(5), looks, false), Step::Forward(owner(5)));
            assert_eq!(way.heard(Heard::Unreached), None);
        }
        assert_eq!(way.next(&there(5), 6, true), Step::Refuse(Refusal::Loading));
        assert_eq!(way.heard(Heard::Cut), Some(Refusal::Unknown), "it may have been carried out");
    }

    #[test]
    fn without_an_owner_a_request_waits_and_then_is_refused() {
        for place in [Place::Nowhere, Place::Loading] {
            assert_eq!(Way::new(false).next(&place, 1, false), Step::Wait);
            assert_eq!(Way::new(false).next(&place, 1, true), Step::Refuse(Refusal::Loading));
        }
        let code = |refusal: Refusal| refusal.problem().code.known();
        assert_eq!(code(Refusal::Loading), Some(Code::CoordinatorLoading));
        assert_eq!(code(Refusal::NotOwner), Some(Code::CoordinatorLoading));
        assert_eq!(code(Refusal::Unknown), Some(Code::StorageUnavailable));
    }

    #[test]
    fn who_is_asked_by_a_node_of_another_cluster_or_of_other_partitions_is_not_the_owner() {
        let (ours, four) = (Uuid::from_u128(1), Partitions::new(4).unwrap());
        let three = four.get(3).unwrap();
        let right = named(ours, three, &owner(7)).unwrap();
        assert_eq!(right.to_string(), "00000000-0000-0000-0000-000000000001.3:7");
        assert_eq!(whom(ours, four, &right), Ok(three));
        assert_eq!(whom(Uuid::from_u128(2), four, &right), Err(Refusal::NotOwner));
        assert_eq!(whom(ours, Partitions::new(3).unwrap(), &right), Err(Refusal::NotOwner));
        for wrong in [StoreId::new(ours, 7), StoreId::partitioned(ours, BTreeMap::from([(0, 1), (3, 7)])).unwrap()] {
            assert_eq!(whom(ours, four, &wrong), Err(Refusal::NotOwner));
        }
    }
}
