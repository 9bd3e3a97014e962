//! Direct commit: the destination's own commit is the decision.
//!
//! That commit includes a marker, whose presence is the outcome. `connector/commit_record.rs` has the rules of the
//! commit record.
//!
//! # A checkpoint
//!
//! 1. Begin at the authority. Write the rows to an ordinary transaction in the destination.
//! 2. Hold and check the commit record, add the marker and run deferred checks. The job's other sinks stage their data.
//! 3. Prepare at the authority, with the handles, the position, the state and the name of the deciding sink.
//! 4. Replace the record, and commit in the destination. This is the decision.
//! 5. Record the outcome at the authority. The other sinks then publish, and the source is acknowledged.
//!
//! Head records need no request in steps 1, 3 and 5, because the commit record has the payload.
//!
//! The job reads and transforms ahead meanwhile. It prepares the next checkpoint only after this one is published, so a
//! client has at most one undecided transaction. That transaction has no timeout.
//!
//! After any error in step 4, the job settles the transaction (`settle/direct.rs`).
//!
//! # Why each rule is needed
//!
//! | Rule | Without it |
//! |---|---|
//! | Prepare before committing | A crash leaves rows whose position is not recorded |
//! | Roll back if the prepare fails | A fenced owner commits input that its successor also reads |
//! | End the transaction before reading the marker | A frozen owner commits after its successor has found no marker |
//! | Never presume an outcome | A lost response duplicates or loses the checkpoint |
//! | Take the position after settling | The job reads a committed checkpoint again |
//!
//! The model checker and the simulation break these rules, and must find the fault.

use std::sync::Arc;

use ratified_protocol::{Outcome, Payload};

use super::{Sealed, Session, Transactions};
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{WriterClaim, announce, withdraw},
        error::{Result, RuntimeError},
        policy::Point,
        settle::{missing, record_commit, settle, unrecorded},
    },
    connector::TxnContext,
    error::{ErrorScope, SinkError},
};

/// Steps 3 to 5. On entry, `txn.record` is set if the writer maintains the commit record in its own transaction. On
/// return, it tells publishing that the records are complete and need no update. So it is cleared after a lost
/// response, and if dead letters are still staged (`has_other_parts`).
pub(crate) async fn commit(transactions: &mut Transactions, sealed: &mut Sealed, payload: &Payload) -> Result<()> {
    let session = transactions.session.clone();
    let limit = transactions.settings.open_limit();
    let claim = session.required_claim()?;
    // The predecessor's records are complete only once it is published.
    session.status.until_all_published().await?;
    claim.ledger().set_next_checkpoint(&sealed.txn);
    let mut is_recorded = !transactions.has_other_parts();
    if let Some(record) = &mut sealed.txn.record {
        claim.ledger().undecided.insert(sealed.txn.txn_id, payload.clone());
        let value = claim.commit_value(payload.clone());
        let sequence = session.authority.sequence(claim.epoch, claim.ledger().next_checkpoint);
        *record = Arc::new((**record).clone().prepared(value, is_recorded).with_sequence(sequence));
    }

    if let Err(error) = prepare(&session, limit, &sealed.txn, payload).await {
        transactions.drop_writer();
        withdraw(&claim, sealed.txn.txn_id).await;
        return Err(session.explain_failed_prepare(&sealed.txn, error).await);
    }
    // From here on only the destination decides, so closing must not abort the transaction.
    transactions.keep_sealed();
    session.observer.pass(Point::Prepared);

    if let Err(error) = transactions.decide_in_sink(sealed).await {
        transactions.drop_writer();
        is_recorded = false;
        resolve_failure(transactions, &claim, limit, sealed, payload, error).await?;
    }
    session.observer.pass(Point::LocallyCommitted);
    if !is_recorded {
        sealed.txn.record = None;
    }

    let txn = &sealed.txn;
    match record_commit(&*session.authority, RetryLimit::Unlimited, txn).await {
        Err(RuntimeError::TxnAborted { .. }) => Err(unrecorded(&session.destination, txn, payload)),
        recorded => recorded,
    }
}

async fn prepare(session: &Session, limit: RetryLimit, txn: &TxnContext, payload: &Payload) -> Result<()> {
    // Without `record`, the writer does not maintain the commit record, so the job writes it before the decision.
    if txn.record.is_none() {
        announce(&*session.required_claim()?, limit, txn.txn_id, payload).await?;
    }
    session.authority.prepare(txn, payload).await
}

/// Finds the outcome of a commit that failed or got no response. Succeeds if the destination has committed it.
async fn resolve_failure(
    transactions: &Transactions,
    claim: &WriterClaim,
    limit: RetryLimit,
    sealed: &Sealed,
    payload: &Payload,
    error: SinkError,
) -> Result<()> {
    let session = &transactions.session;
    let txn = &sealed.txn;
    tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, %error, "the commit failed or got no response; \
        checking its outcome");
    // Settling may end the transaction of a successor, which settles this one anyway.
    if let Some(fenced) = session.successor(&txn.client, txn.epoch).await {
        return Err(fenced);
    }
    match settle(&session.destination, RetryLimit::Unlimited, txn, payload).await {
        Ok(Outcome::Committed) => return Ok(()),
        Ok(_) => {}
        // A successor may have pruned the commit from the marker while this process was frozen.
        Err(error) => return Err(session.successor(&txn.client, txn.epoch).await.unwrap_or(error)),
    }
    withdraw(claim, txn.txn_id).await; // This removes the record of the aborted transaction.
    // The destination has aborted. If the authority has a commit all the same, that output is lost.
    if transactions.abort_staged(txn, &sealed.handle, limit).await? == Outcome::Committed {
        return Err(missing(txn, payload));
    }
    Err(RuntimeError::Sink { call: "sink.decide", error: error.with_scope(ErrorScope::Sink) })
}
