//! Model checking: every order of everything, for one and two transactions. `scripts/campaign models` allows more
//! crashes and timeouts.

use ratified_simulation::model_checking::StateSpace;

fn must_hold(space: StateSpace, at_least: usize) {
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    let found = space.search(threads);
    println!("{} states", found.states);
    assert_eq!(found.broken, None);
    assert_eq!(found.unreached, Vec::<String>::new(), "the search would prove nothing");
    assert!(found.states >= at_least, "{} states: the space has shrunk", found.states);
}

#[test]
fn one_prepared_transaction_holds_in_every_order() {
    must_hold(StateSpace { crashes: 2, ticks: 1, ..StateSpace::one_prepared_txn() }, 40_000);
}

#[test]
fn two_transactions_hold_in_every_order() {
    must_hold(StateSpace { crashes: 1, ..StateSpace::two_txns() }, 40_000);
}
