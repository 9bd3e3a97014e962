//! Which partition a client belongs to.

use std::fmt;

use ratified_protocol::{ClientName, MAX_PARTITIONS};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// How many partitions a cluster has: 1 to [`MAX_PARTITIONS`]. Fixed when the cluster is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Partitions(u16);

/// One partition: a state machine, a log and an owner of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Partition(u16);

/// Not a number of partitions; the caller must name another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("partitions: {0} is not between 1 and {MAX_PARTITIONS}")]
pub struct PartitionsError(pub u16);

impl Partitions {
    /// A store that is not partitioned.
    pub const ONE: Self = Self(1);
    /// As many as there can be.
    pub const MAX: Self = Self(MAX_PARTITIONS);

    /// So many partitions.
    ///
    /// # Errors
    /// There are none, or more than [`MAX_PARTITIONS`].
    pub const fn new(count: u16) -> Result<Self, PartitionsError> {
        if count >= 1 && count <= MAX_PARTITIONS { Ok(Self(count)) } else { Err(PartitionsError(count)) }
    }

    /// How many.
    pub const fn count(self) -> u16 {
        self.0
    }

    /// Every one, in order.
    pub fn all(self) -> impl DoubleEndedIterator<Item = Partition> {
        (0..self.0).map(Partition)
    }

    /// The one with this number, if there is one.
    pub fn get(self, number: u16) -> Option<Partition> {
        (number < self.0).then_some(Partition(number))
    }

    /// The one that a client belongs to. Clients `<sink>.<digits>` are the slots of one sink and share the partition of
    /// `<sink>`, so that all of them can be looked at in one step.
    pub fn of(self, client: &ClientName) -> Partition {
        self.of_name(client.as_str().as_bytes())
    }

    /// The one that the clients `<sink>.<digits>` belong to. It need not be that of a client with the sink's own name: digits
    /// at its end would be taken for a slot.
    pub fn of_sink(self, sink: &ClientName) -> Partition {
        self.of_hash(fnv1a(sink.as_str().as_bytes()))
    }

    /// The same as [`of`](Self::of) for a name as it is stored.
    pub fn of_name(self, name: &[u8]) -> Partition {
        self.of_hash(fnv1a(without_slot(name)))
    }

    fn of_hash(self, hash: u64) -> Partition {
        // The lower half alone spreads names that differ in their last character badly.
        let folded = hash ^ (hash >> 32);
        Partition(u16::try_from(folded % u64::from(self.0)).unwrap_or_default())
    }
}

/// What a cluster is made with, unless it is told otherwise.
impl Default for Partitions {
    fn default() -> Self {
        Self(16)
    }
}

impl Partition {
    /// The one that every store has.
    pub const FIRST: Self = Self(0);

    /// Its number, from 0.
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

/// A name without one trailing `.<digits>`.
fn without_slot(name: &[u8]) -> &[u8] {
    let digits = name.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let (before, _) = name.split_at(name.len() - digits);
    before.strip_suffix(b".").filter(|_| digits > 0).unwrap_or(name)
}

/// FNV-1a with 64 bits: the same on every machine and in every version.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: &str, count: u16) -> u16 {
        Partitions::new(count).unwrap().of(&name.parse().unwrap()).number()
    }

    #[test]
    fn a_client_belongs_to_the_partition_that_the_protocol_gives_it() {
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
        assert_eq!(of("orders-job.sink.3", 16), 3);
        assert_eq!(of("orders-job.sink.3", 1), 0);
    }

    #[test]
    fn the_slots_of_a_sink_share_a_partition_and_no_more_than_one_number_is_taken_off() {
        for count in [2, 16, 64] {
            assert_eq!(of("orders.0", count), of("orders", count));
            assert_eq!(of("orders.12345", count), of("orders", count));
        }
        assert_eq!(without_slot(b"a.1.2"), b"a.1");
        assert_eq!(without_slot(b"a1"), b"a1");
        assert_eq!(without_slot(b"a."), b"a.");
        assert_eq!(without_slot(b"a.1x"), b"a.1x");
        assert_eq!(without_slot(b"17"), b"17");
        assert_eq!(without_slot(b""), b"");
    }

    #[test]
    fn a_sink_whose_name_ends_with_digits_lies_where_its_slots_do() {
        for sink in ["orders", "orders.7", "orders.7.7"] {
            for count in [2, 16, 64] {
                let of_sink = Partitions::new(count).unwrap().of_sink(&sink.parse().unwrap()).number();
                assert_eq!(of_sink, of(&format!("{sink}.0"), count), "{sink}");
            }
        }
        let sixteen = Partitions::new(16).unwrap();
        let sink = "orders.7".parse().unwrap();
        assert_ne!(sixteen.of_sink(&sink), sixteen.of(&sink), "the client of this name is a slot of another sink");
    }

    #[test]
    fn names_spread_evenly() {
        let mut clients = [0_u32; 16];
        for n in 0..16_000 {
            clients[usize::from(of(&format!("job-{n}"), 16))] += 1;
        }
        assert!(clients.iter().all(|n| (800..1200).contains(n)), "{clients:?}");
    }

    #[test]
    fn there_are_1_to_64_partitions() {
        assert_eq!(Partitions::new(0), Err(PartitionsError(0)));
        assert_eq!(Partitions::new(65).unwrap_err().to_string(), "partitions: 65 is not between 1 and 64");
        let all = Partitions::new(64).unwrap();
        assert_eq!((all.all().count(), all.get(63).map(Partition::number), all.get(64)), (64, Some(63), None));
    }
}
