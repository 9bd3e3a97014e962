//! The `commit` record of a direct commit.
//!
//! If the job's only claim store is in the deciding sink, the writer checks and replaces the records inside its own
//! transaction ([`record_for`]).
//!
//! Otherwise the job uses separate calls ([`announce`]). Others cannot see an open transaction, so the record stands in
//! for staged data: it is written before the decision, and removed if the transaction aborts. Such a record without
//! `done` is not a decision:
//!
//! * `open` settles it if it was begun under the job's authority. Otherwise it belongs to another copy.
//! * A running job ignores a late record of a replaced owner, but only while it keeps its claim.
//! * `seek --to destination` adopts it only if its output is visible. It then settles the records of all writers, and
//!   fails if one of them has committed since the preview.
//!
//! A backup holds the state of both the undecided transaction and its predecessor.

use std::time::Duration;

use ratified_protocol::{Payload, TxnId};
use tokio::time::timeout;

use super::{Chain, WriterClaim};
use crate::{
    backoff::RetryLimit,
    commit::{error::Result, formats::Records},
    connector::{CommitRecord, Key, Place},
};

const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

/// The record that a writer maintains in a new transaction. `None` if the job must use `announce`: it has other stores
/// than the one in `place`, or the last commit went elsewhere or has no handle.
pub(crate) async fn record_for(claim: &WriterClaim, place: &Place, txn: TxnId) -> Result<Option<CommitRecord>> {
    if !matches!(&claim.records.stores[..], [only] if only.place == *place) {
        return Ok(None);
    }
    let is_publishing = {
        let ledger = claim.ledger();
        ledger.decided.keys().any(|txn| !ledger.recorded_by_sink.contains(txn))
    };
    if is_publishing {
        // Publishing changes the records, so this waits until no commit is queued.
        claim.destination.status.until_all_published().await?;
    }
    let mut ledger = claim.ledger();
    ledger.sink_checks_records = true;
    // A commit in `recorded_by_sink` has already replaced the records, even if it is still queued.
    let predecessor = match (ledger.recorded_by_sink.last(), &ledger.published) {
        (Some(txn), _) => Some(*txn),
        (None, Some(write)) if write.places != claim.records.places || write.handle.is_empty() => return Ok(None),
        (None, _) => ledger.published_txn(),
    };
    // These transactions may have left records. The new record's check tolerates them, and its commit removes them.
    let earlier = ledger.records_at_claim.iter().chain(&ledger.late_records).chain(ledger.undecided.keys()).copied();
    let record = CommitRecord::new(Key::Claim(claim.id).to_string(), txn, predecessor);
    Ok(Some(record.superseding(earlier, ledger.accepted)))
}

/// Checks the predecessor, writes the record, and then checks the claim.
pub(crate) async fn announce(claim: &WriterClaim, limit: RetryLimit, txn: TxnId, payload: &Payload) -> Result<()> {
    let value = claim.commit_value(payload.clone());
    let attempt = || async {
        Chain::new(claim, limit).check().await?;
        claim.ledger().undecided.insert(txn, payload.clone());
        claim.records.put(Key::Commit(txn), &value).await?;
        claim.hold(limit, &claim.records.list().await?).await
    };
    claim.destination.retry_claims(limit, attempt).await
}

/// Removes the record of a transaction that can no longer commit. After a failure, the next `open` does it.
pub(crate) async fn withdraw(claim: &WriterClaim, txn: TxnId) {
    let is_announced = claim.ledger().undecided.contains_key(&txn);
    if is_announced && !matches!(timeout(WITHDRAW_TIMEOUT, claim.records.delete(Key::Commit(txn))).await, Ok(Ok(()))) {
        tracing::debug!(client = %claim.client(), txn_id = %txn, "cannot remove the record of an aborted transaction");
    }
}

/// Lets a repair settle the direct commits of any writer.
pub(crate) async fn adopt_all(claim: &WriterClaim, lists: &[Records]) -> Result<()> {
    for txn in lists.iter().flat_map(Records::txns).collect::<Vec<_>>() {
        if let Some(payload) = claim.records.announced(txn, lists).await? {
            claim.ledger().undecided.insert(txn, payload);
        }
    }
    Ok(())
}
