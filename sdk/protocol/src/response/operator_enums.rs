//! The enums in responses for operators: in the audit log, in dry runs, and in the listing of stuck transactions.
//!
//! An operator action applies to one *subject*. That is a transaction, a client (a named writer), a participant (a
//! resource that applies outcomes, such as a sink), or the store (the coordinator's database).

use serde::{Deserialize, Serialize};

use crate::{json::impl_wire_enum, txn_state::TxnState};

macro_rules! wire_enums {
    ($($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $wire_name:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$variant_doc])* #[serde(rename = $wire_name)] $variant,)*
        }

        impl $name {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the wire name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $wire_name),* }
            }
        }

        impl_wire_enum!($name, $name::ALL);
    )*};
}

wire_enums! {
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
        /// A forgotten client. Only a tombstone remains, which prevents the reuse of its ids and epochs.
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
        /// The transaction is OPEN. Its job must prepare, commit or abort it, or else it times out.
        Job = "JOB",
        /// The transaction is PREPARED. Its job commits it when the checkpoint completes.
        JobCommit = "JOB_COMMIT",
        /// The transaction is PREPARED, and names a [check-back](crate::CheckBack) group: processes that can look up
        /// its outcome. One of them must report that outcome.
        Check = "CHECK",
        /// The transaction is decided. Its participants must acknowledge the outcome.
        Acks = "ACKS",
        /// The transaction's client was restored from a backup. An operator must accept the restore.
        Accept = "ACCEPT",
    }

    /// An operator's option for an unfinished transaction.
    ChoiceKind {
        /// Start the job or participant, which then finishes the transaction.
        StartJob = "START_JOB",
        /// Commit the transaction with `resolve`.
        Commit = "COMMIT",
        /// Abort the transaction with `resolve`.
        Abort = "ABORT",
        /// Retire the participants that have not acknowledged.
        Retire = "RETIRE",
        /// Accept that the transaction's client was restored from a backup.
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
    fn subject_state_has_the_name_of_the_transaction_state() {
        for state in TxnState::ALL {
            assert_eq!(SubjectState::from(state).as_str(), state.as_str());
        }
    }

    #[test]
    fn serialized_and_displayed_names_are_equal() {
        for state in SubjectState::ALL {
            assert_eq!(serde_json::to_string(state).ok(), Some(format!("\"{state}\"")));
        }
    }
}
