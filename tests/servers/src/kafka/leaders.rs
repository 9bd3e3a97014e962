//! Moves replicas and leaders, as `kafka-reassign-partitions` and `kafka-leader-election` do.

use std::io;

use super::{
    Kafka,
    topics::{TIMEOUT_MS, header, send},
};

const ELECT_LEADERS: i16 = 43;
const ALTER_PARTITION_REASSIGNMENTS: i16 = 45;
const NO_TAGS: u8 = 0;

impl Kafka {
    /// Makes the first replica of every partition its leader, if that replica is in sync. The request goes to `node`.
    ///
    /// # Errors
    /// The node is down or rejects the request, as it may while the controller changes.
    pub fn elect(&self, node: usize) -> io::Result<()> {
        const PREFERRED: u8 = 0;
        const ALL_TOPICS: i32 = -1;
        let mut request = header(ELECT_LEADERS, 1);
        request.push(PREFERRED);
        request.extend(ALL_TOPICS.to_be_bytes());
        request.extend(TIMEOUT_MS.to_be_bytes());
        check(&send(self.address(node), &request)?, 8)
    }

    /// Starts to move each partition `i` of a topic to the nodes `replicas[i]`. The request goes to `node`.
    /// A leader that remains a replica keeps leading until the next [election](Self::elect).
    ///
    /// # Errors
    /// As [`elect`](Self::elect), or a partition or a replica does not exist.
    ///
    /// # Panics
    /// If the topic has more than 126 partitions, or its name more than 126 bytes.
    pub fn reassign(&self, node: usize, topic: &str, replicas: &[Vec<usize>]) -> io::Result<()> {
        let mut request = header(ALTER_PARTITION_REASSIGNMENTS, 0);
        request.push(NO_TAGS);
        request.extend(TIMEOUT_MS.to_be_bytes());
        request.extend([compact_length(1), compact_length(topic.len())]);
        request.extend(topic.as_bytes());
        request.push(compact_length(replicas.len()));
        for (partition, nodes) in (0_i32..).zip(replicas) {
            request.extend(partition.to_be_bytes());
            request.push(compact_length(nodes.len()));
            request.extend(nodes.iter().flat_map(|node| i32::try_from(*node).unwrap().to_be_bytes()));
            request.push(NO_TAGS);
        }
        request.extend([NO_TAGS; 2]);
        let response = send(self.address(node), &request)?;
        check(&response, 9)?;
        // Up to the first error, each partition takes eight bytes: its index, a code, an empty message and no tags.
        let first_code = 19 + topic.len();
        (0..replicas.len()).try_for_each(|partition| check(&response, first_code + 8 * partition))
    }
}

/// The length of a string or an array, as a varint of one byte.
fn compact_length(length: usize) -> u8 {
    i8::try_from(length + 1).unwrap().unsigned_abs()
}

/// Fails unless the error code at this offset is 0.
fn check(response: &[u8], offset: usize) -> io::Result<()> {
    match i16::from_be_bytes([response[offset], response[offset + 1]]) {
        0 => Ok(()),
        code => Err(io::Error::other(format!("Kafka error {code}: {}", response[offset + 2..].escape_ascii()))),
    }
}
