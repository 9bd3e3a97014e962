//! What nobody has claimed: staged data, and what was prepared and no snapshot names.

use ratified_protocol::{MaybeKnown, Outcome, TxnState};

use crate::commit::policy::UnnamedPolicy;

/// What becomes of data that the sink holds staged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Staged {
    /// It was aborted: it is removed.
    Remove,
    /// It is waiting for its decision, or for its sink.
    Keep,
    /// Nothing accounts for it: it is left where it is, and told. The coordinator may be one that was put back.
    Unaccounted,
}

/// What becomes of staged data; `state`: as the coordinator tells it, `None` if it does not know the transaction.
pub fn staged(state: Option<&MaybeKnown<TxnState>>) -> Staged {
    match state {
        Some(state) if state.outcome() == Some(Outcome::Aborted) => Staged::Remove,
        Some(MaybeKnown::Known(TxnState::Prepared | TxnState::Committing)) => Staged::Keep,
        _ => Staged::Unaccounted,
    }
}

/// What becomes of a transaction that `open` left alone, now that a checkpoint has completed: every worker has opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unclaimed {
    /// Whoever has restored it has ended it, or an operator has.
    Ended,
    /// Nobody has: the runtime stops, and names it.
    Fail,
    /// Nobody has: it is committed with the handle that the coordinator keeps.
    Commit,
    /// Nobody has, and that is wanted.
    LeaveAlone,
}

/// What becomes of a transaction that `open` left alone; `state`: as for [`staged`].
pub fn unclaimed(policy: UnnamedPolicy, state: Option<&MaybeKnown<TxnState>>) -> Unclaimed {
    match (state, policy) {
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::Fail) => Unclaimed::Fail,
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::Commit) => Unclaimed::Commit,
        (Some(MaybeKnown::Known(TxnState::Prepared)), UnnamedPolicy::LeaveAlone) => Unclaimed::LeaveAlone,
        _ => Unclaimed::Ended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TxnState::{Aborted, Aborting, Committed, Committing, Open, Prepared};

    #[test]
    fn only_what_is_known_to_be_aborted_is_removed_from_the_sink() {
        for (state, expected) in [
            (Some(Aborting), Staged::Remove),
            (Some(Aborted), Staged::Remove),
            (Some(Prepared), Staged::Keep),
            (Some(Committing), Staged::Keep),
            (Some(Committed), Staged::Unaccounted),
            (Some(Open), Staged::Unaccounted),
            (None, Staged::Unaccounted),
        ] {
            assert_eq!(staged(state.map(MaybeKnown::from).as_ref()), expected, "{state:?}");
        }
    }

    #[test]
    fn what_is_prepared_once_every_worker_has_opened_follows_the_policy() {
        let prepared = |policy| unclaimed(policy, Some(&Prepared.into()));
        assert_eq!(prepared(UnnamedPolicy::Fail), Unclaimed::Fail);
        assert_eq!(prepared(UnnamedPolicy::Commit), Unclaimed::Commit);
        assert_eq!(prepared(UnnamedPolicy::LeaveAlone), Unclaimed::LeaveAlone);
        for state in [Some(Committing), Some(Committed), Some(Aborting), None] {
            let told = state.map(MaybeKnown::from);
            assert_eq!(unclaimed(UnnamedPolicy::Fail, told.as_ref()), Unclaimed::Ended, "{state:?}");
        }
    }
}
