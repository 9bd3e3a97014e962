//! Atomicity, durability, idempotence and fencing, as properties of the search.

use ratified_protocol::{Outcome, TxnId, TxnState};
use stateright::Property;

use super::{
    State, StateSpace,
    state::{Observation, ReportedStatus},
};

/// Properties that a step or an answer can break; each is an `always` of its own.
const AT_STEPS: &[&str] = &[
    "the state machine's own invariants hold",
    "only begin creates, and never again",
    "open and sweeps never end a PREPARED transaction",
    "nothing of a smaller epoch takes effect",
    "terminal only when every participant acknowledged",
    "a durable decision is never contradicted",
    "recovering twice is recovering once",
    "what was written can be loaded",
    "what is told is durable",
    "NOT_FOUND is never told of what was acknowledged",
    "EXPIRED is told only below a durable watermark",
    "an epoch is given to one incarnation",
];

/// Every property.
pub fn all() -> Vec<Property<StateSpace>> {
    let mut all = vec![
        Property::<StateSpace>::always("no participant hears both outcomes", |_, state: &State| {
            !state.received_decisions.iter().any(|(name, id, outcome)| {
                Outcome::ALL
                    .iter()
                    .any(|other| other != outcome && state.received_decisions.contains(&(name.clone(), *id, *other)))
            })
        }),
        Property::<StateSpace>::always("all answers about one id agree", |space: &StateSpace, state: &State| {
            space.ids.iter().all(|id| state.reported.get(id) != Some(&ReportedStatus::BothOutcomes))
        }),
        Property::<StateSpace>::sometimes("a commit is told", |space: &StateSpace, state: &State| {
            space.ids.iter().any(|id| state.reported.get(id) == Some(&ReportedStatus::Terminal(Outcome::Committed)))
        }),
        Property::<StateSpace>::sometimes("an abort is told", |space: &StateSpace, state: &State| {
            space.ids.iter().any(|id| state.reported.get(id) == Some(&ReportedStatus::Terminal(Outcome::Aborted)))
        }),
        Property::<StateSpace>::sometimes("an outcome expires", |space: &StateSpace, state: &State| {
            space.ids.iter().any(|id| state.reported.get(id) == Some(&ReportedStatus::Expired))
        }),
    ];
    all.extend(AT_STEPS.iter().map(|name| always(name)));
    all
}

/// A property that is looked after at the steps. Stateright takes plain functions, so the name cannot be captured:
/// there is one function per name.
fn always(name: &'static str) -> Property<StateSpace> {
    macro_rules! by_index {
        ($($index:literal),*) => {
            match AT_STEPS.iter().position(|n| *n == name) {
                $(Some($index) => Property::<StateSpace>::always(name, |_, state: &State| holds(state, $index)),)*
                _ => Property::<StateSpace>::always(name, |_, _| false),
            }
        };
    }
    by_index!(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)
}

fn holds(state: &State, index: usize) -> bool {
    state.violation.as_ref().is_none_or(|(name, _)| *name != AT_STEPS[index])
}

/// Judges an answer as it leaves.
pub fn check_observation(state: &mut State, told: Observation) {
    match told {
        Observation::Began(id) => {
            let kept = state.durable_state(id).is_some() || has_ended(state, id);
            durable(state, kept, told);
        }
        Observation::Prepared(id) => {
            let kept = state.durable_state(id).is_some_and(|s| s != TxnState::Open) || has_ended(state, id);
            durable(state, kept, told);
        }
        Observation::Outcome(id, outcome) => {
            let kept = state.durable_outcome(id) == Some(outcome) || state.is_evicted(id);
            durable(state, kept, told);
        }
        Observation::Terminal(id, _) => {
            let live = state.durable_state(id).is_some();
            durable(state, !live, told);
        }
        Observation::NotFound(id) => {
            if state.reported.contains_key(&id) {
                state.record_violation("NOT_FOUND is never told of what was acknowledged", || format!("{id}"));
            }
        }
        Observation::Expired(id) => {
            if !state.is_evicted(id) {
                state.record_violation("EXPIRED is told only below a durable watermark", || format!("{id}"));
            }
        }
        Observation::Opened(incarnation, epoch) => {
            if state.epochs.get(&epoch).is_some_and(|holder| *holder != incarnation) {
                state.record_violation("an epoch is given to one incarnation", || format!("{epoch}"));
            }
        }
        Observation::Fenced => {}
    }
}

fn has_ended(state: &State, id: TxnId) -> bool {
    state.durable_outcome(id).is_some() || state.is_evicted(id)
}

fn durable(state: &mut State, kept: bool, told: Observation) {
    if !kept {
        state.record_violation("what is told is durable", || format!("{told:?}"));
    }
}
