//! The states of a transaction, the legal transitions between them, and the causes of a decision.
//!
//! A transaction is *decided* once it is COMMITTING or ABORTING. It becomes *terminal* (COMMITTED or ABORTED) when each
//! participant, such as a sink, has applied the outcome and acknowledged it.

use serde::{Deserialize, Serialize};

use crate::json::{MaybeKnown, impl_wire_enum};

/// The state of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum TxnState {
    /// The transaction has begun, and is aborted if its deadline passes.
    Open,
    /// Staged data is durable. The transaction has no deadline unless `preparedTimeoutMs` was given.
    Prepared,
    /// The decision to commit is durable. Participants still have to acknowledge it.
    Committing,
    /// Committed and acknowledged by every participant.
    Committed,
    /// The decision to abort is durable. Participants still have to acknowledge it.
    Aborting,
    /// Aborted and acknowledged by every participant.
    Aborted,
}

impl TxnState {
    /// Every state.
    pub const ALL: [Self; 6] =
        [Self::Open, Self::Prepared, Self::Committing, Self::Committed, Self::Aborting, Self::Aborted];

    /// The legal transitions, as (from, to). Any other transition is a bug.
    pub const TRANSITIONS: [(Self, Self); 7] = [
        (Self::Open, Self::Prepared),
        (Self::Open, Self::Committing),
        (Self::Open, Self::Aborting),
        (Self::Prepared, Self::Committing),
        (Self::Prepared, Self::Aborting),
        (Self::Committing, Self::Committed),
        (Self::Aborting, Self::Aborted),
    ];

    /// Returns whether the transition to `next` is legal.
    pub fn may_become(self, next: Self) -> bool {
        Self::TRANSITIONS.contains(&(self, next))
    }

    /// Returns the decision, or `None` if there is none yet. As in Pulsar's PIP-255, `Committing` counts as committed
    /// and `Aborting` as aborted.
    pub const fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Open | Self::Prepared => None,
            Self::Committing | Self::Committed => Some(Outcome::Committed),
            Self::Aborting | Self::Aborted => Some(Outcome::Aborted),
        }
    }

    /// Returns whether the transaction is finished: decided, and acknowledged by every participant.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Committed | Self::Aborted)
    }

    /// Returns the state's name on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "OPEN",
            Self::Prepared => "PREPARED",
            Self::Committing => "COMMITTING",
            Self::Committed => "COMMITTED",
            Self::Aborting => "ABORTING",
            Self::Aborted => "ABORTED",
        }
    }
}

impl_wire_enum!(TxnState, &TxnState::ALL);

impl MaybeKnown<TxnState> {
    /// Returns the decision, or `None` if the transaction is undecided or this release does not know its state.
    pub fn outcome(&self) -> Option<Outcome> {
        self.known().and_then(TxnState::outcome)
    }

    /// Returns whether the transaction is finished. A state that this release does not know counts as unfinished.
    pub fn is_terminal(&self) -> bool {
        self.known().is_some_and(TxnState::is_terminal)
    }
}

/// A decision. It is made once and never reverts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Outcome {
    /// The transaction's data must be published.
    Committed,
    /// The transaction's data must be discarded.
    Aborted,
}

impl Outcome {
    /// Both outcomes.
    pub const ALL: [Self; 2] = [Self::Committed, Self::Aborted];

    /// Returns the state of a transaction with this decision whose participants still have to acknowledge.
    pub const fn ending(self) -> TxnState {
        match self {
            Self::Committed => TxnState::Committing,
            Self::Aborted => TxnState::Aborting,
        }
    }

    /// Returns the state of a transaction with this decision once every participant has acknowledged.
    pub const fn terminal(self) -> TxnState {
        match self {
            Self::Committed => TxnState::Committed,
            Self::Aborted => TxnState::Aborted,
        }
    }

    /// Returns the outcome's name on the wire.
    pub const fn as_str(self) -> &'static str {
        self.terminal().as_str()
    }
}

impl_wire_enum!(Outcome, &Outcome::ALL);

/// The cause of a transaction's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum EndReason {
    /// The client requested the commit or abort.
    Client,
    /// An OPEN transaction passed its deadline.
    Timeout,
    /// A newer `open` of the same client aborted the transaction.
    Fenced,
    /// An operator resolved the transaction.
    Operator,
    /// A PREPARED transaction passed the `preparedTimeoutMs` it was given (PIP-31 `maxMessageUnknownTime`).
    PreparedTimeout,
    /// A member of the transaction's [check-back](crate::CheckBack) group reported the outcome (PIP-31).
    CheckBack,
    /// The check-back group reported UNKNOWN `maxChecks` times.
    ChecksExhausted,
}

impl EndReason {
    /// Every reason.
    pub const ALL: [Self; 7] = [
        Self::Client,
        Self::Timeout,
        Self::Fenced,
        Self::Operator,
        Self::PreparedTimeout,
        Self::CheckBack,
        Self::ChecksExhausted,
    ];

    /// Returns the reason's name on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "CLIENT",
            Self::Timeout => "TIMEOUT",
            Self::Fenced => "FENCED",
            Self::Operator => "OPERATOR",
            Self::PreparedTimeout => "PREPARED_TIMEOUT",
            Self::CheckBack => "CHECK_BACK",
            Self::ChecksExhausted => "CHECKS_EXHAUSTED",
        }
    }
}

impl_wire_enum!(EndReason, &EndReason::ALL);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_never_reverts() {
        for (from, to) in TxnState::TRANSITIONS {
            if let Some(decided) = from.outcome() {
                assert_eq!(to.outcome(), Some(decided), "{from} -> {to}");
            }
        }
    }

    #[test]
    fn no_transition_leaves_a_terminal_state_or_returns_to_open() {
        for from in TxnState::ALL {
            assert!(!from.may_become(TxnState::Open), "{from} -> OPEN");
            assert!(!from.may_become(from), "{from} -> {from}");
        }
        for to in TxnState::ALL {
            assert!(!TxnState::Committed.may_become(to), "COMMITTED -> {to}");
            assert!(!TxnState::Aborted.may_become(to), "ABORTED -> {to}");
        }
    }

    #[test]
    fn serialized_and_displayed_names_are_equal() {
        for state in TxnState::ALL {
            assert_eq!(serde_json::to_string(&state).ok(), Some(format!("\"{state}\"")));
        }
        for reason in EndReason::ALL {
            assert_eq!(serde_json::to_string(&reason).ok(), Some(format!("\"{reason}\"")));
        }
        for outcome in Outcome::ALL {
            assert_eq!(serde_json::to_string(&outcome).ok(), Some(format!("\"{outcome}\"")));
        }
    }
}
