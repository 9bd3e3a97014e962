//! What is asked of etcd, and what it answers, as data: transactions that compare, put, delete and read.
//!
//! A read is a transaction, too, so that there is one kind of request. It has to be linearizable: etcd answers a
//! transaction without any operation from a member that may be behind, and so none is made here that has no operation.

use bytes::Bytes;

/// A revision of all that is in etcd; each transaction that writes makes the next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// A lease that keys can be bound to; it says who may try next, and decides nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// A transaction: if every compare holds, `then` is carried out, else `otherwise`; in either case at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Txn {
    /// What has to hold.
    pub compares: Vec<Compare>,
    /// What is done if it does.
    pub then: Vec<Op>,
    /// What is done if it does not: reads that tell why.
    pub otherwise: Vec<Op>,
}

/// Something that has to hold.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Compare {
    /// The key has exactly this value. Values are compared and never revisions: an etcd that was restored gives out the
    /// same revisions again.
    Equals(Bytes, Bytes),
    /// There is such a key (its create revision is not 0).
    Present(Bytes),
    /// There is no such key (its create revision is 0).
    Absent(Bytes),
}

/// Something that a transaction does.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Op {
    /// Puts a value.
    Put {
        /// Where.
        key: Bytes,
        /// What.
        value: Bytes,
        /// The lease that takes it away; `None`: it stays.
        lease: Option<LeaseId>,
    },
    /// Removes every key of a range.
    Delete(KeyRange),
    /// Reads keys and values of a range, in order of keys; linearizable.
    Range {
        /// Which.
        keys: KeyRange,
        /// So many at most; 0: all.
        limit: u32,
        /// As they were at this revision; `None`: as they are.
        at: Option<Revision>,
    },
}

/// Some keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The first one.
    pub from: Bytes,
    /// The first one behind them; `None`: `from` alone.
    pub to: Option<Bytes>,
}

/// What a transaction came to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TxnResponse {
    /// The revision at which it was carried out, its own included.
    pub revision: Revision,
    /// Whether the compares held.
    pub succeeded: bool,
    /// What each operation came to, in order.
    pub results: Vec<OpResult>,
}

/// What an operation came to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum OpResult {
    /// It was put.
    Put,
    /// It was removed, if it was there.
    Deleted,
    /// This was read.
    Found(RangeResult),
}

/// What was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RangeResult {
    /// Keys and values, in order of keys.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Whether there are more beyond the limit.
    pub more: bool,
}

impl Txn {
    /// Whether neither branch writes. etcd serves such a transaction from one member, without a Raft log entry.
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|op| matches!(op, Op::Range { .. }))
    }

    /// A transaction that changes nothing but passes through the Raft log, so that its revision cannot be stale.
    ///
    /// Without compares the delete never runs. Its key is next to one that `self` reads, to stay within the user's permissions.
    pub(crate) fn barrier(&self) -> Self {
        let unused = self.then.iter().chain(&self.otherwise).find_map(|op| match op {
            Op::Range { keys, .. } => Some(KeyRange::one([keys.from.as_ref(), b"\0barrier"].concat().into())),
            Op::Put { .. } | Op::Delete(_) => None,
        });
        Self { otherwise: unused.map(Op::Delete).into_iter().collect(), ..Self::default() }
    }
}

impl Op {
    /// Puts a value that stays.
    pub const fn put(key: Bytes, value: Bytes) -> Self {
        Self::Put { key, value, lease: None }
    }

    /// Reads one key as it is.
    pub const fn get(key: Bytes) -> Self {
        Self::Range { keys: KeyRange::one(key), limit: 0, at: None }
    }

    /// About how many bytes it takes in a request.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete(keys) | Self::Range { keys, .. } => keys.from.len() + keys.to.as_ref().map_or(0, Bytes::len),
        }
    }
}

impl KeyRange {
    /// One key.
    pub const fn one(key: Bytes) -> Self {
        Self { from: key, to: None }
    }

    /// The same range behind a key that was seen.
    #[must_use]
    pub fn after(&self, seen: &[u8]) -> Self {
        // The least key that is greater.
        let from = [seen, &[0]].concat().into();
        Self { from, to: self.to.clone() }
    }

    /// Whether a key is one of them.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.to {
            Some(to) => key >= self.from.as_ref() && key < to.as_ref(),
            None => key == self.from.as_ref(),
        }
    }
}

impl TxnResponse {
    /// What the operation in this place read; nothing if it read nothing.
    pub fn key_values(&self, place: usize) -> &[(Bytes, Bytes)] {
        match self.results.get(place) {
            Some(OpResult::Found(found)) => &found.pairs,
            _ => &[],
        }
    }

    /// The one value that the operation in this place read.
    pub fn value(&self, place: usize) -> Option<&Bytes> {
        self.key_values(place).first().map(|(_, value)| value)
    }

    /// Whether the operation in this place has left something out.
    pub fn has_more(&self, place: usize) -> bool {
        matches!(self.results.get(place), Some(OpResult::Found(found)) if found.more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_goes_on_behind_the_last_key_seen() {
        let all = KeyRange { from: "a/".into(), to: Some("a0".into()) };
        let rest = all.after(b"a/x");
        assert!(all.contains(b"a/x") && !rest.contains(b"a/x"));
        assert!(rest.contains(b"a/x\0") && rest.contains(b"a/xa") && !rest.contains(b"a0"));
        assert!(KeyRange::one("a".into()).contains(b"a") && !KeyRange::one("a".into()).contains(b"a\0"));
    }
}
