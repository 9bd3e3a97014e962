//! The part of recovery that compares the destination with the client's commits, and takes the *claim*: the record that
//! makes this process the destination's only writer. `Recovery::recover` runs these steps:
//!
//! 1. `check_and_claim`, before the sink is fenced.
//! 2. `check_after_fence` and `settle_direct_commits`, once no earlier owner can commit.
//! 3. `complete_last_commit` before it finishes the unfinished transactions, and `check_finished_commits` afterwards.
//!
//! A *repair* is an `open` that an operator has confirmed from a preview. It accepts all that the destination holds,
//! and may *adopt* the destination's last commit as the job's own.
//!
//! The claim's *ledger* is this process's view of the client's commits. Data up to `accepted` is never *foreign*,
//! which means written by another writer. A commit's *lineage* stores the previous commit with output, and `accepted`.

use std::sync::atomic::Ordering::Relaxed;

use ratified_protocol::Outcome;

use super::{Finished, engine::engine_ledger};
use crate::{
    commit::{
        claims::{Chain, Foreign, Ledger, WriterClaim, adopt_all, catch_up, rivals, store_error, withdraw},
        error::{Loss, Result, RuntimeError},
        formats::{Evidence, Lineage, Records},
        rules::{RecoveryRules, Settlement, settlement},
        settle::{load_ledger, missing, record_commit, settle, unrecorded},
        takeover::{OpenContext, Opened, Repair},
    },
    connector::Key,
};

pub(crate) const LACKS_CLAIMS: &str = "a sink stores no claims, so guarantees 9 (one writer per destination) and 10 \
    (no gap) do not hold: a second copy or a restored destination may go unnoticed. Implement SinkCommitter::claims";

#[derive(Default)]
pub(crate) struct DestinationCheck {
    /// The record of earlier commits that the next one will carry.
    pub(crate) lineage: Lineage,
    /// The destination has the last acknowledged commit only in part.
    is_mid_commit: bool,
}

impl DestinationCheck {
    /// Fails if the destination has another writer's data or has lost the last commit. Otherwise takes the claim.
    pub(super) async fn check_and_claim(
        &mut self,
        context: &OpenContext,
        rules: &RecoveryRules,
        opened: &mut Opened,
    ) -> Result<()> {
        let OpenContext { session, destination, authority, settings, limit, .. } = context;
        let ledger = match rules {
            RecoveryRules::LastCommit => {
                self.lineage = Lineage::after_last(opened.last_committed.as_ref())?;
                load_ledger(&**authority, *limit, &self.lineage, &opened.unfinished).await?
            }
            RecoveryRules::Engine { .. } => engine_ledger(context, rules, opened),
        };
        let claim = authority.claim_of(context, &opened.owner)?;
        // With head records, the takeover has created the claim and set this number already.
        let next_checkpoint = claim.ledger().next_checkpoint;
        let accepted = ledger.accepted.max(settings.accepted_through);
        *claim.ledger() = Ledger { accepted, next_checkpoint, ..ledger };
        self.lineage.places.clone_from(&claim.records.places);
        let job_lacks_claims = claim.records.is_incomplete() && !claim.is_command;
        if job_lacks_claims && !settings.has_warned_of_claims.swap(true, Relaxed) {
            tracing::warn!(client = %claim.client(), "{LACKS_CLAIMS}");
        }

        let (foreign, lists) = destination.retry_claims(*limit, || rivals::survey(&claim, *limit)).await?;
        // New ids must exceed every id in the destination.
        opened.floors.extend(lists.iter().flat_map(Records::txns).chain(foreign.staged.iter().copied()));
        if let Some(repair) = context.repair() {
            session.set_claim(claim.clone());
            return self.claim_for_repair(context, &claim, opened, repair).await;
        }
        if settings.accept_unknown_data {
            let mut ledger = claim.ledger();
            ledger.accepted = foreign.published.iter().chain(&foreign.staged).copied().max().max(ledger.accepted);
        } else if !foreign.is_empty() {
            return Err(foreign_data_error(context, &claim, foreign).await);
        }
        self.is_mid_commit = self.check_last_commit(context, &claim).await? == Evidence::Started;

        session.set_claim(claim.clone());
        // Another writer may have appeared since the survey.
        let foreign = authority.take_claim(context, &claim, &lists).await?;
        if foreign.is_empty() { Ok(()) } else { Err(foreign_data_error(context, &claim, foreign).await) }
    }

    /// Fails if the destination has lost the last published commit, unless the program accepts that.
    async fn check_last_commit(&mut self, context: &OpenContext, claim: &WriterClaim) -> Result<Evidence> {
        let OpenContext { destination, limit, .. } = context;
        catch_up(claim, *limit).await?; // For an engine, this finds the newest acknowledged commit.
        let chain = Chain::new(claim, *limit);
        let check = || async { chain.check_predecessor(&claim.records.list().await?).await };
        let checked = destination.retry("sink.verify_committed", *limit, check).await;
        let mut ledger = claim.ledger();
        let last = ledger.published_txn();
        match checked {
            Err(error) if error.is_loss() && last.is_some_and(|last| destination.accepted_losses.covers(last)) => {
                tracing::warn!(client = %claim.client(), %error, "continuing without the lost output, as configured");
                ledger.published = None;
                ledger.accepted = ledger.accepted.max(last);
                self.lineage.accepted = self.lineage.accepted.max(last);
                self.lineage.previous.take_if(|write| Some(write.txn) == last);
                Ok(Evidence::Published)
            }
            checked => checked,
        }
    }

    /// Checks the commits that `open` has finished. They may have lost their output too, as in a replaced table.
    pub(super) async fn check_finished_commits(&mut self, context: &OpenContext) -> Result<()> {
        if context.destination.accepted_losses.covers_any()
            && let Some(claim) = context.session.claim()
        {
            self.check_last_commit(context, &claim).await?;
        }
        Ok(())
    }

    /// Takes the claim by force, and accepts every transaction in the destination. The next commit follows the adopted
    /// one, or has no predecessor.
    async fn claim_for_repair(
        &mut self,
        context: &OpenContext,
        claim: &WriterClaim,
        opened: &mut Opened,
        repair: &Repair,
    ) -> Result<()> {
        let OpenContext { destination, authority, limit, .. } = context;
        let seize = || async {
            authority.seize_claim(claim).await?;
            // Dead-letter stores (not `is_guarded`) get no claim. A lake table discards the receipts of lost commits
            // with the next change to its records, so a key that they do not have is deleted to cause one.
            for claims in destination.committer.claims(claim.client()).iter().filter(|claims| !claims.is_guarded) {
                claims.store.delete(&Key::Claim(claim.id).to_string()).await.map_err(store_error)?;
            }
            Ok((claim.staged().await?, claim.records.list().await?))
        };
        let (staged, lists) = destination.retry_claims(*limit, seize).await?;
        check_preview(claim, repair, &lists)?;
        destination.retry_claims(*limit, || adopt_all(claim, &lists)).await?; // To settle any writer's commits.
        claim.mark_held();
        opened.floors.extend(staged);
        self.lineage.accepted = opened.floors.iter().copied().max();
        if let Some(adopted) = &repair.adopts {
            self.lineage.notes.adopt(adopted.notes());
        }
        self.lineage.previous = repair.adopts.as_ref().map(|adopted| adopted.write.clone());
        let mut ledger = claim.ledger();
        ledger.published = None;
        ledger.accepted = self.lineage.accepted;
        Ok(())
    }

    /// Completes a commit that the destination has only in part, before later ones are finished.
    pub(super) async fn complete_last_commit(&mut self, context: &OpenContext) -> Result<()> {
        let OpenContext { session, destination, limit, .. } = context;
        let Some(claim) = session.claim() else { return Ok(()) };
        let adopted = context.repair().and_then(|repair| repair.adopts.as_ref());
        if let Some(adopted) = adopted {
            claim.ledger().published = Some(adopted.write.clone());
        }
        let is_incomplete = self.is_mid_commit || adopted.is_some_and(|adopted| !adopted.is_done);
        if !is_incomplete {
            return Ok(());
        }
        let chain = Chain::new(&claim, *limit);
        match destination.retry("sink.commit", *limit, || chain.complete_predecessor()).await {
            Err(error) if error.is_loss() && context.repair().is_some_and(|repair| repair.accepts_loss) => {
                tracing::warn!(client = %claim.client(), %error, "continuing without the lost part of the last commit");
                claim.ledger().published = None;
                self.lineage.previous = None;
                Ok(())
            }
            // The remedy for any other loss would be the command that has just failed.
            Err(RuntimeError::Sink { error, .. }) if error.is_lost() && adopted.is_some() => {
                Err(Loss::PartlyPublished.error(error))
            }
            completed => completed,
        }
    }
}

/// A direct commit is invisible until it lands, and only the fence ends it. So the records are read again after that.
pub(super) async fn check_after_fence(context: &OpenContext) -> Result<()> {
    let OpenContext { session, destination, settings, limit, .. } = context;
    let Some(claim) = session.claim().filter(|claim| !claim.records.is_empty()) else { return Ok(()) };
    if let Some(repair) = context.repair() {
        return check_preview(&claim, repair, &destination.retry_claims(*limit, || claim.records.list()).await?);
    }
    let (foreign, _) = destination.retry_claims(*limit, || rivals::find_foreign(&claim, *limit)).await?;
    if !foreign.published.is_empty() {
        return Err(foreign_data_error(context, &claim, foreign).await);
    }
    if let Some(opener) = &settings.opener {
        opener.note_claim();
    }
    Ok(())
}

/// Fails if the destination has changed since an operator confirmed a repair.
fn check_preview(claim: &WriterClaim, repair: &Repair, lists: &[Records]) -> Result<()> {
    if lists.iter().flat_map(Records::txns).max() == repair.previewed {
        return Ok(());
    }
    Err(RuntimeError::Contended { client: claim.client().clone() })
}

/// Foreign data means that this process was replaced, or else that the client's state is not the destination's.
async fn foreign_data_error(context: &OpenContext, claim: &WriterClaim, foreign: Foreign) -> RuntimeError {
    match context.successor_or_outage(claim.client(), claim.epoch).await {
        Some(error) => error,
        None => context.unknown_data(claim, foreign).await,
    }
}

/// Settles the direct commits of earlier owners. After a new commit, `open` must read the position again.
pub(super) async fn settle_direct_commits(context: &OpenContext, opened: &Opened) -> Result<Finished> {
    let OpenContext { session, destination, authority, settings, limit, .. } = context;
    let Some(claim) = session.claim() else { return Ok(Finished::Done) };
    let repair = context.repair();
    let unsettled = claim.ledger().begin_settling();
    let mut finished = Finished::Done;
    for (id, payload) in unsettled {
        let txn = opened.owner.context(id);
        let in_sink = match settle(destination, *limit, &txn, &payload).await {
            // The operator has confirmed a repair from what the destination has now.
            Err(error) if error.is_sink_rejection() && repair.is_some() => Outcome::Aborted,
            settled => settled?,
        };
        // This commit became visible after the preview, so the operator confirmed an outdated state.
        if in_sink == Outcome::Committed && repair.is_some_and(|repair| repair.previewed_output < Some(id)) {
            return Err(RuntimeError::Contended { client: txn.client });
        }
        let at_authority = opened.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.state.known());
        let is_accepted = repair.is_some() || settings.accept_unknown_data || settings.accepted_through >= Some(id);
        match settlement(at_authority, in_sink) {
            // A repair that continues from this commit or a later one commits that position itself.
            Settlement::RecordCommit if !context.is_adopted(id) => {
                record_commit(&**authority, *limit, &txn).await?;
                finished = Finished::ReadAgain;
            }
            // The authority has a commit that the sink lacks.
            Settlement::Missing if repair.is_none() => return Err(missing(&txn, &payload)),
            Settlement::Aborted | Settlement::Missing => withdraw(&claim, id).await, // Deletes its record.
            // The sink has a commit that the authority has aborted or does not know.
            Settlement::Unrecorded if !is_accepted => {
                let fenced = session.successor(&txn.client, txn.epoch).await;
                return Err(fenced.unwrap_or_else(|| unrecorded(destination, &txn, &payload)));
            }
            Settlement::RecordCommit | Settlement::Committed | Settlement::Unrecorded => {}
        }
    }
    Ok(finished)
}
