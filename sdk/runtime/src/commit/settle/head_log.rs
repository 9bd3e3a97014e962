//! Reads and writes the head records of a job without a coordinator. `rules/heads.rs` has their format and rules. A
//! *head* holds the last commit, and its `token` identifies the process. It is *decided* if a listing after its write
//! still has it, an earlier record of the same process and epoch, and no later epoch.

use std::collections::BTreeSet;

use ratified_protocol::{ClientName, LastCommitted, Outcome, Payload, Txn, TxnId, TxnState};
use serde_json::error::Category;

use super::settle;
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{WriterClaim, store_error},
        error::{Loss, Result, RuntimeError},
        formats::{CommitValue, Envelope, Records, is_direct},
        rules::{HeadCommit, HeadValue, has_earlier_claim, heads_in},
    },
    connector::{Head, Key, author::Version},
    error::SinkError,
};

/// A running job replaces its records between a listing and the reads that follow it.
const MAX_READINGS: usize = 20;

/// The state that the destination's records hold in place of a coordinator.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    pub(crate) lists: Vec<Records>,
    /// The process that wrote the newest head.
    pub(crate) owner: Option<String>,
    pub(crate) targets: Vec<String>, // The sink's targets, such as its tables, according to that head.
    /// The epoch and the checkpoint number of the newest head, or zeros if there is none.
    pub(crate) head_sequence: (u64, u64),
    pub(crate) last: Option<LastCommitted>,
    /// A later direct commit that is not visible, and may still become so.
    pub(crate) undecided: Option<(TxnId, Payload)>,
}

/// How a reader finds the outcome of a direct commit that is not marked as done.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Outcomes {
    /// Leaves its writer alone.
    Observe,
    /// Ends the transaction. Only the owner of the newest epoch may.
    Settle(RetryLimit),
}

#[derive(PartialEq, Eq)]
enum Listing {
    Current,
    /// A listed record is gone, because a running job has replaced it.
    Outdated,
}

pub(crate) enum FirstHead {
    Decided,
    /// The head was removed, and an earlier owner must be fenced again.
    Withdrawn,
}

impl Recorded {
    pub(crate) fn last_txn(&self) -> Option<TxnId> {
        self.last.as_ref().map(|last| last.txn_id)
    }

    /// The transactions that a coordinator would report as unfinished. Only the last commit can be unpublished.
    pub(crate) fn unfinished(&self, client: &ClientName) -> Result<Vec<Txn>> {
        let unfinished = |txn, state, payload| {
            let mut txn = Txn::new(client.clone(), txn, state);
            txn.payload = Some(payload);
            txn
        };
        let mut txns = Vec::new();
        if let Some(HeadCommit { txn, payload }) = self.last.as_ref().and_then(HeadCommit::of)
            && Envelope::from_payload(&payload)?.handle.is_some()
            && !self.lists.iter().any(|records| records.is_done(txn))
        {
            txns.push(unfinished(txn, TxnState::Committing, payload));
        }
        if let Some((txn, payload)) = &self.undecided {
            txns.push(unfinished(*txn, TxnState::Prepared, payload.clone()));
        }
        Ok(txns)
    }
}

/// The head records of a claim's client.
pub(crate) struct HeadLog<'a> {
    pub(crate) claim: &'a WriterClaim,
}

impl HeadLog<'_> {
    /// Finds the last commit: that of the newest head, or a direct commit after it.
    pub(crate) async fn read(&self, outcomes: Outcomes) -> Result<Recorded> {
        for _ in 0..MAX_READINGS {
            let mut found = Recorded { lists: self.claim.records.list().await?, ..Recorded::default() };
            if self.read_head(&mut found).await? == Listing::Current
                && self.read_direct_commits(&mut found, outcomes).await? == Listing::Current
            {
                return Ok(found);
            }
        }
        Err(store_error(SinkError::determinate(format!("the records of {} keep changing", self.claim.client()))))
    }

    async fn read_head(&self, found: &mut Recorded) -> Result<Listing> {
        for (head, may_be_torn) in heads_in(&found.lists).written() {
            let values = self.claim.records.values(Key::Head(head)).await?;
            if values.is_empty() {
                return Ok(Listing::Outdated);
            }
            let decoded = values.iter().map(|value| serde_json::from_slice::<HeadValue>(value));
            // Each sink's store has a copy of the head, and one complete copy is enough.
            match decoded.max_by_key(Result::is_ok) {
                Some(Ok(value)) => {
                    found.owner = Some(value.owner);
                    found.targets = value.targets;
                    found.last = value.commit.map(|commit| commit.reported(head.number));
                    found.head_sequence = (head.epoch, head.number);
                    break;
                }
                // A crash leaves incomplete JSON, and the head before it then counts. `Data` is another format.
                Some(Err(error)) if !may_be_torn || error.classify() == Category::Data => {
                    let why = format!("{error}; use the release that wrote {}, or restore it", Key::Head(head));
                    return Err(RuntimeError::Undecodable { what: "head record", why });
                }
                _ => {}
            }
        }
        Ok(Listing::Current)
    }

    async fn read_direct_commits(&self, found: &mut Recorded, outcomes: Outcomes) -> Result<Listing> {
        let keys = found.lists.iter().flat_map(|records| &records.0);
        let commits = keys.filter_map(|key| if let Key::Commit(txn) = key { Some(*txn) } else { None });
        let later: BTreeSet<_> = commits.filter(|txn| Some(*txn) > found.last_txn()).collect();
        for txn in later.into_iter().rev() {
            let values = self.claim.records.values(Key::Commit(txn)).await?;
            if values.is_empty() {
                return Ok(Listing::Outdated);
            }
            let value = values.iter().find_map(|value| serde_json::from_slice::<CommitValue>(value).ok());
            // `sequence` is the record's epoch and number; one that a coordinator's job wrote has none. The head's
            // writer has ended all transactions before the head, and a staged commit counts only through a head.
            let Some(CommitValue { payload, sequence: Some(sequence), .. }) = value else { continue };
            if sequence <= found.head_sequence || !is_direct(&payload) {
                continue;
            }
            let is_done = found.lists.iter().any(|records| records.is_done(txn));
            if is_done || self.has_committed(txn, &payload, outcomes).await? {
                found.last = Some(HeadCommit { txn, payload }.reported(sequence.1));
                break;
            }
            if matches!(outcomes, Outcomes::Observe) {
                found.undecided.get_or_insert((txn, payload));
            }
        }
        Ok(Listing::Current)
    }

    async fn has_committed(&self, txn: TxnId, payload: &Payload, outcomes: Outcomes) -> Result<bool> {
        let claim = self.claim;
        let Outcomes::Settle(limit) = outcomes else {
            return Ok(claim.visible().await?.is_some_and(|visible| visible.contains(&txn)));
        };
        Ok(settle(&claim.destination, limit, &claim.context(txn), payload).await? == Outcome::Committed)
    }

    /// Writes a head, and removes the earlier ones once it is decided.
    pub(crate) async fn write_head(&self, token: u64, commit: Option<HeadCommit>) -> Result<()> {
        let (head, lists) = self.put_head(token, commit).await?;
        self.decide_head(head, &lists).await
    }

    /// Like `write_head`, for a takeover. If a failover has restored an earlier owner's claim, that owner can make
    /// direct commits that this head would hide. The head is then withdrawn.
    pub(crate) async fn try_first_head(&self, token: u64, commit: Option<HeadCommit>) -> Result<FirstHead> {
        let claim = self.claim;
        let (head, lists) = self.put_head(token, commit).await?;
        if claim.is_superseded(&lists) || !has_earlier_claim(claim.id, lists.iter().flat_map(Records::claims)) {
            return self.decide_head(head, &lists).await.map(|()| FirstHead::Decided);
        }
        claim.records.delete(Key::Head(head)).await?;
        if heads_in(&lists).decide(head) { Ok(FirstHead::Withdrawn) } else { Err(restored(claim.client())) }
    }

    async fn put_head(&self, token: u64, commit: Option<HeadCommit>) -> Result<(Head, Vec<Records>)> {
        let claim = self.claim;
        let head = Head { epoch: claim.epoch.as_u64(), number: claim.ledger().next_checkpoint, token };
        let owner = claim.destination.owner.to_string();
        let value = HeadValue { version: Version, owner, targets: claim.destination.targets.clone(), commit };
        claim.records.put(Key::Head(head), &serde_json::to_vec(&value).unwrap_or_default()).await?;
        Ok((head, claim.records.list().await?))
    }

    async fn decide_head(&self, head: Head, lists: &[Records]) -> Result<()> {
        let claim = self.claim;
        if !heads_in(lists).decide(head) {
            claim.check_not_superseded(lists).await?;
            return Err(restored(claim.client()));
        }
        let is_earlier = |key| matches!(key, Key::Head(other) if other < head);
        if let Err(error) = claim.delete(lists, is_earlier).await {
            tracing::debug!(client = %claim.client(), %error, "cannot remove old head records; the next one does");
        }
        Ok(())
    }
}

pub(crate) fn restored(client: &ClientName) -> RuntimeError {
    let fact = format!("the latest records of {client} are gone, so it was restored or has failed over");
    Loss::DestinationBehind.error(SinkError::lost(fact))
}
