//! An in-memory model of etcd for the tests of `ratified-cluster`: versioned keys, transactions, leases, compaction and
//! a quota.
//!
//! [`Etcd::txn`] applies one transaction:
//!
//! 1. Reject it if it exceeds etcd's default limits, or if it has a put and the quota is used up.
//! 2. Evaluate its compares, which select a branch.
//! 3. Reject that branch if it names an unknown lease, or a compacted or future revision.
//! 4. Apply its operations. If they change anything, they share one new revision.
//!
//! The model is linearizable and always available. Tests add the faults: they drop, delay and duplicate requests, or
//! call [`Etcd::restore`].
//!
//! `ratified-cluster` implements each of its operations as a `Machine`: a state machine that returns the etcd
//! transactions to send. [`Etcd::run`] executes such a machine without faults.
#![allow(clippy::panic, clippy::indexing_slicing, reason = "a test harness: a failure here is a failed test")]

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;
use ratified_cluster::{
    etcd::{Compare, EtcdError, KeyRange, LeaseId, Op, OpResult, RangeResult, Revision, Txn, TxnResponse},
    machine::{Driver, Machine, MachineError, NextAction},
};

// etcd's default limits on the operations of a transaction and on the size of a request.
const MAX_OPERATIONS: usize = 128;
const MAX_REQUEST_BYTES: usize = 1_572_864;

/// One version of a key, written at `revision`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Version {
    revision: u64,
    /// The value and the lease that it is attached to, or `None` if the key was deleted.
    value: Option<(Bytes, Option<LeaseId>)>,
}

impl Version {
    /// Returns the lease that this version is attached to, if any.
    fn lease(&self) -> Option<LeaseId> {
        let (_, lease) = self.value.as_ref()?;
        *lease
    }
}

/// An in-memory etcd cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Etcd {
    revision: u64,
    /// The oldest revision that can still be read.
    compacted: u64,
    /// The versions of each key, oldest first.
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// The leases that have not expired.
    leases: BTreeSet<LeaseId>,
    /// The state of the storage quota. Tests set it to simulate a full database.
    pub quota: Quota,
}

/// The state of etcd's storage quota.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Quota {
    /// The database has free space.
    #[default]
    Available,
    /// The next put exceeds the quota. As in real etcd, its transaction is applied but returns an error.
    ExceededByNextWrite,
    /// The database is full. Every transaction that contains a put is rejected.
    Exceeded,
}

impl Default for Etcd {
    fn default() -> Self {
        Self { revision: 1, compacted: 0, keys: BTreeMap::new(), leases: BTreeSet::new(), quota: Quota::Available }
    }
}

/// Builds an error with a gRPC status code, worded as etcd words it. The codes in use are 3 (`INVALID_ARGUMENT`), 5
/// (`NOT_FOUND`), 8 (`RESOURCE_EXHAUSTED`) and 11 (`OUT_OF_RANGE`).
fn error(code: u32, message: &str) -> EtcdError {
    EtcdError::Error { code, message: format!("etcdserver: {message}") }
}

impl Etcd {
    /// Returns the current revision.
    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// Returns the current value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.keys.get(key)?.last()?.value.as_ref().map(|(value, _)| value)
    }

    /// Returns the current keys and values in a range.
    pub fn range(&self, keys: &KeyRange) -> Vec<(Bytes, Bytes)> {
        self.read(keys, self.revision).collect()
    }

    /// Sets a key, or deletes it if `value` is `None`, in a new revision. This bypasses all limits and checks.
    pub fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        self.revision += 1;
        self.write(key, value.map(|value| (value, None)));
    }

    /// Returns the revision at which a key was last written.
    ///
    /// This does not identify a write: the keys of one transaction share a revision, and a restore reuses revisions.
    pub fn mod_revision(&self, key: &[u8]) -> Option<Revision> {
        self.keys.get(key)?.last().map(|version| Revision(version.revision))
    }

    /// Rolls back to `revision`, like a restore from a snapshot. Later revision numbers will be reused.
    ///
    /// Returns the leases of the restored keys, which are live again. Returns `None` and changes nothing if the
    /// revision is compacted or in the future.
    pub fn restore(&mut self, revision: Revision) -> Option<Vec<LeaseId>> {
        if revision.0 < self.compacted || revision.0 > self.revision {
            return None;
        }
        self.revision = revision.0;
        for versions in self.keys.values_mut() {
            versions.retain(|version| version.revision <= revision.0);
        }
        self.keys.retain(|_, versions| !versions.is_empty());
        let leases: Vec<_> = self.keys.values().filter_map(|versions| versions.last()?.lease()).collect();
        self.leases = leases.iter().copied().collect();
        Some(leases)
    }

    /// Grants a lease.
    pub fn grant_lease(&mut self, lease: LeaseId) {
        self.leases.insert(lease);
    }

    /// Expires a lease, and deletes the keys that are attached to it.
    pub fn expire_lease(&mut self, lease: LeaseId) {
        self.leases.remove(&lease);
        let attached_keys: Vec<_> = self
            .keys
            .iter()
            .filter(|(_, versions)| versions.last().and_then(Version::lease) == Some(lease))
            .map(|(key, _)| key.clone())
            .collect();
        for key in attached_keys {
            self.revision += 1;
            self.write(key, None);
        }
    }

    /// Discards the history before `revision`, so that earlier revisions can no longer be read.
    pub fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision.0.min(self.revision));
        let compacted = self.compacted;
        self.keys.retain(|_, versions| {
            // Keep the version that was current at the compacted revision, and all later ones.
            let first_kept = versions.iter().rposition(|version| version.revision <= compacted).unwrap_or_default();
            versions.drain(..first_kept);
            // Drop the key if only its deletion remains.
            versions.len() > 1 || versions.iter().any(|version| version.value.is_some())
        });
    }

    /// Applies a transaction.
    ///
    /// # Errors
    /// The errors that etcd returns for an oversized request, a full database, an unknown lease or an unreadable
    /// revision.
    pub fn txn(&mut self, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        let operation_count = txn.compares.len().max(txn.then.len()).max(txn.otherwise.len());
        if operation_count > MAX_OPERATIONS {
            return Err(error(3, "too many operations in txn request"));
        }
        if txn.then.iter().chain(&txn.otherwise).map(Op::bytes).sum::<usize>() > MAX_REQUEST_BYTES {
            return Err(error(3, "request is too large"));
        }
        assert!(
            // Real etcd may serve such a transaction from a stale member, so the code under test must never send one.
            !txn.then.is_empty() || !txn.otherwise.is_empty(),
            "a transaction without operations is not linearizable: {txn:?}"
        );
        let has_put = |operations: &[Op]| operations.iter().any(|op| matches!(op, Op::Put { .. }));
        let no_space = || error(8, "mvcc: database space exceeded");
        if self.quota == Quota::Exceeded && (has_put(&txn.then) || has_put(&txn.otherwise)) {
            return Err(no_space());
        }
        // The compares are the transaction's conditions. They select one of its two branches.
        let succeeded = txn.compares.iter().all(|compare| self.evaluate(compare));
        let operations = if succeeded { &txn.then } else { &txn.otherwise };
        self.validate(operations)?;
        let deletes_a_key = |op: &Op| matches!(op, Op::Delete(keys) if !self.range(keys).is_empty());
        if has_put(operations) || operations.iter().any(deletes_a_key) {
            self.revision += 1;
        }
        let results = operations.iter().map(|op| self.apply(op)).collect();
        // The write that exceeds the quota has been applied above, and still returns an error.
        if self.quota == Quota::ExceededByNextWrite && has_put(operations) {
            self.quota = Quota::Exceeded;
            return Err(no_space());
        }
        Ok(TxnResponse { revision: Revision(self.revision), succeeded, results })
    }

    fn evaluate(&self, compare: &Compare) -> bool {
        match compare {
            Compare::Equals(key, value) => self.get(key) == Some(value),
            Compare::Present(key) => self.get(key).is_some(),
            Compare::Absent(key) => self.get(key).is_none(),
        }
    }

    /// Rejects a branch that uses an unknown lease, or reads a future or compacted revision.
    fn validate(&self, operations: &[Op]) -> Result<(), EtcdError> {
        for op in operations {
            match op {
                Op::Put { lease: Some(lease), .. } if !self.leases.contains(lease) => {
                    return Err(error(5, "requested lease not found"));
                }
                Op::Range { at: Some(at), .. } if at.0 > self.revision => {
                    return Err(error(11, "mvcc: required revision is a future revision"));
                }
                Op::Range { at: Some(at), .. } if at.0 < self.compacted => {
                    return Err(error(11, "mvcc: required revision has been compacted"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn apply(&mut self, op: &Op) -> OpResult {
        match op {
            Op::Put { key, value, lease } => {
                self.write(key.clone(), Some((value.clone(), *lease)));
                OpResult::Put
            }
            Op::Delete(keys) => {
                for (key, _) in self.range(keys) {
                    self.write(key, None);
                }
                OpResult::Deleted
            }
            Op::Range { keys, limit, at } => {
                let mut matching = self.read(keys, at.map_or(self.revision, |at| at.0));
                let limit = if *limit == 0 { usize::MAX } else { *limit as usize };
                let pairs: Vec<_> = matching.by_ref().take(limit).collect();
                OpResult::Found(RangeResult { more: matching.next().is_some(), pairs })
            }
        }
    }

    /// Adds a version of `key` at the current revision. `None` deletes the key.
    fn write(&mut self, key: Bytes, value: Option<(Bytes, Option<LeaseId>)>) {
        let versions = self.keys.entry(key).or_default();
        // Real etcd rejects a transaction that puts a key twice, so the code under test must never send one.
        assert!(versions.last().is_none_or(|last| last.revision < self.revision), "a key is written twice in a txn");
        versions.push(Version { revision: self.revision, value });
    }

    /// Returns the keys and values of a range as they were at `revision`.
    fn read(&self, keys: &KeyRange, revision: u64) -> impl Iterator<Item = (Bytes, Bytes)> {
        let to = match &keys.to {
            Some(to) => Bound::Excluded(to.clone()),
            None => Bound::Included(keys.from.clone()),
        };
        let in_range = self.keys.range((Bound::Included(keys.from.clone()), to));
        in_range.filter_map(move |(key, versions)| {
            let version = versions.iter().rev().find(|version| version.revision <= revision)?;
            version.value.as_ref().map(|(value, _)| (key.clone(), value.clone()))
        })
    }

    /// Runs a machine to completion against this etcd, without injected faults or retries.
    ///
    /// # Errors
    /// See [`MachineError`].
    pub fn run<M: Machine>(&mut self, machine: M) -> Result<M::Done, MachineError> {
        // The timeout is zero, so an error is not retried. The clock also stays at zero.
        let mut driver = Driver::new(machine, std::time::Duration::ZERO);
        loop {
            let txn = driver.command(std::time::Duration::ZERO, self.revision());
            let result = self.txn(&txn);
            if let NextAction::Done(output) = driver.handle_response(std::time::Duration::ZERO, result)? {
                return Ok(output);
            }
        }
    }
}
