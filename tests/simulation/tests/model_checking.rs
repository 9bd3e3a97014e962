//! Checks every interleaving of requests, syncs, crashes and timeouts, for one and two transactions.
//! `scripts/campaign models` runs the same search with more crashes and timeouts.

use ratified_simulation::model_checking::StateSpace;

/// `min_states` guards against a change that makes the search trivial.
fn assert_invariants_hold(space: StateSpace, min_states: usize) {
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    let result = space.search(threads);
    println!("{} states", result.states);
    assert_eq!(result.broken, None);
    assert_eq!(result.unreached, Vec::<String>::new(), "the search must reach these states to prove anything");
    assert!(result.states >= min_states, "only {} states: the state space has shrunk", result.states);
}

#[test]
fn invariants_hold_in_every_interleaving_of_one_prepared_transaction() {
    assert_invariants_hold(StateSpace { crashes: 2, ticks: 1, ..StateSpace::one_prepared_txn() }, 40_000);
}

#[test]
fn invariants_hold_in_every_interleaving_of_two_transactions() {
    assert_invariants_hold(StateSpace { crashes: 1, ..StateSpace::two_txns() }, 40_000);
}
