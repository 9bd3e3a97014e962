//! The members of a consumer group.

use std::time::Duration;

use rdkafka::{
    ClientContext,
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use crate::ffi;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupMember {
    pub(crate) client_id: String,
    pub(crate) host: String,
    /// The number of assigned partitions; 0 during a rebalance.
    pub(crate) partitions: usize,
}

impl GroupMember {
    pub(crate) fn new(client_id: &str, host: &str, partitions: usize) -> Self {
        Self { client_id: client_id.to_owned(), host: host.trim_start_matches('/').to_owned(), partitions }
    }
}

/// Sends a request to every broker. `rd_kafka_DescribeConsumerGroups` would need only the group's coordinator, but in
/// librdkafka 2.16 it can abort the process if it times out while that is down. Blocks.
pub(crate) fn group_members<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    timeout: Duration,
) -> KafkaResult<Vec<GroupMember>> {
    let list = client.fetch_group_list(Some(group), timeout)?;
    // The classic request shows a group of the consumer protocol (KIP-848) as dead. It also hides the group's errors.
    if list.groups().iter().any(|group| group.members().is_empty() && group.state() != "Empty") {
        return at_coordinator(client, group, timeout);
    }
    let members = list.groups().iter().flat_map(|group| group.members()).map(|member| {
        let partitions = member.assignment().and_then(count_partitions).unwrap_or(0);
        GroupMember::new(member.client_id(), member.client_host(), partitions)
    });
    Ok(members.collect())
}

/// Tries each broker, so that librdkafka does not wait for the coordinator itself. Blocks.
fn at_coordinator<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    timeout: Duration,
) -> KafkaResult<Vec<GroupMember>> {
    for broker in ffi::known_brokers(client) {
        match ffi::describe_group(client, group, broker, timeout) {
            Err(KafkaError::AdminOp(Code::NotCoordinator)) => {}
            Err(KafkaError::AdminOp(Code::GroupIdNotFound)) => return Ok(Vec::new()),
            members => return members,
        }
    }
    Err(KafkaError::AdminOp(Code::NotCoordinator))
}

/// Reads a `ConsumerProtocolAssignment`: a version, and an array of topics that each have an array of partitions.
fn count_partitions(mut assignment: &[u8]) -> Option<usize> {
    let mut take = |length: usize| assignment.split_off(..length);
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number: usize, byte| (number << 8) | usize::from(*byte));
    take(2)?;
    let mut total = 0;
    for _ in 0..number(take(4)?) {
        let name = number(take(2)?);
        take(name)?;
        let partitions = number(take(4)?);
        take(partitions.checked_mul(4)?)?;
        total += partitions;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_counted_in_a_complete_assignment_only() {
        let assignment = b"\0\x03\0\0\0\x02\0\x01a\0\0\0\x02\0\0\0\0\0\0\0\x07\0\x02bc\0\0\0\x01\0\0\0\x01";
        assert_eq!(count_partitions(assignment), Some(3));
        assert!((0..assignment.len()).all(|length| count_partitions(&assignment[..length]).is_none()));
    }
}
