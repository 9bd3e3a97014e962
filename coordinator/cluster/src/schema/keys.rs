//! Where everything lies in etcd.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use crate::{etcd::KeyRange, partition::Partition};

/// Longest prefix, in characters.
pub const MAX_PREFIX_CHARS: usize = 200;

/// Not a prefix; the caller must name another.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "etcd_prefix: {0:?} must be 1..={MAX_PREFIX_CHARS} characters of A-Z a-z 0-9 . _ - and single slashes between them"
)]
pub struct PrefixError(String);

/// A process that serves, from its start to its end: its successor has another id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(Uuid);

/// The place of an entry in the log of a partition, from 0 and without gaps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Seq(pub u64);

/// The keys of one cluster: all that begin with its prefix and a slash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Keys {
    prefix: String,
}

impl NodeId {
    /// An id from a UUID that the caller must have drawn at random for this process.
    pub const fn new(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// The id as bytes.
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
    /// The one behind it.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The one before it; the first one has none.
    pub const fn before(self) -> Option<Self> {
        match self.0.checked_sub(1) {
            Some(before) => Some(Self(before)),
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
        let legal =
            |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if prefix.len() <= MAX_PREFIX_CHARS && prefix.split('/').all(legal) {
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
    /// What all of them begin with, without the slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    fn key(&self, rest: fmt::Arguments<'_>) -> Bytes {
        format!("{}/{rest}", self.prefix).into()
    }

    /// All keys that begin so; `rest` ends with a slash.
    fn below(&self, rest: fmt::Arguments<'_>) -> KeyRange {
        let from = format!("{}/{rest}/", self.prefix);
        // What follows the slash is the zero digit.
        let to = format!("{}/{rest}0", self.prefix);
        KeyRange { from: from.into(), to: Some(to.into()) }
    }

    /// Everything that a cluster has.
    pub fn all(&self) -> KeyRange {
        KeyRange { from: format!("{}/", self.prefix).into(), to: Some(format!("{}0", self.prefix).into()) }
    }

    /// What the cluster is.
    pub fn meta(&self) -> Bytes {
        self.key(format_args!("meta"))
    }

    /// The nodes that live.
    pub fn members(&self) -> KeyRange {
        self.below(format_args!("members"))
    }

    /// One of them; bound to its lease.
    pub fn member(&self, node: NodeId) -> Bytes {
        self.key(format_args!("members/{node}"))
    }

    /// Who owns which partition.
    pub fn claims(&self) -> KeyRange {
        self.below(format_args!("claims"))
    }

    /// Who owns this one.
    pub fn claim(&self, partition: Partition) -> Bytes {
        self.key(format_args!("claims/{:02}", partition.number()))
    }

    /// The log of a partition.
    pub fn log(&self, partition: Partition) -> KeyRange {
        self.below(format_args!("log/{:02}", partition.number()))
    }

    /// An entry of it.
    pub fn entry(&self, partition: Partition, seq: Seq) -> Bytes {
        self.key(format_args!("log/{:02}/{:020}", partition.number(), seq.0))
    }

    /// What was folded out of the log of a partition.
    pub fn map(&self, partition: Partition) -> KeyRange {
        self.below(format_args!("map/{:02}", partition.number()))
    }

    /// A record, or a cell, of it.
    pub fn record(&self, partition: Partition, record: &[u8]) -> Bytes {
        [format!("{}/map/{:02}/", self.prefix, partition.number()).as_bytes(), record].concat().into()
    }

    /// What the partitions hold, of all of them: logs, records, and how often they were folded.
    pub(crate) fn data_ranges(&self) -> [KeyRange; 3] {
        ["log", "map", "fold"].map(|what| self.below(format_args!("{what}")))
    }

    /// How often a partition was folded.
    pub fn compaction_state(&self, partition: Partition) -> Bytes {
        self.key(format_args!("fold/{:02}", partition.number()))
    }

    /// Whose key it is, of those of the members.
    pub(crate) fn parse_member(&self, key: &[u8]) -> Option<NodeId> {
        let name = str::from_utf8(behind(key, &self.members())?).ok()?;
        // One member has one spelling.
        Uuid::try_parse(name).ok().map(NodeId).filter(|node| node.to_string() == name)
    }

    /// Of which partition a claim is.
    pub(crate) fn parse_claim(&self, key: &[u8]) -> Option<u16> {
        let number = str::from_utf8(behind(key, &self.claims())?).ok()?;
        number.parse().ok().filter(|parsed| format!("{parsed:02}") == number)
    }

    /// Which entry of a log has this key.
    pub fn parse_entry(&self, partition: Partition, key: &[u8]) -> Option<Seq> {
        let seq = str::from_utf8(behind(key, &self.log(partition))?).ok()?;
        seq.parse().ok().filter(|parsed| format!("{parsed:020}") == seq).map(Seq)
    }

    /// Which record or cell of the map has this key.
    pub fn parse_record(&self, partition: Partition, key: &Bytes) -> Option<Bytes> {
        behind(key, &self.map(partition)).map(|record| key.slice_ref(record))
    }
}

fn behind<'a>(key: &'a [u8], range: &KeyRange) -> Option<&'a [u8]> {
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
    fn everything_has_its_place() {
        let (keys, three) = (keys(), partition(3));
        let node = NodeId::new(Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0d0f_6b1c_2e3f));
        assert_eq!(keys.meta(), "ratified/prod/meta");
        assert_eq!(keys.member(node), "ratified/prod/members/0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f");
        assert_eq!(keys.claim(three), "ratified/prod/claims/03");
        assert_eq!(keys.entry(three, Seq(41)), "ratified/prod/log/03/00000000000000000041");
        assert_eq!(keys.record(three, b"\x02a"), "ratified/prod/map/03/\x02a");
        assert_eq!(keys.compaction_state(three), "ratified/prod/fold/03");
        assert_eq!(keys.parse_member(&keys.member(node)), Some(node));
        assert_eq!(keys.parse_claim(&keys.claim(three)), Some(3));
        assert_eq!(keys.parse_entry(three, &keys.entry(three, Seq(u64::MAX))), Some(Seq(u64::MAX)));
        assert_eq!(keys.parse_record(three, &keys.record(three, b"\x02a")), Some(Bytes::from_static(b"\x02a")));
    }

    #[test]
    fn a_range_holds_what_is_below_it_and_nothing_of_its_neighbours() {
        let keys = keys();
        let (one, two) = (partition(1), partition(2));
        assert!(
            keys.map(one).contains(&keys.record(one, b"")) && keys.map(one).contains(&keys.record(one, b"\xff\xff"))
        );
        assert!(!keys.map(one).contains(&keys.record(two, b"")));
        assert!(keys.log(one).contains(&keys.entry(one, Seq(0))) && !keys.log(one).contains(&keys.entry(two, Seq(0))));
        assert!(keys.claims().contains(&keys.claim(two)) && keys.all().contains(&keys.meta()));
        assert!(!keys.all().contains(b"ratified/prod") && !keys.all().contains(b"ratified/prod2/meta"));
    }

    #[test]
    fn what_is_spelled_otherwise_is_not_ours() {
        let keys = keys();
        assert_eq!(keys.parse_claim(b"ratified/prod/claims/3"), None);
        assert_eq!(keys.parse_claim(b"ratified/prod/claims/+3"), None);
        assert_eq!(keys.parse_claim(b"ratified/claims/03"), None);
        assert_eq!(keys.parse_entry(partition(3), b"ratified/prod/log/03/41"), None);
        assert_eq!(keys.parse_member(b"ratified/prod/members/0190F2C4-7A61-7C3E-9D0A-0D0F6B1C2E3F"), None);
    }

    #[test]
    fn a_prefix_is_a_path() {
        for right in ["ratified", "a/b.c/D_-9", &"x".repeat(200)] {
            assert!(right.parse::<Keys>().is_ok(), "{right}");
        }
        for wrong in ["", "/", "/a", "a/", "a//b", "a b", "a\0", "é", &"x".repeat(201)] {
            assert!(wrong.parse::<Keys>().is_err(), "{wrong}");
        }
    }
}
