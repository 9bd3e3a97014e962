//! The rules for two kinds of leftover that the recovery plan of `open` does not finish.
//!
//! * Staged data that is still in the sink.
//! * Prepared transactions that `open` left alone, because the snapshot of another worker of the stream engine might
//!   list them.

use ratified_protocol::{MaybeKnown, Outcome, TxnState};

use crate::commit::policy::UnnamedPolicy;

/// The action for a transaction's staged data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StagedDataAction {
    /// The transaction is aborted, so remove its data.
    Remove,
    /// The transaction is waiting for its decision, or for the sink to publish it.
    Keep,
    /// The coordinator's state does not explain the data. Keep it and report it: the coordinator may have been restored
    /// from a backup, and then the data may belong to a commit.
    Unaccounted,
}

/// Chooses the action for staged data. `state` is the transaction's state at the coordinator, or `None` if the
/// coordinator does not know it.
pub fn staged_data_action(state: Option<&MaybeKnown<TxnState>>) -> StagedDataAction {
    match state {
        Some(state) if state.outcome() == Some(Outcome::Aborted) => StagedDataAction::Remove,
        Some(MaybeKnown::Known(TxnState::Prepared | TxnState::Committing)) => StagedDataAction::Keep,
        _ => StagedDataAction::Unaccounted,
    }
}

/// The action for a transaction that `open` left alone. It is chosen when the first checkpoint completes. By then every
/// worker has opened, so a transaction that is still prepared is in no worker's snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnclaimedTxnAction {
    /// Do nothing: another worker or an operator has decided the transaction.
    Ended,
    /// Stop with an error that names the transaction.
    Fail,
    /// Commit the transaction, using the sink's handle that is stored at the coordinator.
    Commit,
    /// Leave the transaction prepared.
    LeaveAlone,
}

/// Chooses the action for a transaction that `open` left alone. `state` is its current state at the coordinator, or
/// `None` if the coordinator does not know it.
pub fn unclaimed_txn_action(policy: UnnamedPolicy, state: Option<&MaybeKnown<TxnState>>) -> UnclaimedTxnAction {
    match (state, policy) {
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::Fail) => UnclaimedTxnAction::Fail,
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::Commit) => UnclaimedTxnAction::Commit,
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::LeaveAlone) => UnclaimedTxnAction::LeaveAlone,
        _ => UnclaimedTxnAction::Ended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TxnState::{Aborted, Aborting, Committed, Committing, Open, Prepared};

    #[test]
    fn staged_data_is_removed_only_if_its_transaction_is_known_to_be_aborted() {
        for (state, expected) in [
            (Some(Aborting), StagedDataAction::Remove),
            (Some(Aborted), StagedDataAction::Remove),
            (Some(Prepared), StagedDataAction::Keep),
            (Some(Committing), StagedDataAction::Keep),
            (Some(Committed), StagedDataAction::Unaccounted),
            (Some(Open), StagedDataAction::Unaccounted),
            (None, StagedDataAction::Unaccounted),
        ] {
            assert_eq!(staged_data_action(state.map(MaybeKnown::from).as_ref()), expected, "{state:?}");
        }
    }

    #[test]
    fn the_policy_applies_only_to_a_transaction_that_is_still_prepared() {
        let prepared = |policy| unclaimed_txn_action(policy, Some(&Prepared.into()));
        assert_eq!(prepared(UnnamedPolicy::Fail), UnclaimedTxnAction::Fail);
        assert_eq!(prepared(UnnamedPolicy::Commit), UnclaimedTxnAction::Commit);
        assert_eq!(prepared(UnnamedPolicy::LeaveAlone), UnclaimedTxnAction::LeaveAlone);
        for state in [Some(Committing), Some(Committed), Some(Aborting), None] {
            let reported = state.map(MaybeKnown::from);
            assert_eq!(
                unclaimed_txn_action(UnnamedPolicy::Fail, reported.as_ref()),
                UnclaimedTxnAction::Ended,
                "{state:?}"
            );
        }
    }
}
