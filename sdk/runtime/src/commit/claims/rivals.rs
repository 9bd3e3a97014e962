//! Finds another writer's transactions in the destination, and names that writer in errors. The *ledger* is this
//! owner's memory of the transactions that it accounts for: its own, those that an engine's client had at `open`
//! (`inherited`), and those that an operator has `accepted`. A record's `store` identifies the coordinator under which
//! it was written. A *head* is a record that stands in for a coordinator.

use ratified_protocol::{Epoch, Escaped, TxnId};
use serde::Deserialize;
use tokio::time::timeout;

use super::{WriterClaim, claim::GRACE};
use crate::{
    backoff::RetryLimit,
    commit::{
        error::{Result, RuntimeError},
        formats::{ClaimValue, Records},
    },
    connector::Key,
    error::ErrorScope,
};

const MAX_LISTINGS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Foreign {
    pub(crate) published: Vec<TxnId>,
    pub(crate) staged: Vec<TxnId>,
}

impl Foreign {
    pub(crate) fn is_empty(&self) -> bool {
        self.published.is_empty() && self.staged.is_empty()
    }
}

type Findings = (Foreign, Vec<Records>);

/// Like [`find_foreign`], but also finds another job's commit that is older than this job's last one elsewhere.
pub(crate) async fn survey(claim: &WriterClaim, limit: RetryLimit) -> Result<Findings> {
    let (mut foreign, lists) = find_foreign(claim, limit).await?;
    for newest in lists.iter().filter_map(|records| records.txns().max()) {
        let is_accounted = {
            let ledger = claim.ledger();
            let is_last = ledger.published_txn().max(ledger.inherited) == Some(newest);
            is_last || ledger.decided.contains_key(&newest) || ledger.accepted >= Some(newest)
        };
        if !is_accounted
            && !foreign.published.contains(&newest)
            && !foreign.staged.contains(&newest)
            && claim.records.commit(newest).await?.is_some_and(|value| value.store != claim.id.store)
        {
            foreign.published.push(newest);
        }
    }
    Ok((foreign, lists))
}

/// Finds another writer's transactions without writing, and returns them with the last listing.
///
/// A replaced owner may be withdrawing a record, so a finding counts only if a second listing is the same. The records
/// of a busy writer keep changing, so the last attempt counts in any case.
pub(crate) async fn find_foreign(claim: &WriterClaim, limit: RetryLimit) -> Result<Findings> {
    for _ in 1..MAX_LISTINGS {
        let (foreign, lists) = find_foreign_once(claim, limit).await?;
        if foreign.published.is_empty() || claim.records.list().await? == lists {
            return Ok((foreign, lists));
        }
    }
    find_foreign_once(claim, limit).await
}

/// Lists the staged transactions and then the records. In this order, one that is published meanwhile is seen.
async fn find_foreign_once(claim: &WriterClaim, limit: RetryLimit) -> Result<Findings> {
    let records = &claim.records;
    let is_own = |txn| claim.authority.has_begun(limit, records, txn);
    let mut foreign = Foreign::default();
    let staged = if records.is_empty() { Vec::new() } else { claim.staged().await? };
    let lists = records.list().await?;
    for txn in staged {
        if claim.ledger().is_unaccounted(txn) && !is_own(txn).await? {
            foreign.staged.push(txn);
        }
    }
    let unknown = claim.ledger().foreign_commits(&lists);
    for txn in unknown {
        // Only the record of a direct commit without `done` can precede its decision. Any other counts as a commit.
        let Some(payload) = records.announced(txn, &lists).await? else {
            foreign.published.push(txn);
            continue;
        };
        // An earlier owner of this client began it, so this process accounts for it. After recovery, that needs the
        // claim: a copy of the state directory knows the same transaction, and may have taken the claim.
        if is_own(txn).await? {
            let mut ledger = claim.ledger();
            if !ledger.is_past_recovery {
                ledger.undecided.insert(txn, payload); // Recovery settles it.
                continue;
            }
            if claim.is_listed(&lists) {
                ledger.late_records.insert(txn); // Its writer checks the claim, so it cannot commit.
                continue;
            }
        }
        if !foreign.staged.contains(&txn) {
            foreign.staged.push(txn);
        }
    }
    Ok((foreign, lists))
}

/// The owner text of the process that holds another claim, or else of the last one that published.
async fn other_writer(claim: &WriterClaim, lists: &[Records]) -> Option<String> {
    let other = lists.iter().flat_map(Records::claims).filter(|other| *other != claim.id).max();
    if let Some(other) = other
        && let Ok(Some(ClaimValue { owner, .. })) = claim.records.get(Key::Claim(other)).await
    {
        return Some(owner);
    }
    let newest = lists.iter().flat_map(Records::txns).max()?;
    claim.records.commit(newest).await.ok()?.map(|value| value.owner)
}

/// The error of a writer that another has replaced.
pub(crate) async fn fenced(claim: &WriterClaim, lists: &[Records]) -> RuntimeError {
    let rival_epoch = claim.rival(lists).map(|rival| Epoch::new(rival.epoch));
    let later_epoch = claim.authority.later_epoch(lists, claim.epoch);
    let owner = match later_epoch {
        // A command ends without a claim or a commit, so the last publisher may be an earlier owner.
        Some(epoch) => owner_of_epoch(claim, lists, epoch).await,
        None => other_writer(claim, lists).await,
    };
    RuntimeError::Fenced {
        client: claim.client().clone(),
        this: claim.destination.owner.to_string(),
        current_epoch: later_epoch.or(rival_epoch),
        owner,
    }
}

/// The owner text in the head or the claim of an epoch. `None` while that epoch is only requested.
async fn owner_of_epoch(claim: &WriterClaim, lists: &[Records], epoch: Epoch) -> Option<String> {
    #[derive(Deserialize)]
    struct Owned {
        owner: String,
    }
    let has_owner = |key: &&Key| match key {
        Key::Head(head) => head.epoch == epoch.as_u64() && head.number > 0,
        Key::Claim(other) => other.epoch == epoch.as_u64(),
        _ => false,
    };
    let key = *lists.iter().flat_map(|records| &records.0).find(has_owner)?;
    claim.records.get::<Owned>(key).await.ok()?.map(|value| value.owner)
}

/// The error of a newcomer that has found another writer's data.
///
/// With head records, this process already has the claim `own`, which must not be reported as the other writer's.
pub(crate) async fn ahead(
    claim: &WriterClaim,
    own: Option<&WriterClaim>,
    place: String,
    foreign: Foreign,
) -> RuntimeError {
    let lists = claim.records.list().await.unwrap_or_default();
    let own = own.filter(|own| own.client() == claim.client());
    let place = match other_writer(own.unwrap_or(claim), &lists).await {
        Some(other) => format!("{place}, written by {}", Escaped(&other)),
        None => place,
    };
    RuntimeError::SinkAhead {
        client: claim.client().clone(),
        place,
        this: claim.destination.owner.to_string(),
        visible: foreign.published,
        staged: foreign.staged,
    }
}

/// The error that names another copy of the job, if one is writing to the destination.
pub(crate) async fn displacement(claim: &WriterClaim) -> Option<RuntimeError> {
    let lists = timeout(GRACE, claim.records.list()).await.ok()?.ok()?;
    let is_displaced = claim.rival(&lists).is_some()
        || claim.is_superseded(&lists)
        || !claim.ledger().foreign_commits(&lists).is_empty();
    if is_displaced { Some(fenced(claim, &lists).await) } else { None }
}

/// Replaces a sink's rejection with the fencing error, if a copy with another coordinator has fenced this owner in the
/// sink. The sink's error cannot name that copy. An error that blames the records is kept.
pub(crate) async fn explain_rejection(claim: &WriterClaim, error: RuntimeError) -> RuntimeError {
    let blames_rows = matches!(error.staging_scope(), Some(ErrorScope::Record | ErrorScope::Capacity));
    if blames_rows || !error.is_sink_rejection() {
        return error;
    }
    displacement(claim).await.unwrap_or(error)
}
