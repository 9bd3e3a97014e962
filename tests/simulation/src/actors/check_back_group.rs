//! Instances of a group that is asked for outcomes (PIP-31). They answer anything, twice, late, and what nobody has asked.

use std::rc::Rc;

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{CheckRequest, Verdict};

use super::{call, participant, random_client::Gossip};
use crate::model::world::World;

/// Who is asked for what strangers prepare.
pub const GROUP: &str = "g0";

/// Starts an instance.
pub fn start(world: &Rc<World>, gossip: &Rc<Gossip>) {
    let proc = world.kernel.borrow_mut().process();
    world.mortals.borrow_mut().insert(proc, ());
    let (w, g) = (world.clone(), gossip.clone());
    world.spawn(proc, async move { run(&w, &g).await });
}

async fn run(world: &Rc<World>, gossip: &Gossip) {
    while !world.healed.get() {
        let wait_ms = world.draw(|rng| *rng.pick(&[0, 15, 70]));
        let request = Request::Checks { group: participant(GROUP), most: Some(3), wait_ms };
        if let Some(Answer::Checks(told)) = world.ask_for(&request, wait_ms + 60).await {
            for check in told.checks {
                world.ask(&call(&check.client_name, check.txn_id, answer(world, check.number))).await;
            }
        }
        let unasked = world.draw(|rng| if rng.coin() { gossip.any_id(rng) } else { None });
        if let Some((client, id)) = unasked {
            let number = world.draw(|rng| rng.between(0, 3));
            world.ask(&call(&client, id, answer(world, number))).await;
        }
        let pause = world.draw(|rng| rng.between(1, 40));
        world.sleep(pause).await;
    }
}

fn answer(world: &World, number: u64) -> TxnCall {
    use Verdict::{Abort, Commit, Unknown};
    let answer = world.draw(|rng| *rng.pick(&[Unknown, Unknown, Unknown, Commit, Abort]));
    TxnCall::Check(CheckRequest { group: participant(GROUP), answer, number: Some(number), by: None })
}
