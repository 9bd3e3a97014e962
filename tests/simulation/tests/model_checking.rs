//! Model-checks the coordinator's state machine: explores every interleaving of requests, disk syncs, crashes and
//! timeouts, for one and two transactions. `scripts/campaign models` runs the same search with more crashes and
//! timeouts.

use ratified_simulation::model_checking::StateSpace;

/// Searches `space`, and requires that no invariant is violated. The search must also visit at least `min_states`
/// states, which guards against a change that makes it trivial.
fn assert_invariants_hold(space: StateSpace, min_states: usize) {
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    let result = space.search(threads);
    println!("{} states", result.states);
    assert_eq!(result.broken, None);
    // The search must have seen a commit, an abort and an expired outcome.
    assert_eq!(result.unreached, Vec::<String>::new(), "the search must reach these states to prove anything");
    assert!(result.states >= min_states, "only {} states: the state space has shrunk", result.states);
}

#[test]
fn invariants_hold_in_every_interleaving_of_one_prepared_transaction() {
    // The coordinator may crash twice, and the clock may pass the deadlines once (one tick).
    assert_invariants_hold(StateSpace { crashes: 2, ticks: 1, ..StateSpace::one_prepared_txn() }, 40_000);
}

#[test]
fn invariants_hold_in_every_interleaving_of_two_transactions() {
    assert_invariants_hold(StateSpace { crashes: 1, ..StateSpace::two_txns() }, 40_000);
}
