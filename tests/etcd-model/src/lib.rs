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
//! call [`Etcd::restore`]. [`Etcd::run`] drives a machine without faults.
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

/// Most operations of a transaction, and most bytes of a request: etcd's defaults.
const MAX_OPERATIONS: usize = 128;
const MAX_REQUEST_BYTES: usize = 1_572_864;

/// What became of a key at a revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Version {
    revision: u64,
    /// `None`: it was removed.
    value: Option<(Bytes, Option<LeaseId>)>,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Etcd {
    revision: u64,
    /// What was before this revision cannot be read any more.
    compacted: u64,
    keys: BTreeMap<Bytes, Vec<Version>>,
    leases: BTreeSet<LeaseId>,
    /// Whether it has room.
    pub quota: Quota,
}

/// Whether the quota of an etcd is used up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Quota {
    /// It is not.
    #[default]
    Available,
    /// The next write exceeds it: it is carried out, and answered as if it had not been.
    ExceededByNextWrite,
    /// It is: nothing that puts is carried out.
    Exceeded,
}

impl Default for Etcd {
    fn default() -> Self {
        let (keys, leases) = (BTreeMap::new(), BTreeSet::new());
        Self { revision: 1, compacted: 0, keys, leases, quota: Quota::Available }
    }
}

fn error(code: u32, message: &str) -> EtcdError {
    EtcdError::Error { code, message: format!("etcdserver: {message}") }
}

impl Etcd {
    /// Its present revision.
    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// The present value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.keys.get(key)?.last()?.value.as_ref().map(|(value, _)| value)
    }

    /// The present keys and values of a range.
    pub fn range(&self, keys: &KeyRange) -> Vec<(Bytes, Bytes)> {
        self.read(keys, self.revision).collect()
    }

    /// Changes a key by hand.
    pub fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        self.revision += 1;
        self.write(key, value.map(|value| (value, None)));
    }

    /// The revision at which a key was written last; another key may have it, too, or the same one once more, after a restore.
    pub fn mod_revision(&self, key: &[u8]) -> Option<Revision> {
        self.keys.get(key)?.last().map(|version| Revision(version.revision))
    }

    /// Puts everything back to what it was at a revision, as a restore of a snapshot does: the revisions behind it are given out
    /// again, and what was bound to a lease is so again. These leases; nothing if the revision is compacted.
    pub fn restore(&mut self, to: Revision) -> Option<Vec<LeaseId>> {
        if to.0 < self.compacted || to.0 > self.revision {
            return None;
        }
        self.revision = to.0;
        self.keys.values_mut().for_each(|versions| versions.retain(|version| version.revision <= to.0));
        self.keys.retain(|_, versions| !versions.is_empty());
        let bound = self.keys.values().filter_map(|versions| versions.last()?.value.as_ref()?.1);
        let bound: Vec<_> = bound.collect();
        self.leases = bound.iter().copied().collect();
        Some(bound)
    }

    /// Grants a lease.
    pub fn grant_lease(&mut self, lease: LeaseId) {
        self.leases.insert(lease);
    }

    /// Ends a lease, and removes what is bound to it.
    pub fn expire_lease(&mut self, lease: LeaseId) {
        self.leases.remove(&lease);
        let is_bound = |versions: &Vec<Version>| {
            versions.last().is_some_and(|v| v.value.as_ref().is_some_and(|(_, of)| *of == Some(lease)))
        };
        let gone: Vec<_> =
            self.keys.iter().filter(|(_, versions)| is_bound(versions)).map(|(k, _)| k.clone()).collect();
        for key in gone {
            self.revision += 1;
            self.write(key, None);
        }
    }

    /// Forgets what was before a revision.
    pub fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision.0.min(self.revision));
        let compacted = self.compacted;
        self.keys.retain(|_, versions| {
            let newest = versions.iter().rposition(|v| v.revision <= compacted).unwrap_or_default();
            versions.drain(..newest);
            versions.len() > 1 || versions.iter().any(|v| v.value.is_some())
        });
    }

    /// Carries a transaction out.
    ///
    /// # Errors
    /// Those of etcd.
    pub fn txn(&mut self, txn: &Txn) -> Result<TxnResponse, EtcdError> {
        let operations = txn.compares.len().max(txn.then.len()).max(txn.otherwise.len());
        if operations > MAX_OPERATIONS {
            return Err(error(3, "too many operations in txn request"));
        }
        if txn.then.iter().chain(&txn.otherwise).map(Op::bytes).sum::<usize>() > MAX_REQUEST_BYTES {
            return Err(error(3, "request is too large"));
        }
        assert!(!txn.then.is_empty() || !txn.otherwise.is_empty(), "answered by a member that may be behind: {txn:?}");
        let puts = |operations: &[Op]| operations.iter().any(|op| matches!(op, Op::Put { .. }));
        let no_space = || error(8, "mvcc: database space exceeded");
        if self.quota == Quota::Exceeded && (puts(&txn.then) || puts(&txn.otherwise)) {
            return Err(no_space());
        }
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { &txn.then } else { &txn.otherwise };
        self.check(operations)?;
        let removes = |op: &Op| matches!(op, Op::Delete(keys) if !self.range(keys).is_empty());
        self.revision += u64::from(puts(operations) || operations.iter().any(removes));
        let results = operations.iter().map(|op| self.apply(op)).collect();
        if self.quota == Quota::ExceededByNextWrite && puts(operations) {
            self.quota = Quota::Exceeded;
            return Err(no_space());
        }
        Ok(TxnResponse { revision: Revision(self.revision), succeeded, results })
    }

    fn holds(&self, compare: &Compare) -> bool {
        match compare {
            Compare::Equals(key, value) => self.get(key) == Some(value),
            Compare::Present(key) => self.get(key).is_some(),
            Compare::Absent(key) => self.get(key).is_none(),
        }
    }

    fn check(&self, operations: &[Op]) -> Result<(), EtcdError> {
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
                let mut all = self.read(keys, at.map_or(self.revision, |at| at.0));
                let limit = if *limit == 0 { usize::MAX } else { *limit as usize };
                let pairs: Vec<_> = all.by_ref().take(limit).collect();
                OpResult::Found(RangeResult { more: all.next().is_some(), pairs })
            }
        }
    }

    fn write(&mut self, key: Bytes, value: Option<(Bytes, Option<LeaseId>)>) {
        let versions = self.keys.entry(key).or_default();
        assert!(versions.last().is_none_or(|last| last.revision < self.revision), "a key is written twice in a txn");
        versions.push(Version { revision: self.revision, value });
    }

    fn read(&self, keys: &KeyRange, at: u64) -> impl Iterator<Item = (Bytes, Bytes)> {
        let to = match &keys.to {
            Some(to) => Bound::Excluded(to.clone()),
            None => Bound::Included(keys.from.clone()),
        };
        let all = self.keys.range((Bound::Included(keys.from.clone()), to));
        all.filter_map(move |(key, versions)| {
            let version = versions.iter().rev().find(|version| version.revision <= at)?;
            version.value.as_ref().map(|(value, _)| (key.clone(), value.clone()))
        })
    }

    /// Drives a machine to its end, without a fault.
    ///
    /// # Errors
    /// See [`MachineError`].
    pub fn run<M: Machine>(&mut self, machine: M) -> Result<M::Done, MachineError> {
        let mut exchange = Driver::new(machine, std::time::Duration::ZERO);
        loop {
            let txn = exchange.command(std::time::Duration::ZERO, self.revision());
            let answer = self.txn(&txn);
            if let NextAction::Done(done) = exchange.handle_response(std::time::Duration::ZERO, answer)? {
                return Ok(done);
            }
        }
    }
}
