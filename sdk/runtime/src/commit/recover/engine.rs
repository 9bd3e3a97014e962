//! The part of recovery for an engine's worker: it publishes the commits of earlier owners, and checks which commit the
//! destination must have. `claims/engine.rs` has the rules. The ledger's `awaited` is that commit, and `inherited` is
//! the newest transaction that any worker may publish. A *finisher* is a claim that is never written.

use ratified_protocol::{MaybeKnown, Payload, TxnId, TxnState};

use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{Chain, Ledger},
        error::{Loss, Result, RuntimeError},
        formats::{Evidence, Lineage, Records, Write, predecessor},
        rules::{RecoveryRules, RecoveryStep},
        takeover::{OpenContext, Opened},
        write::Session,
    },
    connector::{Committed, TxnContext, erased::Handle},
    error::SinkError,
};

pub(super) fn engine_ledger(context: &OpenContext, rules: &RecoveryRules, opened: &Opened) -> Ledger {
    let may_commit =
        |state: &MaybeKnown<TxnState>| matches!(state.known(), Some(TxnState::Prepared | TxnState::Committing));
    let unfinished = opened.unfinished.iter().filter(|txn| may_commit(&txn.state)).map(|txn| txn.txn_id);
    Ledger {
        inherited: unfinished.chain(opened.last_committed.as_ref().map(|last| last.txn_id)).max(),
        // The coordinator does not know the data that at-least-once mode has left staged.
        accepted: opened.owner.pending.contents().at_least_once.last().copied(),
        awaited: required_commit(context, rules, opened),
        ..Ledger::default()
    }
}

/// Checks that the destination has a client's last commit, once this worker has carried out `steps`. For the
/// worker's own client, that commit becomes the predecessor in `lineage`.
pub(super) async fn check_client(
    context: &OpenContext,
    rules: &RecoveryRules,
    opened: &Opened,
    steps: &[RecoveryStep],
    lineage: &mut Lineage,
) -> Result<()> {
    let OpenContext { session, destination, limit, .. } = context;
    let client = &opened.owner.client;
    let is_kept = |id: &TxnId| {
        let key = (*id, client.clone());
        !steps.contains(&RecoveryStep::Abort(key.clone())) && !steps.contains(&RecoveryStep::Remove(key))
    };
    let kept = opened.unfinished.iter().rev().map(|txn| txn.txn_id).find(is_kept);
    let newest = newest_write(context, rules, opened, kept).await?;

    let own = session.claim().filter(|claim| claim.client() == client);
    let is_own = own.is_some();
    let claim = own.unwrap_or_else(|| session.finisher(client, opened.owner.epoch).into());
    claim.ledger().awaited = newest;
    let chain = Chain::new(&claim, *limit);
    destination.retry("sink.verify_committed", *limit, || chain.check()).await?;
    if is_own {
        let ledger = claim.ledger();
        lineage.previous = ledger.awaited.clone().or_else(|| ledger.published.clone());
    }
    Ok(())
}

/// The client's last commit. `accept_rewind` waives its check, but `accept_rewind_to`, which sets `after`, does not.
fn required_commit(context: &OpenContext, rules: &RecoveryRules, opened: &Opened) -> Option<Write> {
    let is_waived = matches!(rules, RecoveryRules::Engine { accept_rewind: true, .. })
        && context.settings.accepted_losses.after.is_none();
    if is_waived {
        return None;
    }
    Lineage::after_last(opened.last_committed.as_ref()).ok()?.previous
}

/// `kept` is the client's newest transaction that was unfinished and is not aborted.
async fn newest_write(
    context: &OpenContext,
    rules: &RecoveryRules,
    opened: &Opened,
    kept: Option<TxnId>,
) -> Result<Option<Write>> {
    let last = opened.last_committed.as_ref();
    let Some(id) = kept.filter(|id| last.is_none_or(|last| last.txn_id < *id)) else {
        return Ok(required_commit(context, rules, opened));
    };
    let listed = opened.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.payload.clone());
    let payload = context.payload(&opened.owner.client, id, listed).await?;
    Ok(payload.and_then(|payload| Lineage::after(id, &payload).ok()?.previous))
}

/// Publishes a decided transaction of any client's earlier owner. `payload` is `None` once that is acknowledged.
pub(crate) async fn replay(
    session: &Session,
    limit: RetryLimit,
    txn: &TxnContext,
    handle: &Handle,
    payload: Option<Payload>,
) -> Result<Committed> {
    let id = txn.txn_id;
    let destination = &session.destination;
    let claim = session.finisher(&txn.client, txn.epoch);
    let lists = destination.retry_claims(limit, || claim.records.list()).await?;
    let all = |holds: &dyn Fn(&Records) -> bool| !lists.is_empty() && lists.iter().all(holds);
    // Consumers may remove published output, so a loss is ignored below if the commit was published before. Until the
    // acknowledgement, only `done` in every store proves that. After it, the client's owner checks the records for a
    // loss, so it is enough that the sink has a store.
    let was_published = if payload.is_some() { all(&|records| records.is_done(id)) } else { !lists.is_empty() };
    // A commit that is acknowledged, or that the records already cover, is repeated without changing them.
    let is_recorded = all(&|records| records.evidence(id) == Evidence::Published);
    let result = match payload {
        Some(payload) if !is_recorded => {
            claim.ledger().awaited = predecessor(&payload);
            claim.ledger().note_decided(txn, payload);
            Chain::new(&claim, limit).publish(txn, handle).await
        }
        _ => destination.publish_unrecorded(limit, txn, handle).await,
    };
    let loss = result.as_ref().err().and_then(Loss::of);
    match result {
        Err(_) if loss.is_some() && was_published => Ok(destination.count_commit(Committed::Already)),
        Err(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) if loss == Some(Loss::Unpublishable) => {
            let fact = format!("commit {id} of {} cannot be published: {cause}", txn.client);
            Err(Loss::Unpublishable.error(SinkError::lost(fact)))
        }
        result => result.map(|how| destination.count_commit(how)),
    }
}
