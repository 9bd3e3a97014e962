//! Reconciles the outcome of a direct commit with the coordinator's state.
//!
//! In a direct commit, the destination's own commit is the decision, and the coordinator records it afterwards. After a
//! crash or a lost response, the job *settles* the transaction: it reads the outcome from the destination.

use ratified_protocol::{Outcome, TxnState};

/// The next step for a transaction whose outcome was read from the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// Only the destination has the commit so far. Record it at the coordinator, and then read the position again.
    RecordCommit,
    /// Both have the commit. The job's other sinks may publish.
    Committed,
    /// Neither has a commit. Abort the transaction at the coordinator if necessary, and read its input again.
    Aborted,
    /// The coordinator has a commit that the destination lacks. Resuming would leave a gap.
    Missing,
    /// The destination has a commit that the coordinator has aborted or does not know. Resuming would duplicate it.
    Unrecorded,
}

/// Compares the coordinator's state with the destination's outcome. `recorded` is `None` for a transaction that the
/// coordinator does not list as unfinished, and that is newer than the client's last commit.
pub const fn settlement(recorded: Option<TxnState>, in_destination: Outcome) -> Settlement {
    match (recorded, in_destination) {
        (Some(TxnState::Prepared), Outcome::Committed) => Settlement::RecordCommit,
        (Some(TxnState::Committing | TxnState::Committed), Outcome::Committed) => Settlement::Committed,
        (Some(TxnState::Committing | TxnState::Committed), Outcome::Aborted) => Settlement::Missing,
        (_, Outcome::Committed) => Settlement::Unrecorded,
        (_, Outcome::Aborted) => Settlement::Aborted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_destination_decides_a_prepared_transaction_and_contradictions_are_reported() {
        use Settlement::{Aborted, Committed, Missing, RecordCommit, Unrecorded};
        for (recorded, expected) in [
            (Some(TxnState::Prepared), [RecordCommit, Aborted]),
            (Some(TxnState::Committing), [Committed, Missing]),
            (Some(TxnState::Aborting), [Unrecorded, Aborted]),
            (None, [Unrecorded, Aborted]),
        ] {
            assert_eq!(
                [Outcome::Committed, Outcome::Aborted].map(|in_destination| settlement(recorded, in_destination)),
                expected
            );
        }
    }
}
