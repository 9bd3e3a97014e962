//! Builds and parses the etcd keys of a cluster. The [parent module](super) lists the keys and their values.
//!
//! Numbers in keys are padded with zeros, so that etcd's byte order is also their numeric order.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use crate::{etcd::KeyRange, partition::Partition};

/// The maximum length of `etcd_prefix`, in characters.
pub(crate) const MAX_PREFIX_CHARS: usize = 200;

/// The configured `etcd_prefix` is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "etcd_prefix: {0:?} must be 1..={MAX_PREFIX_CHARS} characters of A-Z a-z 0-9 . _ - and single slashes between them"
)]
pub struct PrefixError(String);

/// The id of one coordinator process. A restarted coordinator gets a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(Uuid);

/// The position of an entry in a partition's log, like an offset in Kafka. Positions start at 0 and have no gaps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Seq(pub u64);

/// Builds the etcd keys of one cluster. All of them start with the cluster's prefix and a slash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Keys {
    prefix: String,
}

impl NodeId {
    /// Wraps a UUID, which the caller must have generated randomly for this process.
    pub const fn new(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// Returns the id as bytes.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.hyphenated().fmt(f)
    }
}

impl Seq {
    /// Returns the next position.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous position, or `None` for position 0.
    pub const fn before(self) -> Option<Self> {
        match self.0.checked_sub(1) {
            Some(previous) => Some(Self(previous)),
            None => None,
        }
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Keys {
    type Err = PrefixError;
    fn from_str(prefix: &str) -> Result<Self, PrefixError> {
        let is_valid_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_valid_segment = |segment: &str| !segment.is_empty() && segment.bytes().all(is_valid_byte);
        if prefix.len() <= MAX_PREFIX_CHARS && prefix.split('/').all(is_valid_segment) {
            Ok(Self { prefix: prefix.to_owned() })
        } else {
            Err(PrefixError(prefix.chars().take(MAX_PREFIX_CHARS).collect()))
        }
    }
}

impl Default for Keys {
    fn default() -> Self {
        Self { prefix: "ratified".to_owned() }
    }
}

impl Keys {
    /// Returns the prefix, without a trailing slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    fn key(&self, rest: fmt::Arguments<'_>) -> Bytes {
        format!("{}/{rest}", self.prefix).into()
    }

    /// Returns the range of all keys that start with `<prefix>/<rest>/`.
    fn range_under(&self, rest: fmt::Arguments<'_>) -> KeyRange {
        let from = format!("{}/{rest}/", self.prefix);
        // '0' follows '/' in ASCII, so this is the exclusive end of the range.
        let to = format!("{}/{rest}0", self.prefix);
        KeyRange { from: from.into(), to: Some(to.into()) }
    }

    /// Returns the range of all of the cluster's keys.
    pub fn all(&self) -> KeyRange {
        KeyRange { from: format!("{}/", self.prefix).into(), to: Some(format!("{}0", self.prefix).into()) }
    }

    /// Returns the key of the cluster's [`Meta`](super::Meta).
    pub fn meta(&self) -> Bytes {
        self.key(format_args!("meta"))
    }

    /// Returns the range of the keys of all live nodes.
    pub fn members(&self) -> KeyRange {
        self.range_under(format_args!("members"))
    }

    /// Returns the key of a node's [`Member`](super::Member), which is attached to the node's lease.
    pub fn member(&self, node: NodeId) -> Bytes {
        self.key(format_args!("members/{node}"))
    }

    /// Returns the range of the claims of all partitions.
    pub fn claims(&self) -> KeyRange {
        self.range_under(format_args!("claims"))
    }

    /// Returns the key of a partition's [`Claim`](super::Claim), which names its owner.
    pub fn claim(&self, partition: Partition) -> Bytes {
        self.key(format_args!("claims/{:02}", partition.number()))
    }

    /// Returns the range of a partition's log entries.
    pub fn log(&self, partition: Partition) -> KeyRange {
        self.range_under(format_args!("log/{:02}", partition.number()))
    }

    /// Returns the key of one log entry.
    pub fn entry(&self, partition: Partition, seq: Seq) -> Bytes {
        self.key(format_args!("log/{:02}/{:020}", partition.number(), seq.0))
    }

    /// Returns the range of a partition's *map*: the records that compaction has copied out of its log.
    pub fn map(&self, partition: Partition) -> KeyRange {
        self.range_under(format_args!("map/{:02}", partition.number()))
    }

    /// Returns the etcd key of an item in a partition's map. An item is one record, or a [`Cell`](super::Cell), which
    /// packs several records of one client into one value.
    pub fn record(&self, partition: Partition, record: &[u8]) -> Bytes {
        [format!("{}/map/{:02}/", self.prefix, partition.number()).as_bytes(), record].concat().into()
    }

    /// Returns the ranges that hold the logs, maps and compaction states of all partitions.
    pub(crate) fn data_ranges(&self) -> [KeyRange; 3] {
        ["log", "map", "fold"].map(|name| self.range_under(format_args!("{name}")))
    }

    /// Returns the key of a partition's [`CompactionState`](super::CompactionState).
    pub fn compaction_state(&self, partition: Partition) -> Bytes {
        self.key(format_args!("fold/{:02}", partition.number()))
    }

    /// Returns the node id in a member's key, or `None` for any other key.
    pub(crate) fn parse_member(&self, key: &[u8]) -> Option<NodeId> {
        let name = str::from_utf8(strip_range_prefix(key, &self.members())?).ok()?;
        // Only the canonical spelling is accepted, so that one node cannot have two keys.
        Uuid::try_parse(name).ok().map(NodeId).filter(|node| node.to_string() == name)
    }

    /// Returns the partition number in a claim's key, or `None` for any other key.
    pub(crate) fn parse_claim(&self, key: &[u8]) -> Option<u16> {
        let number = str::from_utf8(strip_range_prefix(key, &self.claims())?).ok()?;
        number.parse().ok().filter(|parsed| format!("{parsed:02}") == number)
    }

    /// Returns the position in a log entry's key, or `None` if the key is not in this partition's log.
    pub fn parse_entry(&self, partition: Partition, key: &[u8]) -> Option<Seq> {
        let seq = str::from_utf8(strip_range_prefix(key, &self.log(partition))?).ok()?;
        seq.parse().ok().filter(|parsed| format!("{parsed:020}") == seq).map(Seq)
    }

    /// Returns the key of the record or cell that an etcd key holds, or `None` if it is not in this partition's map.
    pub(crate) fn parse_record(&self, partition: Partition, key: &Bytes) -> Option<Bytes> {
        strip_range_prefix(key, &self.map(partition)).map(|record| key.slice_ref(record))
    }
}

/// Strips the common prefix of a range that [`Keys::range_under`] built. Returns `None` if `key` is outside the range.
fn strip_range_prefix<'a>(key: &'a [u8], range: &KeyRange) -> Option<&'a [u8]> {
    key.strip_prefix(range.from.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Partitions;

    fn keys() -> Keys {
        "ratified/prod".parse().unwrap()
    }

    fn partition(number: u16) -> Partition {
        Partitions::new(64).unwrap().get(number).unwrap()
    }

    #[test]
    fn keys_have_a_fixed_format_and_parse_back() {
        let keys = keys();
        let three = partition(3);
        let node = NodeId::new(Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0d0f_6b1c_2e3f));
        assert_eq!(keys.meta(), "ratified/prod/meta");
        assert_eq!(keys.member(node), "ratified/prod/members/0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f");
        assert_eq!(keys.claim(three), "ratified/prod/claims/03");
        assert_eq!(keys.entry(three, Seq(41)), "ratified/prod/log/03/00000000000000000041");
        // A record key is arbitrary bytes, and is appended unchanged.
        assert_eq!(keys.record(three, b"\x02a"), "ratified/prod/map/03/\x02a");
        assert_eq!(keys.compaction_state(three), "ratified/prod/fold/03");
        assert_eq!(keys.parse_member(&keys.member(node)), Some(node));
        assert_eq!(keys.parse_claim(&keys.claim(three)), Some(3));
        assert_eq!(keys.parse_entry(three, &keys.entry(three, Seq(u64::MAX))), Some(Seq(u64::MAX)));
        assert_eq!(keys.parse_record(three, &keys.record(three, b"\x02a")), Some(Bytes::from_static(b"\x02a")));
    }

    #[test]
    fn range_contains_only_the_keys_under_its_prefix() {
        let keys = keys();
        let one = partition(1);
        let two = partition(2);
        assert!(
            // A map's range has its lowest and its highest keys, and none of the next partition.
            keys.map(one).contains(&keys.record(one, b"")) && keys.map(one).contains(&keys.record(one, b"\xff\xff"))
        );
        assert!(!keys.map(one).contains(&keys.record(two, b"")));
        assert!(keys.log(one).contains(&keys.entry(one, Seq(0))) && !keys.log(one).contains(&keys.entry(two, Seq(0))));
        assert!(keys.claims().contains(&keys.claim(two)) && keys.all().contains(&keys.meta()));
        // The cluster's range excludes the bare prefix, and a cluster whose prefix merely starts with the same text.
        assert!(!keys.all().contains(b"ratified/prod") && !keys.all().contains(b"ratified/prod2/meta"));
    }

    #[test]
    fn non_canonical_keys_do_not_parse() {
        let keys = keys();
        // In order: no padding, a sign, another prefix, no padding, and a UUID in upper case.
        assert_eq!(keys.parse_claim(b"ratified/prod/claims/3"), None);
        assert_eq!(keys.parse_claim(b"ratified/prod/claims/+3"), None);
        assert_eq!(keys.parse_claim(b"ratified/claims/03"), None);
        assert_eq!(keys.parse_entry(partition(3), b"ratified/prod/log/03/41"), None);
        assert_eq!(keys.parse_member(b"ratified/prod/members/0190F2C4-7A61-7C3E-9D0A-0D0F6B1C2E3F"), None);
    }

    #[test]
    fn prefix_must_be_a_slash_separated_path() {
        for valid in ["ratified", "a/b.c/D_-9", &"x".repeat(200)] {
            assert!(valid.parse::<Keys>().is_ok(), "{valid}");
        }
        for invalid in ["", "/", "/a", "a/", "a//b", "a b", "a\0", "é", &"x".repeat(201)] {
            assert!(invalid.parse::<Keys>().is_err(), "{invalid}");
        }
    }
}
