//! The rules of the commit record, which a direct commit checks and replaces inside its own transaction.
//!
//! A job must notice a second copy and a destination that has lost commits. A destination with transactions does both
//! inside the transaction that carries the rows. The commit record is the client's claim, `commit` and `done` keys,
//! read and replaced as one. The SQL sinks store most commits as a [commit row](super::commit_row).
//! `tests/simulation/tests/continuity/commit_record.rs` runs these rules.
//!
//! | Rule | Without it |
//! |---|---|
//! | The record must name this commit's predecessor, and no later commit | A job continues on a replica that lacks commits |
//! | The record must name this owner | A replaced owner commits, and stops its successor |
//! | Prepare only once the transaction holds the record | After a failover, an aborted transaction can commit |
//! | A new owner waits for a transaction that holds the record, or ends it | It reads a record that is about to change |
//! | A lower epoch of the same store never replaces a higher one | A stale owner stops the rightful one |
//!
//! A failed check leaves the transaction without effect. The job then inspects the destination, and either stops with
//! the cause or repeats the call.
//!
//! Each destination holds the record in its own way:
//!
//! * PostgreSQL compares its commit row, or else locks the client's row in `ratified.owner`. A small commit takes two
//!   round trips. The first pipelines `BEGIN`, the check and the rows. The second replaces the record and commits.
//! * One-trait sinks and Pulsar replace the marker, which contains the record, by compare-and-set. That takes one
//!   transaction.
//! * In Kafka, the producer has fenced all other producers of the client. A small commit takes eight requests.
//!
//! PostgreSQL's `COPY` waits for the server before it sends rows. A checkpoint of up to 256 KiB therefore uses `INSERT`
//! with array parameters, from the same encoder. After a rejected row or a changed table, the sink rolls back and
//! repeats the checkpoint with `COPY`. The mirror uses the record too, but needs more round trips.
//!
//! Kafka has no compare-and-set, and its fence is unconditional. The sink therefore follows three more rules:
//!
//! * It checks the record before it fences, so that a copy that has to stop does not disturb the owner.
//! * It checks the record again after the fence. Only that check counts.
//! * After any error or abort, it fences and checks again. Once a transactional id has expired, a fenced producer can
//!   otherwise commit (KAFKA-18019).

use std::ops::RangeInclusive;

use ratified_protocol::TxnId;
use thiserror::Error;

use super::{Head, Key};
use crate::error::{Cause, Certainty, SinkError};

/// A key of a [`ClaimStore`](super::ClaimStore) with its new value. `None` removes the key.
pub type RecordChange = (String, Option<Vec<u8>>);

/// What one transaction requires of its client's [claims](super::SinkCommitter::claims), and how it changes them. It
/// replaces the separate calls by which a job otherwise checks for a second copy and for lost commits.
///
/// A writer that is created [with a record](super::Decider::with_record) finds it in
/// [`TxnContext::record`](super::TxnContext::record), and does the following:
///
/// 1. By the end of `pre_commit`, its transaction holds the claims, and their keys have passed [`check`](Self::check).
///    Holding means that [`fence`](super::SinkCommitter::fence) in another process waits for the transaction or ends
///    it.
/// 2. `decide` commits the [`changes`](Self::changes) together with the output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitRecord {
    claim: String,
    txn: TxnId,
    predecessor: Option<TxnId>,
    /// Records up to this transaction are the job's own, or an operator has accepted them.
    accounted: Option<TxnId>,
    obsolete: Vec<TxnId>,
    /// Known once the transaction is prepared.
    value: Option<Vec<u8>>,
    is_complete: bool,
    /// The epoch and the number of the next checkpoint. Set if no coordinator has the job's position, so that a start
    /// continues from this record.
    sequence: Option<(u64, u64)>,
}

#[derive(Debug, Error)]
#[error("{0}")]
struct NotBegun(String);

impl CommitRecord {
    /// The record of a transaction by the owner of a claim. Only the runtime and its simulation create records.
    pub fn new(claim: String, txn: TxnId, predecessor: Option<TxnId>) -> Self {
        let obsolete = predecessor.into_iter().collect();
        Self {
            claim,
            txn,
            predecessor,
            accounted: predecessor,
            obsolete,
            value: None,
            is_complete: false,
            sequence: None,
        }
    }

    /// Tolerates the records of these earlier transactions, and removes them.
    pub(crate) fn superseding(mut self, earlier: impl IntoIterator<Item = TxnId>, accepted: Option<TxnId>) -> Self {
        self.obsolete.extend(earlier.into_iter().filter(|txn| Some(*txn) != self.predecessor && *txn < self.txn));
        self.accounted = self.obsolete.iter().copied().max().max(accepted);
        self
    }

    /// Adds the value. `is_complete` is `false` if other sinks have yet to publish their parts.
    #[must_use]
    pub fn prepared(self, value: Vec<u8>, is_complete: bool) -> Self {
        Self { value: Some(value), is_complete, ..self }
    }

    pub(crate) fn with_sequence(self, sequence: Option<(u64, u64)>) -> Self {
        Self { sequence, ..self }
    }

    pub(crate) const fn holds_position(&self) -> bool {
        self.sequence.is_some()
    }

    /// Whether this record is later than a head record (`commit/rules/heads.rs`), so that every reader prefers it.
    pub(crate) fn supersedes(&self, head: Head) -> bool {
        self.is_complete && self.sequence.is_some_and(|sequence| sequence > (head.epoch, head.number))
    }

    /// The key of the owner's claim.
    pub fn claim(&self) -> &str {
        &self.claim
    }

    /// The commit that this one follows. The writer also checks that its output is still there, as
    /// [`verify_committed`](super::SinkCommitter::verify_committed) does, and otherwise returns [`SinkError::lost`].
    pub fn predecessor(&self) -> Option<TxnId> {
        self.predecessor
    }

    /// Whether this commit follows `txn`, and has no other records to remove.
    pub fn replaces_only(&self, txn: TxnId) -> bool {
        self.predecessor == Some(txn) && self.obsolete == [txn]
    }

    /// The value of the record, if this commit is published by its own transaction alone.
    pub fn complete_value(&self) -> Option<&[u8]> {
        self.value.as_deref().filter(|_| self.is_complete)
    }

    /// The keys besides the [claim](Self::claim) that `check` needs, in byte order.
    pub fn key_ranges(&self) -> [RangeInclusive<String>; 2] {
        // Ids are hexadecimal, so `g` sorts after all of them.
        let first = self.predecessor.map(|txn| txn.to_string()).unwrap_or_default();
        Key::PREFIXES.map(|prefix| format!("{prefix}{first}")..=format!("{prefix}g"))
    }

    /// Checks that the claims name this owner and this commit's predecessor, and no later commit.
    ///
    /// # Errors
    /// A [conflict](Self::conflict).
    pub fn check(&self, keys: &[String]) -> Result<(), SinkError> {
        if !keys.contains(&self.claim) {
            return Err(Self::conflict("another process has claimed the destination"));
        }
        let keys: Vec<_> = keys.iter().filter_map(|key| Key::parse(key)).collect();
        if let Some(txn) = self.predecessor
            && !(keys.contains(&Key::Commit(txn)) && keys.contains(&Key::Done(txn)))
        {
            return Err(Self::conflict(format!("the destination's last commit is not {txn}")));
        }
        match keys.iter().filter_map(|key| key.txn()).find(|txn| Some(*txn) > self.accounted) {
            Some(txn) => Err(Self::conflict(format!("the destination has the unknown commit {txn}"))),
            None => Ok(()),
        }
    }

    /// The changes that `decide` commits; empty in earlier calls.
    ///
    /// A destination that cannot make them part of its transaction stores the first before it commits, and the others
    /// in [`commit`](super::SinkCommitter::commit). If that call fails, the job stores them.
    pub fn changes(&self) -> Vec<RecordChange> {
        let Some(value) = &self.value else { return Vec::new() };
        let mut changes = vec![(Key::Commit(self.txn).to_string(), Some(value.clone()))];
        if self.is_complete {
            changes.push((Key::Done(self.txn).to_string(), Some(Vec::new())));
            let removed = self.obsolete.iter().flat_map(|txn| [Key::Commit(*txn), Key::Done(*txn)]);
            changes.extend(removed.map(|key| (key.to_string(), None)));
        }
        changes
    }

    /// The error of a call that found the destination changed, and left the transaction without any effect. The job
    /// inspects the destination. It then stops with the cause, or repeats the call.
    pub fn conflict(why: impl Into<String>) -> SinkError {
        SinkError::determinate(NotBegun(why.into()))
    }

    /// Lets the job repeat a call that failed temporarily and left the transaction without any effect, even a write.
    pub fn not_begun(error: SinkError) -> SinkError {
        match error {
            SinkError::Retry { after, cause, .. } => {
                let cause = Cause::new(NotBegun(cause.to_string()));
                SinkError::Retry { after, certainty: Certainty::Determinate, cause }
            }
            permanent => permanent,
        }
    }

    pub(crate) fn is_not_begun(error: &SinkError) -> bool {
        matches!(error, SinkError::Retry { certainty: Certainty::Determinate, cause, .. }
            if cause.as_error().is::<NotBegun>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> TxnId {
        format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn keys(commits: &[u8], done: &[u8]) -> Vec<String> {
        let keys = commits.iter().map(|n| Key::Commit(id(*n))).chain(done.iter().map(|n| Key::Done(id(*n))));
        keys.map(|key| key.to_string()).chain(["own".to_owned()]).collect()
    }

    fn record(predecessor: Option<u8>) -> CommitRecord {
        CommitRecord::new("own".to_owned(), id(9), predecessor.map(id))
    }

    #[test]
    fn a_commit_needs_its_claim_and_its_predecessor_and_no_successor() {
        assert!(record(Some(5)).check(&keys(&[3, 5], &[5])).is_ok());
        assert!(record(None).check(&keys(&[], &[])).is_ok());
        for (predecessor, keys) in [
            (Some(5), keys(&[5], &[5])[..2].to_vec()),
            (Some(5), keys(&[4], &[4])),
            (Some(5), keys(&[5], &[])),
            (Some(5), keys(&[], &[5])),
            (Some(5), keys(&[5, 6], &[5])),
            (None, keys(&[1], &[1])),
        ] {
            assert!(CommitRecord::is_not_begun(&record(predecessor).check(&keys).unwrap_err()), "{keys:?}");
        }
    }

    #[test]
    fn superseded_and_accepted_records_are_tolerated() {
        assert!(record(Some(5)).superseding([id(6)], None).check(&keys(&[5, 6], &[5])).is_ok());
        assert!(record(None).superseding([], Some(id(6))).check(&keys(&[6], &[6])).is_ok());
        assert!(record(None).superseding([id(10)], Some(id(6))).check(&keys(&[10], &[])).is_err());
    }

    #[test]
    fn only_a_complete_commit_replaces_its_predecessor() {
        let changed = |is_complete| {
            let changes = record(Some(5)).prepared(vec![1], is_complete).changes();
            changes.into_iter().map(|(key, value)| (Key::parse(&key).unwrap(), value)).collect::<Vec<_>>()
        };
        assert_eq!(changed(false), [(Key::Commit(id(9)), Some(vec![1]))]);
        assert_eq!(
            changed(true)[1..],
            [(Key::Done(id(9)), Some(vec![])), (Key::Commit(id(5)), None), (Key::Done(id(5)), None)]
        );
    }

    #[test]
    fn the_ranges_hold_every_key_from_the_predecessor_on() {
        let ranges = record(Some(5)).key_ranges();
        let held = keys(&[4, 5, 255], &[4, 5]).into_iter().map(|key| ranges.iter().any(|range| range.contains(&key)));
        assert_eq!(held.collect::<Vec<_>>(), [false, true, true, false, true, false]);
    }
}
