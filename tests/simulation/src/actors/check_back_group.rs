//! Simulated producers that respond to check-backs, as in RocketMQ's transactional messages (and Pulsar's PIP-31).
//!
//! A client can name a producer group when it prepares a transaction. If the transaction stays undecided, the
//! coordinator requests its outcome from that group with numbered *checks*. A member of the group polls for the checks,
//! and responds with commit, abort or unknown. These simulated members misbehave on purpose: their responses are
//! random, late, duplicated or unsolicited.

use std::rc::Rc;

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{CheckRequest, Verdict};

use super::{participant_name, random_client::SharedHistory, txn_request};
use crate::model::world::World;

/// The name of the group. The fuzzing clients of `random_client.rs`, which send random requests, give it in some of
/// their `prepare` calls.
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
        // This long poll returns the checks that are due. `most` is their maximum number.
        let request = Request::Checks { group: participant_name(GROUP), most: Some(3), wait_ms };
        if let Some(Answer::Checks(due)) = world.call_with_timeout(&request, wait_ms + 60).await {
            for check in due.checks {
                let call = random_check_response(&world, check.number);
                world.call_once(&txn_request(&check.client_name, check.txn_id, call)).await;
            }
        }
        // Half of the time, the member also responds to a check that it never received.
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

/// Builds a response to the check with this number. Three in five are `Unknown`, which leaves the transaction undecided
/// unless it has used up its checks.
fn random_check_response(world: &World, check_number: u64) -> TxnCall {
    use Verdict::{Abort, Commit, Unknown};
    let answer = world.draw(|rng| *rng.pick(&[Unknown, Unknown, Unknown, Commit, Abort]));
    // `by` would name the responding member for the log.
    TxnCall::Check(CheckRequest { group: participant_name(GROUP), answer, number: Some(check_number), by: None })
}
