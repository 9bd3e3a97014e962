//! The words of what operators see and do.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{json::WireEnum, txn_state::TxnState};

macro_rules! words {
    ($($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $word:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$about])* #[serde(rename = $word)] $variant,)*
        }

        impl $name {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The wire name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word),* }
            }
        }

        impl WireEnum for $name {
            const WORDS: &'static [Self] = Self::ALL;

            fn word(self) -> &'static str {
                self.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    )*};
}

words! {
    /// A kind of operator action.
    OperatorActionKind {
        /// Decides a transaction.
        Resolve = "RESOLVE",
        /// Stops waiting for a participant.
        Retire = "RETIRE",
        /// Reverses a participant's retirement.
        Reinstate = "REINSTATE",
        /// Deletes a client's outcomes and last commit.
        Forget = "FORGET",
        /// Lets a client resume after a restore.
        Accept = "ACCEPT",
        /// Takes a backup of the store.
        Backup = "BACKUP",
        /// Creates a store from a backup.
        Restore = "RESTORE",
    }

    /// The state of a transaction, participant, client or store before or after an operator action.
    SubjectState {
        /// A transaction that is OPEN.
        Open = "OPEN",
        /// A transaction that is PREPARED.
        Prepared = "PREPARED",
        /// A transaction whose commit waits for acknowledgements.
        Committing = "COMMITTING",
        /// A transaction that is committed.
        Committed = "COMMITTED",
        /// A transaction whose abort waits for acknowledgements.
        Aborting = "ABORTING",
        /// A transaction that is aborted.
        Aborted = "ABORTED",
        /// An active participant or store.
        Active = "ACTIVE",
        /// A retired participant.
        Retired = "RETIRED",
        /// A client that has not been forgotten.
        Known = "KNOWN",
        /// A client with only a tombstone left.
        Forgotten = "FORGOTTEN",
        /// A store created from a backup, or a client that is frozen until the restore is accepted.
        Restored = "RESTORED",
        /// A client whose restore has been accepted.
        Accepted = "ACCEPTED",
        /// A store that has been backed up.
        BackedUp = "BACKED_UP",
    }

    /// What an unfinished transaction waits for.
    WaitsForKind {
        /// OPEN: its job prepares, commits or aborts it, or its deadline passes.
        Job = "JOB",
        /// PREPARED: its job commits it at the end of the checkpoint.
        JobCommit = "JOB_COMMIT",
        /// PREPARED: a member of its check-back group must report the outcome.
        Check = "CHECK",
        /// Decided: participants acknowledge the outcome.
        Acks = "ACKS",
        /// An operator must accept the restore of its client.
        Accept = "ACCEPT",
    }

    /// An operator's option for an unfinished transaction.
    ChoiceKind {
        /// Start the job or participant, which then finishes the transaction.
        StartJob = "START_JOB",
        /// Resolve it by commit.
        Commit = "COMMIT",
        /// Resolve it by abort.
        Abort = "ABORT",
        /// Retire the participants that have not acknowledged.
        Retire = "RETIRE",
        /// Accept that its client was restored from a backup.
        Accept = "ACCEPT",
    }
}

impl From<TxnState> for SubjectState {
    fn from(state: TxnState) -> Self {
        match state {
            TxnState::Open => Self::Open,
            TxnState::Prepared => Self::Prepared,
            TxnState::Committing => Self::Committing,
            TxnState::Committed => Self::Committed,
            TxnState::Aborting => Self::Aborting,
            TxnState::Aborted => Self::Aborted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_stands_where_its_state_says() {
        for state in TxnState::ALL {
            assert_eq!(SubjectState::from(state).as_str(), state.as_str());
        }
    }

    #[test]
    fn names_on_the_wire_and_in_logs_agree() {
        for word in SubjectState::ALL {
            assert_eq!(serde_json::to_string(word).ok(), Some(format!("\"{word}\"")));
        }
    }
}
