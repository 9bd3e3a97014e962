//! Which commit the destination must have when an engine's worker opens. `claims/engine.rs` has the rules.

use ratified_protocol::{MaybeKnown, TxnId, TxnState};

use crate::commit::{
    claims::{Chain, Ledger, finisher},
    error::RuntimeError,
    formats::{Lineage, Write},
    rules::{RecoveryRules, RecoveryStep},
    takeover::{OpenContext, Opened},
};

/// The ledger of a worker's own client.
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

/// Checks that the destination has a client's last commit, once this worker has carried out `commands`. For the
/// worker's own client, that commit becomes the predecessor in `lineage`.
pub(super) async fn check_client(
    context: &OpenContext,
    rules: &RecoveryRules,
    opened: &Opened,
    commands: &[RecoveryStep],
    lineage: &mut Lineage,
) -> Result<(), RuntimeError> {
    let OpenContext { session, limit, .. } = context;
    let client = &opened.owner.client;
    let is_kept = |id: &TxnId| {
        let key = (*id, client.clone());
        !commands.contains(&RecoveryStep::Abort(key.clone())) && !commands.contains(&RecoveryStep::Remove(key))
    };
    let kept = opened.unfinished.iter().rev().map(|txn| txn.txn_id).find(is_kept);
    let newest = newest_write(context, rules, opened, kept).await?;

    let own = session.claim().filter(|claim| claim.client() == client);
    let is_own = own.is_some();
    let claim = own.unwrap_or_else(|| finisher(session, client, opened.owner.epoch).into());
    claim.ledger().awaited = newest;
    let chain = Chain::new(session, &claim, *limit);
    session.retry("sink.verify_committed", *limit, || chain.check()).await?;
    if is_own {
        let ledger = claim.ledger();
        lineage.previous = ledger.awaited.clone().or_else(|| ledger.published.clone());
    }
    Ok(())
}

/// The client's last commit, unless `accept_rewind` waives the check.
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
) -> Result<Option<Write>, RuntimeError> {
    let last = opened.last_committed.as_ref();
    let Some(id) = kept.filter(|id| last.is_none_or(|last| last.txn_id < *id)) else {
        return Ok(required_commit(context, rules, opened));
    };
    let listed = opened.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.payload.clone());
    let payload = match listed {
        Some(payload) => Some(payload),
        None => {
            let found = context.session.authority.look_up(context.limit, &opened.owner.client, id).await?;
            found.and_then(|txn| txn.payload)
        }
    };
    Ok(payload.and_then(|payload| Lineage::after(id, &payload).ok()?.previous))
}
