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

use ratified_protocol::{MaybeKnown, TxnId, TxnState};

use super::WriterClaim;
use crate::{
    backoff::RetryLimit,
    commit::{
        error::Result,
        formats::{Lineage, Records, Write, predecessor},
    },
};

/// Follows `Ledger::awaited` to the newest acknowledged commit, and requires the destination to have that one.
pub(crate) async fn catch_up(claim: &WriterClaim, limit: RetryLimit) -> Result<()> {
    let Some(awaited) = claim.ledger().awaited.clone() else { return Ok(()) };
    let Some(found) = newest_acknowledged(claim, limit, awaited).await? else { return Ok(()) };
    let acknowledged = found.txn;
    let required = sufficient_after_rewind(claim, limit, acknowledged).await?.unwrap_or(found);
    let mut ledger = claim.ledger();
    ledger.awaited.take_if(|awaited| awaited.txn == acknowledged);
    if ledger.published_txn() < Some(required.txn) && !claim.destination.accepted_losses.covers(acknowledged) {
        ledger.published = Some(required);
    }
    Ok(())
}

/// For `accept_rewind_to`: the destination's last commit, if it may stand in for the later commit `expected`. The
/// engine writes all output after the restored checkpoint again, so a commit of that checkpoint or later suffices.
async fn sufficient_after_rewind(claim: &WriterClaim, limit: RetryLimit, expected: TxnId) -> Result<Option<Write>> {
    let Some(restored) = claim.destination.accepted_losses.after else { return Ok(None) };
    let lists = claim.destination.retry_claims(limit, || claim.records.list()).await?;
    let done: fn(&Records) -> Option<TxnId> = |records| records.txns().filter(|txn| records.is_done(*txn)).max();
    // The newest `done` commit is tried first, and then the newest with any record: a restored lake table has the
    // records from the middle of its last commit, which `Chain::check` completes. The store that lags most counts.
    for newest in [done, |records| records.txns().max()] {
        let Some(last) = lists.iter().map(newest).min().flatten().filter(|last| *last < expected) else { continue };
        let record = claim.destination.retry_claims(limit, || claim.records.commit(last)).await?;
        let lineage = record.and_then(|record| Lineage::after(last, &record.payload).ok());
        if let Some(lineage) = lineage.filter(|lineage| lineage.checkpoint >= Some(restored)) {
            // `Lineage::after` has made `last` itself the predecessor.
            return Ok(lineage.previous);
        }
    }
    Ok(None)
}

/// Follows the predecessors from `write` to the first one that is acknowledged (`Committed`) or unknown. The
/// coordinator forgets only finished transactions.
async fn newest_acknowledged(claim: &WriterClaim, limit: RetryLimit, write: Write) -> Result<Option<Write>> {
    let mut next = Some(write);
    while let Some(write) = &next {
        let found = claim.authority.look_up(limit, claim.client(), write.txn).await?;
        let Some(unpublished) = found.filter(|txn| txn.state != MaybeKnown::Known(TxnState::Committed)) else { break };
        next = unpublished.payload.as_ref().and_then(predecessor).filter(|earlier| earlier.txn < write.txn);
    }
    Ok(next)
}
