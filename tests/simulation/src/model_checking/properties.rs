//! The properties that model checking verifies: atomicity, durability, idempotence and fencing.
//!
//! Stateright, the model checker, evaluates a property on a single state. Most properties here concern a transition or
//! a response instead. The code that makes the transition checks those, and stores the name of a violated one in
//! [`State::violation`]. The Stateright property then only checks that its name is not stored there.

use ratified_protocol::{Outcome, TxnId, TxnState};
use stateright::Property;

use super::{
    State, StateSpace,
    state::{Observation, ReportedStatus},
};

pub(super) const INTERNAL_INVARIANTS_HOLD: &str = "the state machine's own invariants hold";
pub(super) const ONLY_BEGIN_CREATES: &str = "only begin creates a transaction, and only once";
pub(super) const PREPARED_IS_KEPT: &str = "open and sweeps never end a PREPARED transaction";
// As in Kafka, each new owner of a client gets a higher epoch, which fences the earlier owners.
pub(super) const OLD_EPOCHS_ARE_FENCED: &str = "a call with a superseded epoch has no effect";
pub(super) const ENDS_ONLY_WHEN_ALL_ACKED: &str = "a transaction ends only after every participant has acknowledged";
pub(super) const DECISION_IS_FINAL: &str = "a durable decision never changes";
pub(super) const RECOVERY_IS_IDEMPOTENT: &str = "recovery is idempotent";
pub(super) const STORE_CAN_BE_LOADED: &str = "the stored records can be loaded";
const RESPONSE_IS_DURABLE: &str = "a response reports only durable state";
const NOT_FOUND_IS_CORRECT: &str = "NOT_FOUND is never returned for a reported transaction";
// The coordinator eventually removes (*evicts*) the outcome of an ended transaction, and then reports it as expired.
// The *watermark* is the greatest evicted id.
const EXPIRED_IS_CORRECT: &str = "EXPIRED is returned only at or below the durable watermark";
// An *incarnation* is the unique id of a process, so no two processes may receive the same epoch.
const EPOCH_IS_UNIQUE: &str = "an epoch belongs to one incarnation";

/// Builds the property that fails once a transition has recorded a violation of `$name`. This is a macro because
/// Stateright takes function pointers, which cannot capture the name.
macro_rules! never_violated {
    ($name:ident) => {
        Property::<StateSpace>::always($name, |_, state: &State| {
            state.violation.as_ref().is_none_or(|(violated, _)| *violated != $name)
        })
    };
}

/// Returns every property. An `always` property must hold in every state. A `sometimes` property must hold in at least
/// one, which proves that the search reaches commits, aborts and expiry.
pub fn all() -> Vec<Property<StateSpace>> {
    vec![
        Property::<StateSpace>::always("no participant receives both outcomes", |_, state: &State| {
            !has_participant_with_both_outcomes(state)
        }),
        Property::<StateSpace>::always("all responses about a transaction agree", |space, state| {
            !is_any_reported_as(space, state, ReportedStatus::BothOutcomes)
        }),
        Property::<StateSpace>::sometimes("a commit is reported", |space, state| {
            is_any_reported_as(space, state, ReportedStatus::Terminal(Outcome::Committed))
        }),
        Property::<StateSpace>::sometimes("an abort is reported", |space, state| {
            is_any_reported_as(space, state, ReportedStatus::Terminal(Outcome::Aborted))
        }),
        Property::<StateSpace>::sometimes("an outcome expires", |space, state| {
            is_any_reported_as(space, state, ReportedStatus::Expired)
        }),
        never_violated!(INTERNAL_INVARIANTS_HOLD),
        never_violated!(ONLY_BEGIN_CREATES),
        never_violated!(PREPARED_IS_KEPT),
        never_violated!(OLD_EPOCHS_ARE_FENCED),
        never_violated!(ENDS_ONLY_WHEN_ALL_ACKED),
        never_violated!(DECISION_IS_FINAL),
        never_violated!(RECOVERY_IS_IDEMPOTENT),
        never_violated!(STORE_CAN_BE_LOADED),
        never_violated!(RESPONSE_IS_DURABLE),
        never_violated!(NOT_FOUND_IS_CORRECT),
        never_violated!(EXPIRED_IS_CORRECT),
        never_violated!(EPOCH_IS_UNIQUE),
    ]
}

fn has_participant_with_both_outcomes(state: &State) -> bool {
    let received = &state.received_decisions;
    received.iter().any(|(participant, id, outcome)| {
        Outcome::ALL.iter().any(|other| other != outcome && received.contains(&(participant.clone(), *id, *other)))
    })
}

fn is_any_reported_as(space: &StateSpace, state: &State, status: ReportedStatus) -> bool {
    space.ids.iter().any(|id| state.reported.get(id) == Some(&status))
}

/// Checks one fact that a response reports, at the moment the response is sent. Records a violation in `state`.
pub fn check_observation(state: &mut State, observation: Observation) {
    let (property, holds) = match observation {
        // In the first three arms, the disk must have reached the reported state, and may be ahead of it.
        // `durable_state` is the transaction's state on disk, or `None` if it has not begun or has already ended there.
        Observation::Began(id) => (RESPONSE_IS_DURABLE, state.durable_state(id).is_some() || is_decided(state, id)),
        Observation::Prepared(id) => {
            let is_past_open = state.durable_state(id).is_some_and(|durable| durable != TxnState::Open);
            (RESPONSE_IS_DURABLE, is_past_open || is_decided(state, id))
        }
        // The outcome may have been evicted before the response is sent, and can then no longer be compared.
        Observation::Outcome(id, outcome) => {
            (RESPONSE_IS_DURABLE, state.durable_outcome(id) == Some(outcome) || state.is_evicted(id))
        }
        // An ended transaction must no longer be unfinished on disk.
        Observation::Terminal(id, _) => (RESPONSE_IS_DURABLE, state.durable_state(id).is_none()),
        // "Not found" claims that the transaction never began, so no earlier response may have reported it.
        Observation::NotFound(id) => (NOT_FOUND_IS_CORRECT, !state.reported.contains_key(&id)),
        Observation::Expired(id) => (EXPIRED_IS_CORRECT, state.is_evicted(id)),
        // The epoch must be new, or must go to the same process again after a retry.
        Observation::Opened(incarnation, epoch) => {
            (EPOCH_IS_UNIQUE, state.epochs.get(&epoch).is_none_or(|holder| *holder == incarnation))
        }
        // This rejection reports nothing to check here. `state/mod.rs` checks that a fenced call has no effect.
        Observation::Fenced => return,
    };
    if !holds {
        state.record_violation(property, || format!("{observation:?}"));
    }
}

/// Returns whether the disk has the transaction's outcome, or shows that the outcome was evicted.
fn is_decided(state: &State, id: TxnId) -> bool {
    state.durable_outcome(id).is_some() || state.is_evicted(id)
}
