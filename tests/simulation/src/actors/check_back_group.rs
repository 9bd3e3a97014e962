//! Simulates producers that respond to check-backs, as in RocketMQ's transactional messages.
//!
//! A client can name a producer group when it prepares a transaction. If the transaction stays undecided, the
//! coordinator requests its outcome from that group. Such a request is a *check-back*, or *check*. The coordinator
//! numbers and repeats the checks, up to a limit. A member of the group polls for them, and responds with commit, abort
//! or unknown.
//!
//! The simulated members misbehave on purpose: their responses are random, late, duplicated or unsolicited.

use std::rc::Rc;

use ratified_core::{MachineResponse, Request, TxnCall};
use ratified_protocol::{CheckRequest, Verdict};

use super::{participant_name, random_client::SharedHistory, txn_request};
use crate::model::world::World;

/// The name of the group. Its transactions come from the fuzzing clients in `random_client.rs`, which send random
/// requests and name this group in some of their `prepare` calls.
pub const GROUP: &str = "g0";

/// Starts one member of the group. It runs until the faults stop. `history` lists the fuzzing clients' transactions.
pub fn start(world: &Rc<World>, history: &Rc<SharedHistory>) {
    let process = world.new_killable_process();
    world.spawn(process, respond_to_checks(world.clone(), history.clone()));
}

async fn respond_to_checks(world: Rc<World>, history: Rc<SharedHistory>) {
    // `is_healed` becomes true when the faults stop. `world.draw` takes a value from the run's random generator.
    while !world.is_healed.get() {
        let wait_ms = world.draw(|rng| *rng.pick(&[0, 15, 70]));
        // Long-poll for at most three (`max_checks`) checks that are due, and respond to each. A group's name has the
        // same type as a participant's, hence `participant_name`.
        let request = Request::Checks { group: participant_name(GROUP), max_checks: Some(3), wait_ms };
        if let Some(MachineResponse::Checks(due)) = world.call_with_timeout(&request, wait_ms + 60).await {
            for check in due.checks {
                let call = random_check_response(&world, check.number);
                world.call_once(&txn_request(&check.client_name, check.txn_id, call)).await;
            }
        }
        // Half of the time, also send an unsolicited response: for a random transaction, with a guessed check number.
        let unsolicited = world.draw(|rng| if rng.coin() { history.pick_txn(rng) } else { None });
        if let Some((client, id)) = unsolicited {
            let check_number = world.draw(|rng| rng.between(0, 3));
            let call = random_check_response(&world, check_number);
            world.call_once(&txn_request(&client, id, call)).await;
        }
        let pause = world.draw(|rng| rng.between(1, 40));
        world.sleep(pause).await;
    }
}

/// Builds a random response to the check with this number. Three in five are `Unknown`, which leaves the transaction
/// undecided unless the coordinator has reached its limit of checks.
fn random_check_response(world: &World, check_number: u64) -> TxnCall {
    use Verdict::{Abort, Commit, Unknown};
    let verdict = world.draw(|rng| *rng.pick(&[Unknown, Unknown, Unknown, Commit, Abort]));
    // `by` is the responding member's optional name, for the coordinator's log.
    TxnCall::Check(CheckRequest { group: participant_name(GROUP), verdict, number: Some(check_number), by: None })
}
