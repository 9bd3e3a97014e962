//! Settles a direct commit: finds out from the deciding sink whether its transaction has committed.
//!
//! After any error of that commit, and for each direct commit that `open` finds unpublished, the job calls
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

use ratified_protocol::{Escaped, MaybeKnown, Outcome, Payload, Txn, TxnState, deciding_sink};

use super::Decisions;
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::Ledger,
        destination::Destination,
        error::{Loss, Result, RuntimeError},
        formats::{Envelope, Lineage, is_direct},
    },
    connector::TxnContext,
    error::SinkError,
};

const SETTLE: &str = "sink.settle";

/// Makes the outcome final and returns it. Fails if the handle is another sink's, because this one cannot know it.
pub(crate) async fn settle(
    destination: &Destination,
    limit: RetryLimit,
    txn: &TxnContext,
    payload: &Payload,
) -> Result<Outcome> {
    let handle = Envelope::from_payload(payload)?.handle.and_then(|handle| destination.decode_handle(&handle).ok());
    let found = match &handle {
        Some(handle) => destination.sink_call(SETTLE, limit, || destination.committer.settle(txn, handle)).await?,
        None => None,
    };
    found.ok_or_else(|| {
        let id = txn.txn_id;
        let name = name_of(payload);
        let why = format!("only {name} knows the outcome of {id}; run the job once more with that sink");
        RuntimeError::Sink { call: SETTLE, error: SinkError::unusable(why) }
    })
}

pub(crate) async fn record_commit(authority: &dyn Decisions, limit: RetryLimit, txn: &TxnContext) -> Result<()> {
    authority.commit_prepared(limit, &txn.client, txn.txn_id, Some(txn.epoch)).await.map(drop)
}

/// The payload of a transaction that a sink decides; `None` for any other.
pub(crate) async fn direct_payload(authority: &dyn Decisions, limit: RetryLimit, txn: &Txn) -> Result<Option<Payload>> {
    let payload = if txn.payload_omitted { authority.omitted_payload(limit, txn).await? } else { txn.payload.clone() };
    Ok(payload.filter(is_direct))
}

fn name_of(payload: &Payload) -> String {
    Escaped(deciding_sink(payload.as_bytes()).unwrap_or_default()).to_string()
}

pub(crate) fn unrecorded(destination: &Destination, txn: &TxnContext, payload: &Payload) -> RuntimeError {
    RuntimeError::SinkAhead {
        client: txn.client.clone(),
        place: format!("{}, which committed it although it was aborted at the coordinator", name_of(payload)),
        this: destination.owner.to_string(),
        visible: vec![txn.txn_id],
        staged: Vec::new(),
    }
}

pub(crate) fn missing(txn: &TxnContext, payload: &Payload) -> RuntimeError {
    let id = txn.txn_id;
    let client = &txn.client;
    let name = name_of(payload);
    let fact = format!(
        "commit {id} of {client} is missing from {name}: an operator forced it at the coordinator, or the destination \
         was restored or has failed over"
    );
    Loss::Unpublishable.error(SinkError::lost(fact))
}

/// Builds a job's ledger, the transactions that it accounts for, from the *lineage* after its last commit (which names
/// the last commit with output) and from the authority's unfinished transactions.
pub(crate) async fn load_ledger(
    authority: &dyn Decisions,
    limit: RetryLimit,
    last: &Lineage,
    unfinished: &[Txn],
) -> Result<Ledger> {
    let mut ledger = Ledger { published: last.previous.clone(), accepted: last.accepted, ..Ledger::default() };
    let is_decided = |txn: &&Txn| txn.state == MaybeKnown::Known(TxnState::Committing);
    for txn in unfinished.iter().filter(is_decided) {
        let payload = match txn.payload.clone() {
            None => authority.omitted_payload(limit, txn).await?,
            listed => listed,
        };
        if let Some(payload) = payload {
            ledger.decided.insert(txn.txn_id, payload);
        }
    }
    for txn in unfinished.iter().filter(|txn| !is_decided(txn)) {
        if let Some(payload) = direct_payload(authority, limit, txn).await? {
            ledger.undecided.insert(txn.txn_id, payload);
        }
    }
    // The authority's last commit is not published yet, so the destination must have the one before those.
    if let Some(oldest) = ledger.decided.values().next() {
        ledger.published = Lineage::of(&Envelope::from_payload(oldest)?)?.previous;
    }
    Ok(ledger)
}
