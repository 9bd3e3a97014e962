//! What follows from settling a transaction that its destination decides.

use ratified_protocol::{Outcome, TxnState};

/// The next step for a settled transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// Commit it at the coordinator, and then read the position again.
    RecordCommit,
    /// The coordinator has the commit already. The other sinks may publish.
    Committed,
    /// Abort it at the coordinator, unless that has happened. Its input is read again.
    Aborted,
    /// The coordinator has a commit that the destination lacks. Resuming would leave a gap.
    Missing,
    /// The destination has a commit that the coordinator has given up. Resuming would duplicate it.
    Unrecorded,
}

/// Compares the coordinator's state with the destination's outcome. `recorded` is `None` for a transaction that is no
/// longer unfinished and is newer than the last commit.
pub const fn settlement(recorded: Option<TxnState>, found: Outcome) -> Settlement {
    match (recorded, found) {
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
    fn the_destination_decides_and_a_contradiction_is_never_followed() {
        use Settlement::{Aborted, Committed, Missing, RecordCommit, Unrecorded};
        for (recorded, expected) in [
            (Some(TxnState::Prepared), [RecordCommit, Aborted]),
            (Some(TxnState::Committing), [Committed, Missing]),
            (Some(TxnState::Aborting), [Unrecorded, Aborted]),
            (None, [Unrecorded, Aborted]),
        ] {
            assert_eq!([Outcome::Committed, Outcome::Aborted].map(|found| settlement(recorded, found)), expected);
        }
    }
}
