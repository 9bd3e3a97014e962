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
//! # Settling
//!
//! After any error in step 4, and for each direct commit that `open` finds unpublished, the job calls
//! `SinkCommitter::settle`. The sink ends the transaction or waits for its end, and then reads the marker.
//!
//! | Coordinator | Marker | Result |
//! |---|---|---|
//! | Prepared | Present | Record the commit, and read the position again |
//! | Prepared | Absent | Abort, and read the input again under a new id |
//! | Committed | Absent | Stop: an operator forced the commit, or the destination lost it |
//! | Aborted | Present | Stop: an operator forced the abort, or it was settled against a stale replica |
//!
//! A stop leaves the transaction as it is, so every later `open` stops too. Commands settle before their preview,
//! because the position depends on the outcome.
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

use ratified_protocol::{Escaped, Outcome, Payload, Txn, deciding_sink};

use super::{Sealed, Transactions, session::Session};
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{WriterClaim, announce, withdraw},
        error::RuntimeError,
        error_kinds::Loss,
        formats::Envelope,
        policy::Point,
        recover::Finished,
        rules::{Settlement, settlement},
        takeover::{OpenContext, Opened},
    },
    connector::TxnContext,
    error::{ErrorScope, SinkError},
};

const SETTLE: &str = "sink.settle";

/// Steps 3 to 5. Afterwards the transaction's context has a commit record only if that is known to have replaced its
/// predecessor's.
pub(crate) async fn commit(
    transactions: &mut Transactions,
    sealed: &mut Sealed,
    payload: &Payload,
) -> Result<(), RuntimeError> {
    let session = transactions.session.clone();
    let limit = transactions.settings.open_limit();
    let claim = session.required_claim()?;
    // The predecessor's records are complete only once it is published.
    session.status.until_fewer_than(1).await?;
    claim.ledger().continue_after(&sealed.txn);
    let mut is_recorded = !transactions.has_other_parts();
    if let Some(record) = &mut sealed.txn.record {
        claim.ledger().undecided.insert(sealed.txn.txn_id, payload.clone());
        let value = claim.commit_value(&session, payload.clone());
        let sequence = session.authority.sequence(claim.epoch, claim.ledger().next_checkpoint);
        *record = Arc::new((**record).clone().prepared(value, is_recorded).with_sequence(sequence));
    }

    if let Err(error) = prepare(&session, &claim, limit, &sealed.txn, payload).await {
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
    match record_commit(&session, RetryLimit::Unlimited, txn).await {
        Err(RuntimeError::TxnAborted { .. }) => Err(unrecorded(&session, txn, payload)),
        recorded => recorded,
    }
}

async fn prepare(
    session: &Session,
    claim: &WriterClaim,
    limit: RetryLimit,
    txn: &TxnContext,
    payload: &Payload,
) -> Result<(), RuntimeError> {
    if txn.record.is_none() {
        announce(session, claim, limit, txn.txn_id, payload).await?;
    }
    session.authority.prepare(txn, payload).await
}

async fn record_commit(session: &Session, limit: RetryLimit, txn: &TxnContext) -> Result<(), RuntimeError> {
    session.authority.commit_prepared(limit, &txn.client, txn.txn_id, Some(txn.epoch)).await.map(drop)
}

/// Finds the outcome of a commit that failed or got no response. Succeeds if the destination has committed it.
async fn resolve_failure(
    transactions: &Transactions,
    claim: &WriterClaim,
    limit: RetryLimit,
    sealed: &Sealed,
    payload: &Payload,
    error: SinkError,
) -> Result<(), RuntimeError> {
    let session = &transactions.session;
    let txn = &sealed.txn;
    tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, %error, "the commit failed or got no response; checking its outcome");
    // Settling may end the transaction of a successor, which settles this one anyway.
    if let Some(fenced) = session.successor(&txn.client, txn.epoch).await {
        return Err(fenced);
    }
    match settle(session, RetryLimit::Unlimited, txn, payload).await {
        Ok(Outcome::Committed) => return Ok(()),
        Ok(_) => {}
        // A successor may have pruned the commit from the marker while this process was frozen.
        Err(error) => return Err(session.successor(&txn.client, txn.epoch).await.unwrap_or(error)),
    }
    withdraw(claim, txn.txn_id).await;
    if !transactions.abort_staged(txn, &sealed.handle, limit).await? {
        return Err(missing(txn, payload));
    }
    Err(RuntimeError::Sink { call: "sink.decide", error: error.with_scope(ErrorScope::Sink) })
}

/// Asks the deciding sink for the outcome. The sink first ends the transaction, or waits for its end.
pub(crate) async fn settle(
    session: &Session,
    limit: RetryLimit,
    txn: &TxnContext,
    payload: &Payload,
) -> Result<Outcome, RuntimeError> {
    let handle = Envelope::from_payload(payload)?.handle.and_then(|handle| session.decode_handle(&handle).ok());
    let found = match &handle {
        Some(handle) => session.sink_call(SETTLE, limit, || session.committer.settle(txn, handle)).await?,
        None => None,
    };
    found.ok_or_else(|| {
        let id = txn.txn_id;
        let name = name_of(payload);
        let why = format!("only {name} knows the outcome of {id}; run the job once more with that sink");
        RuntimeError::Sink { call: SETTLE, error: SinkError::unusable(why) }
    })
}

/// Settles the direct commits of earlier owners. After a new commit, `open` must read the position again.
pub(crate) async fn settle_earlier(context: &OpenContext, opened: &Opened) -> Result<Finished, RuntimeError> {
    let OpenContext { session, settings, limit, .. } = context;
    let Some(claim) = session.claim() else { return Ok(Finished::Done) };
    let repair = context.repair();
    let unsettled = claim.ledger().take_unsettled();
    let mut finished = Finished::Done;
    for (id, payload) in unsettled {
        let txn = opened.owner.context(id);
        let found = match settle(session, *limit, &txn, &payload).await {
            // The operator has confirmed a repair from what the destination has now.
            Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. }) if repair.is_some() => Outcome::Aborted,
            found => found?,
        };
        if found == Outcome::Committed && repair.is_some_and(|repair| repair.previewed_output < Some(id)) {
            return Err(RuntimeError::Contended { client: txn.client });
        }
        let recorded = opened.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.state.known());
        let is_accepted = repair.is_some() || settings.accept_unknown_data || settings.accepted_through >= Some(id);
        match settlement(recorded, found) {
            Settlement::RecordCommit if !context.is_adopted(id) => {
                record_commit(session, *limit, &txn).await?;
                finished = Finished::ReadAgain;
            }
            Settlement::Missing if repair.is_none() => return Err(missing(&txn, &payload)),
            Settlement::Aborted | Settlement::Missing => withdraw(&claim, id).await,
            Settlement::Unrecorded if !is_accepted => {
                let fenced = session.successor(&txn.client, txn.epoch).await;
                return Err(fenced.unwrap_or_else(|| unrecorded(session, &txn, &payload)));
            }
            Settlement::RecordCommit | Settlement::Committed | Settlement::Unrecorded => {}
        }
    }
    Ok(finished)
}

/// The payload of a transaction that a sink decides; `None` for any other.
pub(crate) async fn direct_payload(
    session: &Session,
    limit: RetryLimit,
    txn: &Txn,
) -> Result<Option<Payload>, RuntimeError> {
    let payload =
        if txn.payload_omitted { session.authority.omitted_payload(limit, txn).await? } else { txn.payload.clone() };
    Ok(payload.filter(|payload| deciding_sink(payload.as_bytes()).is_some()))
}

fn name_of(payload: &Payload) -> String {
    Escaped(deciding_sink(payload.as_bytes()).unwrap_or_default()).to_string()
}

fn unrecorded(session: &Session, txn: &TxnContext, payload: &Payload) -> RuntimeError {
    RuntimeError::SinkAhead {
        client: txn.client.clone(),
        place: format!("{}, which committed it although it was aborted at the coordinator", name_of(payload)),
        this: session.owner.to_string(),
        visible: vec![txn.txn_id],
        staged: Vec::new(),
    }
}

fn missing(txn: &TxnContext, payload: &Payload) -> RuntimeError {
    let id = txn.txn_id;
    let client = &txn.client;
    let name = name_of(payload);
    let fact = format!(
        "commit {id} of {client} is missing from {name}: an operator forced it at the coordinator, or the destination \
         was restored or has failed over"
    );
    Loss::Unpublishable.error(SinkError::lost(fact))
}
