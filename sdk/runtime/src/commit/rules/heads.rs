//! The rules of a job that keeps its state in the destination. Head records stand in for its coordinator.
//!
//! A process writes a record and then lists all, so of two processes at least one sees the other. An epoch is won, and
//! a commit is decided, if that listing has no competitor. The tests check every interleaving of three copies.
//!
//! # Head records
//!
//! * `head_<epoch>_0_<token>` is empty. With it, a process requests this epoch.
//! * `head_<epoch>_<number>_<token>` has the last commit's id and payload, the owner and the sink's targets. `number`
//!   is that of the next checkpoint.
//!
//! The token identifies the process. A claim store has no compare-and-set.
//!
//! # Takeover
//!
//! 1. The process requests the epoch after the highest one. It wins if the listing has no other record of that epoch or
//!    a later one. Otherwise it tries again.
//! 2. It takes the claim, and fences the sink.
//! 3. It lists the staged transactions.
//! 4. It reads the newest head, and settles any direct commit after it. The result is the job's last commit.
//! 5. It writes that commit in a head of its own epoch.
//! 6. It publishes the last commit, and aborts the other transactions of step 3.
//!
//! A failover can undo step 2. The earlier owner can then make direct commits, which the head of step 5 would hide. If
//! the listing after that head has an earlier claim, the process removes the head, and returns to step 2 once.
//!
//! A running job repeats the takeover after a temporary failure, but only while no other process has a later epoch.
//! A command requires the epoch and the last commit of its preview.
//!
//! # Commits
//!
//! A staged commit, or a commit without output, is decided by a head whose listing shows its writer's previous record
//! and no later epoch. Earlier heads are then deleted. A direct commit writes no head. Its commit record has the epoch
//! and the number, so it needs no further request.
//!
//! Three rules keep a replaced copy harmless:
//!
//! * **It deletes only what precedes its own head.** Staged data comes from the listing in step 3 of its takeover.
//!   Snapshots are named by epoch and number.
//! * **A commit is decided only after its predecessor is published in all sinks.** A successor finishes only the last
//!   commit.
//! * **A copy that has tried to write a head aborts nothing.** Its successor may adopt that head, even if the copy saw
//!   the later epoch.

use ratified_protocol::{CheckpointId, EndReason, Epoch, LastCommitted, Payload, TxnId, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    commit::formats::Records,
    connector::{Claim, Head, Key, author::Version},
};

/// Takes the place of the coordinator's store id in claims and commit records.
pub(crate) const NO_STORE: Uuid = Uuid::max();

/// When a process may take the next epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// A start replaces any owner.
    Always,
    /// A running job must still be the owner.
    Owning(Epoch),
    /// A command needs the epoch and the last commit of its preview.
    Unchanged { epoch: Option<Epoch>, last: Option<TxnId> },
}

/// Why a process may not take the next epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Another process has a later epoch than the condition allows.
    Successor,
    /// The destination no longer has this process's records.
    Restored,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Heads(Vec<Head>);

impl Heads {
    pub(crate) fn new(heads: impl IntoIterator<Item = Head>) -> Self {
        let mut heads = Vec::from_iter(heads);
        heads.sort_unstable();
        heads.dedup();
        Self(heads)
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.0.last().map(|head| Epoch::new(head.epoch))
    }

    pub(crate) fn supersede(&self, epoch: Epoch) -> bool {
        self.epoch() > Some(epoch)
    }

    /// The record that requests the next epoch. That is also above `floor`, the epoch of state that is kept elsewhere.
    pub(crate) fn request(&self, token: u64, condition: Condition, floor: Option<Epoch>) -> Result<Head, Obstacle> {
        // The highest epoch that another process may have.
        let required = match condition {
            Condition::Always => u64::MAX,
            Condition::Owning(epoch) => epoch.as_u64(),
            Condition::Unchanged { epoch, .. } => epoch.map_or(0, Epoch::as_u64),
        };
        if self.0.iter().any(|head| head.token != token && head.epoch > required) {
            return Err(Obstacle::Successor);
        }
        let is_owner = self.0.iter().any(|head| head.token == token && head.epoch >= required);
        if matches!(condition, Condition::Owning(_)) && !is_owner {
            return Err(Obstacle::Restored);
        }
        Ok(Head { epoch: self.epoch().max(floor).map_or(0, Epoch::as_u64).saturating_add(1), number: 0, token })
    }

    /// Whether a listing made after the request was written gives it the epoch. At most one request wins each epoch.
    pub(crate) fn grant(&self, request: Head) -> bool {
        self.0.iter().filter(|head| head.epoch >= request.epoch).eq([&request])
    }

    /// Whether a listing made after the head was written decides it. Every later owner then reads it, or a successor.
    pub(crate) fn decide(&self, head: Head) -> bool {
        // A failover that loses all of an owner's records lets another process win the same epoch.
        let holds_epoch = self.0.iter().any(|own| own.token == head.token && own.epoch == head.epoch && *own != head);
        self.0.contains(&head) && holds_epoch && !self.supersede(Epoch::new(head.epoch))
    }

    /// The heads with a value, newest first; number 0 is only a request. The flag is set if a crash can have cut the
    /// value short. That needs an earlier record, because those are removed only once the value is complete.
    pub(crate) fn written(&self) -> impl Iterator<Item = (Head, bool)> {
        self.0.iter().enumerate().rev().filter(|(_, head)| head.number > 0).map(|(index, head)| (*head, index > 0))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HeadValue {
    pub(crate) version: Version<1>,
    pub(crate) owner: String,
    /// See [`Capabilities::targets`](crate::author::Capabilities::targets).
    pub(crate) targets: Vec<String>,
    /// `None` before the job's first commit.
    pub(crate) commit: Option<HeadCommit>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HeadCommit {
    pub(crate) txn: TxnId,
    pub(crate) payload: Payload,
}

impl HeadCommit {
    pub(crate) fn of(last: &LastCommitted) -> Option<Self> {
        Some(Self { txn: last.txn_id, payload: last.payload.clone()? })
    }

    /// As a coordinator would report the commit that precedes checkpoint `next`.
    pub(crate) fn reported(self, next: u64) -> LastCommitted {
        // A UUIDv7 starts with 48 bits of Unix milliseconds.
        let millis = self.txn.as_uuid().as_u128() >> 80;
        let time = WallTime::from_unix_millis(millis.try_into().unwrap_or_default());
        let mut last = LastCommitted::new(self.txn, time, EndReason::Client);
        last.checkpoint_id = Some(CheckpointId::new(next.saturating_sub(1)));
        last.payload = Some(self.payload);
        last
    }
}

/// Whether an earlier owner may still be able to make a direct commit, which needs only its claim.
pub(crate) fn has_earlier_claim(own: Claim, listed: impl IntoIterator<Item = Claim>) -> bool {
    listed.into_iter().any(|other| own.outranks(other))
}

/// Whether two lists of targets belong to different jobs. One job may gain or lose some.
pub(crate) fn are_disjoint(stored: &[String], own: &[String]) -> bool {
    !stored.is_empty() && !own.is_empty() && !stored.iter().any(|target| own.contains(target))
}

pub(crate) fn heads_in(lists: &[Records]) -> Heads {
    let keys = lists.iter().flat_map(|records| &records.0);
    Heads::new(keys.filter_map(|key| if let Key::Head(head) = key { Some(*head) } else { None }))
}

#[cfg(test)]
mod tests;
