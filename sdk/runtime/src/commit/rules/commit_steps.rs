//! The steps of one commit, and the queue that orders several commits.
//!
//! A commit is decided at the coordinator, then applied (published) in the sink, and then acknowledged to the
//! coordinator. The queue finishes the oldest commit before it starts the next.

use std::collections::BTreeMap;

use ratified_protocol::{MaybeKnown, TxnId, TxnState};

/// The next step for a transaction that must be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitStep {
    /// Send the commit request to the coordinator.
    Decide,
    /// Publish the output in the sink. This must not happen before the decision.
    Apply(Acked),
    /// Acknowledge the commit, which lets the coordinator drop it. This must not happen before the output is published.
    Acknowledge,
    /// The commit is finished.
    Done,
}

/// Whether the coordinator already has the acknowledgement for a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acked {
    /// An earlier attempt has acknowledged the commit.
    Before,
    /// The commit must be acknowledged after it is applied.
    NotYet,
}

impl CommitStep {
    /// Returns the step after the decision, given the transaction's state in the coordinator's response.
    ///
    /// Even an acknowledged commit is applied again, because the destination may have been restored from a backup.
    pub fn after_decision(state: &MaybeKnown<TxnState>) -> Self {
        Self::Apply(if state.is_terminal() { Acked::Before } else { Acked::NotYet })
    }

    /// Returns the step after the sink has published the output.
    pub const fn after_apply(self) -> Self {
        match self {
            Self::Apply(Acked::Before) => Self::Done,
            _ => Self::Acknowledge,
        }
    }
}

/// The unfinished commits, ordered by transaction id and so by age. `T` is the caller's data for one commit.
#[derive(Debug, Clone)]
pub struct UnfinishedCommits<T>(BTreeMap<TxnId, T>);

impl<T> Default for UnfinishedCommits<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> UnfinishedCommits<T> {
    /// Adds the commit of the transaction `id`.
    pub fn enqueue(&mut self, id: TxnId, commit: T) {
        self.0.insert(id, commit);
    }

    /// Returns the oldest commit, which must be finished next.
    pub fn first(&self) -> Option<&T> {
        self.0.values().next()
    }

    /// Removes a commit that has completed all its steps.
    pub fn remove(&mut self, id: TxnId) {
        self.0.remove(&id);
    }

    /// Returns all commits, oldest first. An engine's snapshot must list them, whether or not they are decided.
    pub fn unfinished(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }

    /// Returns the number of unfinished commits.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decided_commit_is_always_applied_and_is_acknowledged_only_once() {
        let step = CommitStep::after_decision(&TxnState::Committing.into());
        assert_eq!(step, CommitStep::Apply(Acked::NotYet));
        assert_eq!(step.after_apply(), CommitStep::Acknowledge);
        let step = CommitStep::after_decision(&TxnState::Committed.into());
        assert_eq!(step, CommitStep::Apply(Acked::Before));
        assert_eq!(step.after_apply(), CommitStep::Done);
    }

    #[test]
    fn the_oldest_commit_stays_first_until_it_is_finished() {
        let id = |last| TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).unwrap();
        let mut commits = UnfinishedCommits::default();
        for number in [2, 1, 3] {
            commits.enqueue(id(number), number);
        }
        assert_eq!((commits.first(), commits.count()), (Some(&1), 3));
        commits.remove(id(1));
        assert!(commits.unfinished().eq([&2, &3]));
        assert_eq!((commits.first(), commits.count()), (Some(&2), 2));
    }
}
