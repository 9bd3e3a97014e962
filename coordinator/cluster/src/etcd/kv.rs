//! etcd transactions and their responses as plain data: compares, puts, deletes and range reads.
//!
//! Reads are sent as transactions too, so that there is only one kind of request. Every request must be linearizable.
//! This crate therefore never builds a transaction without operations, which etcd would serve from a member that may be
//! stale.

use bytes::Bytes;

/// A revision of etcd's whole key space. Each transaction that changes a key creates the next revision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// The id of an etcd lease. Leases only decide which coordinator may try to take over a partition. Safety never depends
/// on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// An etcd transaction. etcd atomically evaluates the compares and runs one of the two branches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Txn {
    /// The conditions that select the branch.
    pub compares: Vec<Compare>,
    /// The operations to run if all compares hold.
    pub then: Vec<Op>,
    /// The operations to run if a compare fails. They usually read the compared keys, to find the cause.
    pub otherwise: Vec<Op>,
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Compare {
    /// The key (first field) has exactly this value (second field). This crate compares values and never revisions,
    /// because a restored etcd reuses revision numbers.
    Equals(Bytes, Bytes),
    /// The key exists: its create revision is not 0.
    Present(Bytes),
    /// The key does not exist: its create revision is 0.
    Absent(Bytes),
}

/// An operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Op {
    /// Writes a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease whose expiry deletes the key, or `None` for a permanent key.
        lease: Option<LeaseId>,
    },
    /// Deletes every key in a range.
    Delete(KeyRange),
    /// Reads the keys and values of a range, in key order. The read is linearizable.
    Range {
        /// The range to read.
        keys: KeyRange,
        /// The maximum number of keys to return, or 0 for no limit.
        limit: u32,
        /// The revision to read at, or `None` for the current one.
        at: Option<Revision>,
    },
}

/// A half-open range of keys, or a single key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The inclusive start.
    pub from: Bytes,
    /// The exclusive end, or `None` if the range is only the key `from`.
    pub to: Option<Bytes>,
}

/// etcd's response to a [`Txn`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TxnResponse {
    /// etcd's revision after the transaction, including the transaction's own writes.
    pub revision: Revision,
    /// Whether all compares held.
    pub succeeded: bool,
    /// The result of each operation in the branch that ran, in order.
    pub results: Vec<OpResult>,
}

/// The result of one [`Op`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum OpResult {
    /// The value was written.
    Put,
    /// The keys in the range were deleted, if there were any.
    Deleted,
    /// The result of a range read, which may be empty.
    Found(RangeResult),
}

/// The keys and values that a range read returned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RangeResult {
    /// The `(key, value)` pairs, in key order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Whether the range has more keys than the limit allowed.
    pub more: bool,
}

impl Txn {
    /// Returns whether neither branch writes. etcd serves such a transaction from one member, without a Raft log entry.
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|op| matches!(op, Op::Range { .. }))
    }

    /// Returns a transaction that changes nothing but passes through the Raft log, so its revision cannot be stale.
    ///
    /// etcd serves a read-only transaction without the Raft log. A delete in the `otherwise` branch makes etcd treat it
    /// as a write. That branch never runs, because there are no compares.
    ///
    /// The etcd user needs permission even for that unused delete, so its key must lie where the user has access. This
    /// method takes the first key that `self` reads, and adds a suffix. Nothing else of `self` is used.
    pub(crate) fn barrier(&self) -> Self {
        let unused_key = self.then.iter().chain(&self.otherwise).find_map(|op| match op {
            Op::Range { keys, .. } => Some(KeyRange::one([keys.from.as_ref(), b"\0barrier"].concat().into())),
            Op::Put { .. } | Op::Delete(_) => None,
        });
        let otherwise = match unused_key {
            Some(key) => vec![Op::Delete(key)],
            None => Vec::new(),
        };
        Self { otherwise, ..Self::default() }
    }
}

impl Op {
    /// Creates a put without a lease.
    pub const fn put(key: Bytes, value: Bytes) -> Self {
        Self::Put { key, value, lease: None }
    }

    /// Creates a read of one key's current value.
    pub const fn get(key: Bytes) -> Self {
        Self::Range { keys: KeyRange::one(key), limit: 0, at: None }
    }

    /// Returns the operation's approximate size in a request.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete(keys) | Self::Range { keys, .. } => keys.from.len() + keys.to.as_ref().map_or(0, Bytes::len),
        }
    }
}

impl KeyRange {
    /// Creates a range of a single key.
    pub const fn one(key: Bytes) -> Self {
        Self { from: key, to: None }
    }

    /// Returns the part of this range after `last_key`, for reading the next page.
    #[must_use]
    pub fn after(&self, last_key: &[u8]) -> Self {
        // Appending a zero byte gives the smallest key that is greater than `last_key`.
        let from = [last_key, &[0]].concat().into();
        Self { from, to: self.to.clone() }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.to {
            Some(to) => key >= self.from.as_ref() && key < to.as_ref(),
            None => key == self.from.as_ref(),
        }
    }
}

impl TxnResponse {
    /// Returns the `(key, value)` pairs that operation `index` read. The slice is empty if that was not a read.
    pub fn key_values(&self, index: usize) -> &[(Bytes, Bytes)] {
        match self.results.get(index) {
            Some(OpResult::Found(range)) => &range.pairs,
            _ => &[],
        }
    }

    /// Returns the first value that operation `index` read, or `None` if it found no key.
    pub fn value(&self, index: usize) -> Option<&Bytes> {
        self.key_values(index).first().map(|(_, value)| value)
    }

    /// Returns whether the limit of operation `index` left keys unread.
    pub fn has_more(&self, index: usize) -> bool {
        matches!(self.results.get(index), Some(OpResult::Found(range)) if range.more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_resumes_after_the_last_key_read() {
        // `0` follows `/` in ASCII, so this range has all keys that start with `a/`.
        let all = KeyRange { from: "a/".into(), to: Some("a0".into()) };
        let rest = all.after(b"a/x");
        assert!(all.contains(b"a/x") && !rest.contains(b"a/x"));
        // The rest starts with the very next key, and keeps the exclusive end.
        assert!(rest.contains(b"a/x\0") && rest.contains(b"a/xa") && !rest.contains(b"a0"));
        // A range without an end contains its one key, and not even the next.
        assert!(KeyRange::one("a".into()).contains(b"a") && !KeyRange::one("a".into()).contains(b"a\0"));
    }
}
