//! Claims and commit records for an engine's sink.
//!
//! In exactly-once mode, each worker takes the claim of its own client. It confirms the claim before each prepare, and
//! publishes with the same steps as a job. Its payloads name their predecessor, and have an empty position.
//!
//! A job finishes its own commits in order. After a rescale, an engine's workers finish each other's, in any order and
//! without the claim. The direct predecessor may therefore still be unpublished. So a worker follows the chain of
//! predecessors to the newest one that the coordinator has seen acknowledged, and checks that one.
//!
//! A worker checks its own client's last commit before it takes the claim. Once it has finished its share of the
//! recovery, it checks each client that it took over again. That includes the clients of removed workers.
//!
//! A restored snapshot can list a commit whose files consumers have removed. The worker counts it as published if it
//! has a `done` record. If the commit is already acknowledged, the client's owner decides from the records whether it
//! is lost.
//!
//! | Setting | Effect |
//! |---|---|
//! | `accept_loss_of(id)`, `accept_loss_through(id)` | Those commits are not required as predecessors |
//! | `accept_rewind_to(n)` | The destination's own last commit suffices, if its record names checkpoint `n` or a later one |
//! | `accept_rewind` | No worker checks the last commit at `open` |
//! | At-least-once mode | Takes no claim and writes no records. `open` checks only the last exactly-once commit |

use ratified_protocol::{ClientName, Epoch, MaybeKnown, Payload, TxnId, TxnState};

use super::{chain::Chain, claim::WriterClaim, store::RecordStore};
use crate::{
    backoff::RetryLimit,
    commit::{
        error::RuntimeError,
        error_kinds::Loss,
        formats::{Envelope, Evidence, Lineage, Records, Write},
        write::Session,
    },
    connector::{Committed, TxnContext, erased::Handle},
    error::SinkError,
};

/// The predecessor that a payload names. Another program's payload names none.
fn predecessor(payload: &Payload) -> Option<Write> {
    Lineage::of(&Envelope::from_payload(payload).ok()?).ok()?.previous
}

/// For a worker that finishes and checks a client's commits without writing the claim.
pub(crate) fn finisher(session: &Session, client: &ClientName, epoch: Epoch) -> WriterClaim {
    let mut claim = WriterClaim::new(session, client, epoch);
    claim.is_required = false;
    claim
}

/// Learns which of the commits that other workers may publish the destination must have by now.
pub(crate) async fn catch_up(session: &Session, claim: &WriterClaim, limit: RetryLimit) -> Result<(), RuntimeError> {
    let Some(awaited) = claim.ledger().awaited.clone() else { return Ok(()) };
    let Some(found) = newest_acknowledged(session, claim.client(), limit, awaited).await? else { return Ok(()) };
    let acknowledged = found.txn;
    let required = sufficient_after_rewind(session, &claim.records, limit, acknowledged).await?.unwrap_or(found);
    let mut ledger = claim.ledger();
    ledger.awaited.take_if(|awaited| awaited.txn == acknowledged);
    if ledger.published_txn() < Some(required.txn) && !session.accepted_losses.covers(acknowledged) {
        ledger.published = Some(required);
    }
    Ok(())
}

/// The destination's last commit, if it is older than `expected` but has the checkpoint that the engine has rewound to.
async fn sufficient_after_rewind(
    session: &Session,
    store: &RecordStore,
    limit: RetryLimit,
    expected: TxnId,
) -> Result<Option<Write>, RuntimeError> {
    let Some(restored) = session.accepted_losses.after else { return Ok(None) };
    let lists = session.retry_claims(limit, || store.list()).await?;
    let done: fn(&Records) -> Option<TxnId> = |records| records.txns().filter(|txn| records.is_done(*txn)).max();
    // A restored lake table has the records from the middle of its last commit. The check completes that one.
    for newest in [done, |records| records.txns().max()] {
        let Some(last) = lists.iter().map(newest).min().flatten().filter(|last| *last < expected) else { continue };
        let record = session.retry_claims(limit, || store.commit(last)).await?;
        let lineage = record.and_then(|record| Lineage::after(last, &record.payload).ok());
        if let Some(lineage) = lineage.filter(|lineage| lineage.checkpoint >= Some(restored)) {
            return Ok(lineage.previous);
        }
    }
    Ok(None)
}

/// Follows the predecessors from `write` on. The coordinator forgets only finished transactions.
async fn newest_acknowledged(
    session: &Session,
    client: &ClientName,
    limit: RetryLimit,
    write: Write,
) -> Result<Option<Write>, RuntimeError> {
    let mut next = Some(write);
    while let Some(write) = &next {
        let found = session.authority.look_up(limit, client, write.txn).await?;
        let Some(unpublished) = found.filter(|txn| txn.state != MaybeKnown::Known(TxnState::Committed)) else { break };
        next = unpublished.payload.as_ref().and_then(predecessor).filter(|earlier| earlier.txn < write.txn);
    }
    Ok(next)
}

/// Publishes a decided transaction of an earlier owner of any client. `payload` is `None` once the transaction is
/// acknowledged.
pub(crate) async fn replay(
    session: &Session,
    limit: RetryLimit,
    txn: &TxnContext,
    handle: &Handle,
    payload: Option<Payload>,
) -> Result<Committed, RuntimeError> {
    let id = txn.txn_id;
    let claim = finisher(session, &txn.client, txn.epoch);
    let lists = session.retry_claims(limit, || claim.records.list()).await?;
    let all = |holds: &dyn Fn(&Records) -> bool| !lists.is_empty() && lists.iter().all(holds);
    // Consumers may remove published output. Whether an acknowledged commit is lost is for the client's owner to
    // tell, from the records.
    let was_published = if payload.is_some() { all(&|records| records.is_done(id)) } else { !lists.is_empty() };
    let is_recorded = all(&|records| records.evidence(id) == Evidence::Published);
    let result = match payload.filter(|_| !is_recorded) {
        Some(payload) => {
            claim.ledger().awaited = predecessor(&payload);
            claim.ledger().note_decided(id, payload, false);
            Chain::new(session, &claim, limit).publish(txn, handle).await
        }
        None => session.publish_unrecorded(limit, txn, handle).await,
    };
    let loss = result.as_ref().err().and_then(Loss::of);
    match result {
        Err(_) if loss.is_some() && was_published => Ok(session.count_commit(Committed::Already)),
        Err(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) if loss == Some(Loss::Unpublishable) => {
            let fact = format!("commit {id} of {} cannot be published: {cause}", txn.client);
            Err(Loss::Unpublishable.error(SinkError::lost(fact)))
        }
        result => result.map(|how| session.count_commit(how)),
    }
}
