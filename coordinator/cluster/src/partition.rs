//! Maps a client's name to a partition, as Kafka maps a `transactional.id` to a partition of its transaction log.
//!
//! A sink with parallel writers uses one client for each, named `<sink>.<digits>` and called a *slot*. The hash ignores
//! that suffix, so all slots of a sink share a partition.

use std::fmt;

use ratified_protocol::{ClientName, MAX_PARTITIONS};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A cluster's partition count, from 1 to [`MAX_PARTITIONS`]. It is fixed when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Partitions(u16);

/// The number of a partition. Each partition has its own transaction state, log and owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Partition(u16);

/// The partition count is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("partitions: {0} is not between 1 and {MAX_PARTITIONS}")]
pub struct PartitionsError(pub u16);

impl Partitions {
    /// The count of a standalone coordinator, whose data is not partitioned.
    pub const ONE: Self = Self(1);
    /// The largest supported count.
    pub const MAX: Self = Self(MAX_PARTITIONS);

    /// Validates a partition count.
    ///
    /// # Errors
    /// `count` is 0 or exceeds [`MAX_PARTITIONS`].
    pub const fn new(count: u16) -> Result<Self, PartitionsError> {
        if count >= 1 && count <= MAX_PARTITIONS { Ok(Self(count)) } else { Err(PartitionsError(count)) }
    }

    /// Returns the number of partitions.
    pub const fn count(self) -> u16 {
        self.0
    }

    /// Returns all partitions in ascending order.
    pub fn all(self) -> impl DoubleEndedIterator<Item = Partition> {
        (0..self.0).map(Partition)
    }

    /// Returns the partition with this number, or `None` if the number is out of range.
    pub fn get(self, number: u16) -> Option<Partition> {
        (number < self.0).then_some(Partition(number))
    }

    /// Returns the partition of a client.
    ///
    /// Clients named `<sink>.<digits>` are the slots of one sink. They share a partition, so that one request can read
    /// all of them atomically.
    pub fn of(self, client: &ClientName) -> Partition {
        self.of_name(client.as_str().as_bytes())
    }

    /// Returns the partition of the clients `<sink>.<digits>`.
    ///
    /// This can differ from `of(sink)`. For a sink named `orders.7`, that call would strip `.7` as a slot number.
    pub fn of_sink(self, sink: &ClientName) -> Partition {
        self.of_hash(fnv1a(sink.as_str().as_bytes()))
    }

    /// Returns the partition of a client, like [`of`](Self::of), given its name as stored bytes.
    pub(crate) fn of_name(self, name: &[u8]) -> Partition {
        self.of_hash(fnv1a(without_slot(name)))
    }

    fn of_hash(self, hash: u64) -> Partition {
        // Mix in the high bits. The low bits alone distribute names poorly if only their last character differs.
        let mixed = hash ^ (hash >> 32);
        Partition(u16::try_from(mixed % u64::from(self.0)).unwrap_or_default())
    }
}

/// The partition count of a new cluster, unless another is configured.
impl Default for Partitions {
    fn default() -> Self {
        Self(16)
    }
}

impl Partition {
    /// Partition 0, which every store has.
    pub const FIRST: Self = Self(0);

    /// Returns the partition's number, counted from 0.
    pub const fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Partitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<u16> for Partitions {
    type Error = PartitionsError;
    fn try_from(count: u16) -> Result<Self, PartitionsError> {
        Self::new(count)
    }
}

impl From<Partitions> for u16 {
    fn from(partitions: Partitions) -> u16 {
        partitions.0
    }
}

fn without_slot(name: &[u8]) -> &[u8] {
    let digits = name.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    if digits == 0 {
        return name;
    }
    let (before_digits, _) = name.split_at(name.len() - digits);
    before_digits.strip_suffix(b".").unwrap_or(name)
}

/// Computes the 64-bit FNV-1a hash, which is the same on every machine and in every release.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition_of(name: &str, count: u16) -> u16 {
        Partitions::new(count).unwrap().of(&name.parse().unwrap()).number()
    }

    #[test]
    fn hash_and_partition_match_fixed_values() {
        // These are the published test vectors of FNV-1a.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
        // The result comes from the hash of `orders-job.sink`. It equals the slot number only by coincidence.
        assert_eq!(partition_of("orders-job.sink.3", 16), 3);
        assert_eq!(partition_of("orders-job.sink.3", 1), 0);
    }

    #[test]
    fn slots_share_a_partition_and_only_one_suffix_is_stripped() {
        for count in [2, 16, 64] {
            assert_eq!(partition_of("orders.0", count), partition_of("orders", count));
            assert_eq!(partition_of("orders.12345", count), partition_of("orders", count));
        }
        assert_eq!(without_slot(b"a.1.2"), b"a.1");
        // These names do not end in a dot followed by digits, so nothing is stripped.
        assert_eq!(without_slot(b"a1"), b"a1");
        assert_eq!(without_slot(b"a."), b"a.");
        assert_eq!(without_slot(b"a.1x"), b"a.1x");
        assert_eq!(without_slot(b"17"), b"17");
        assert_eq!(without_slot(b""), b"");
    }

    #[test]
    fn sink_whose_name_ends_in_digits_maps_to_the_partition_of_its_slots() {
        for sink in ["orders", "orders.7", "orders.7.7"] {
            for count in [2, 16, 64] {
                let of_sink = Partitions::new(count).unwrap().of_sink(&sink.parse().unwrap()).number();
                assert_eq!(of_sink, partition_of(&format!("{sink}.0"), count), "{sink}");
            }
        }
        let sixteen = Partitions::new(16).unwrap();
        let sink = "orders.7".parse().unwrap();
        assert_ne!(sixteen.of_sink(&sink), sixteen.of(&sink), "as a client name, this is a slot of the sink `orders`");
    }

    #[test]
    fn names_spread_evenly() {
        let mut clients = [0_u32; 16];
        for n in 0..16_000 {
            clients[usize::from(partition_of(&format!("job-{n}"), 16))] += 1;
        }
        // An even spread is 1000 clients per partition. Allow a deviation of 20%.
        assert!(clients.iter().all(|n| (800..1200).contains(n)), "{clients:?}");
    }

    #[test]
    fn partition_count_must_be_1_to_64() {
        assert_eq!(Partitions::new(0), Err(PartitionsError(0)));
        assert_eq!(Partitions::new(65).unwrap_err().to_string(), "partitions: 65 is not between 1 and 64");
        let all = Partitions::new(64).unwrap();
        assert_eq!((all.all().count(), all.get(63).map(Partition::number), all.get(64)), (64, Some(63), None));
    }
}
