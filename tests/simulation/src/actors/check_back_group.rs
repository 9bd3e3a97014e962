//! Instances of a group that is asked for outcomes (PIP-31). They answer anything, twice, late, and what nobody has asked.

use std::rc::Rc;

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{CheckRequest, Verdict};

use super::{participant_name, random_client::SharedHistory, txn_request};
use crate::model::world::World;

/// Who is asked for what strangers prepare.
pub const GROUP: &str = "g0";

/// Starts an instance.
pub fn start(world: &Rc<World>, gossip: &Rc<SharedHistory>) {
    let proc = world.scheduler.borrow_mut().new_process();
    world.killable.borrow_mut().insert(proc, ());
    let (w, g) = (world.clone(), gossip.clone());
    world.spawn(proc, async move { run(&w, &g).await });
}

async fn run(world: &Rc<World>, gossip: &SharedHistory) {
    while !world.is_healed.get() {
        let wait_ms = world.draw(|rng| *rng.pick(&[0, 15, 70]));
        let request = Request::Checks { group: participant_name(GROUP), most: Some(3), wait_ms };
        if let Some(Answer::Checks(told)) = world.call_with_timeout(&request, wait_ms + 60).await {
            for check in told.checks {
                world.call_once(&txn_request(&check.client_name, check.txn_id, answer(world, check.number))).await;
            }
        }
        let unasked = world.draw(|rng| if rng.coin() { gossip.pick_txn(rng) } else { None });
        if let Some((client, id)) = unasked {
            let number = world.draw(|rng| rng.between(0, 3));
            world.call_once(&txn_request(&client, id, answer(world, number))).await;
        }
        let pause = world.draw(|rng| rng.between(1, 40));
        world.sleep(pause).await;
    }
}

fn answer(world: &World, number: u64) -> TxnCall {
    use Verdict::{Abort, Commit, Unknown};
    let answer = world.draw(|rng| *rng.pick(&[Unknown, Unknown, Unknown, Commit, Abort]));
    TxnCall::Check(CheckRequest { group: participant_name(GROUP), answer, number: Some(number), by: None })
}
