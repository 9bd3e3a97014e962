//! A simulated human operator, who sends administrative requests to the coordinator.
//!
//! While the simulation injects faults, the operator picks actions at random, even ones that harm a job ([`start`]).
//! Afterwards it cleans up, so that every transaction can finish ([`start_cleanup`]).
//!
//! The actions address other simulated actors by name. The first letter of a name gives the kind of actor:
//!
//! - `j` is a job under a checkpointing engine, and `s` is a job that takes its own checkpoints.
//! - `r` is a fuzzing client, which sends random requests.
//! - `p` is a *participant*: an external system that must acknowledge a transaction's outcome before it can end.

use std::rc::Rc;

use ratified_core::{ClientNames, MachineResponse, OperatorAction, OperatorRequest, Page, Request, TxnFilter};
use ratified_protocol::{NameSet, Outcome, ShortText, Txn, TxnState};

use super::{client_name, participant_name};
use crate::model::world::World;

/// Wraps an action in a request. Its reason, "drill", is arbitrary text for the audit log.
fn action_request(action: OperatorAction) -> Request {
    let reason = ShortText::try_from("drill".to_owned()).ok();
    Request::Operator(Box::new(OperatorRequest::new(action, reason)))
}

/// Turns an operator action into a dry run, which changes nothing.
fn as_dry_run(mut request: Request) -> Request {
    if let Request::Operator(operate) = &mut request {
        operate.is_dry_run = true;
    }
    request
}

/// Builds the request that forces the outcome of a transaction (*resolves* it), whatever its current state is.
fn resolve_request(txn: &Txn, outcome: Outcome) -> Request {
    action_request(OperatorAction::Resolve {
        client: txn.client_name.clone(),
        txn_id: txn.txn_id,
        outcome,
        if_state: None,
    })
}

fn list_prepared_request() -> Request {
    let filter = TxnFilter { state: Some(TxnState::Prepared), ..TxnFilter::default() };
    Request::Txns { filter, visible: NameSet::all(), page: Page::default() }
}

/// Starts an operator who takes random actions until the faults stop.
pub fn start(world: &Rc<World>) {
    let process = world.new_process();
    world.spawn(process, take_random_actions(world.clone()));
}

async fn take_random_actions(world: Rc<World>) {
    loop {
        let pause = world.draw(|rng| rng.between(20, 250));
        world.sleep(pause).await;
        // `is_healed` means that the faults have stopped.
        if world.is_healed.get() {
            return;
        }
        take_random_action(&world).await;
    }
}

/// Takes one random action.
async fn take_random_action(world: &Rc<World>) {
    match world.draw(|rng| rng.below(10)) {
        0..=4 => resolve_random_txn(world).await,
        // *Retire* a participant (40%), or reinstate it. Retiring declares it gone, so that transactions stop waiting
        // for its acknowledgement. Reinstating reverses that.
        5 | 6 => {
            let number = world.draw(|rng| rng.below(2));
            let participant = participant_name(&format!("p{number}"));
            let should_retire = world.draw(|rng| rng.permille(400));
            let action = if should_retire {
                OperatorAction::Retire(participant)
            } else {
                OperatorAction::Reinstate(participant)
            };
            world.call_once(&action_request(action)).await;
        }
        7 => {
            // Delete (*forget*) a client, which is a name like a Kafka transactional id. It is usually that of a
            // fuzzing client, and sometimes that of a job's worker: `j0.1` is worker 1 of job `j0`.
            let name = world.draw(|rng| *rng.pick(&["r0", "r1", "r0", "r1", "j0.1", "s0.0"]));
            world.call_once(&action_request(OperatorAction::Forget(client_name(name)))).await;
        }
        _ => {
            let page = Page { size: Some(1), token: None };
            world.call_once(&Request::Clients { names: ClientNames::All, visible: NameSet::all(), page }).await;
        }
    }
}

/// Picks a prepared transaction, and may force a random outcome on it.
async fn resolve_random_txn(world: &Rc<World>) {
    let Some(MachineResponse::Txns(prepared)) = world.call_once(&list_prepared_request()).await else { return };
    let index = world.draw(|rng| rng.below(prepared.items.len() as u64)) as usize;
    let Some(txn) = prepared.items.get(index) else { return };
    // The operator spares an engine job's transaction 94% of the time. A forced outcome can make that job fail
    // permanently, and a failed job exercises no more code. A self-checkpointing job (`s`) needs no such care, because
    // its transactions stay prepared only briefly.
    let is_engine_job = !txn.client_name.as_str().starts_with(['r', 's']);
    if is_engine_job && !world.draw(|rng| rng.permille(60)) {
        return;
    }
    let outcome = world.draw(|rng| *rng.pick(&Outcome::ALL));
    world.call_once(&as_dry_run(resolve_request(txn, outcome))).await;
    let stops_after_dry_run = world.draw(|rng| rng.permille(200));
    if stops_after_dry_run {
        return;
    }
    // Record the forced outcome in the reference model (`oracle`), so that a job that fails because of it is not
    // reported as a violation.
    world.oracle.borrow_mut().mark_overridden((txn.client_name.clone(), txn.txn_id));
    world.call_once(&resolve_request(txn, outcome)).await;
}

/// Starts the cleanup that follows the end of the faults. It has these steps:
///
/// 1. It retires `unneeded_participants`.
/// 2. It keeps `p0` reinstated until all jobs have ended. A job may name `p0` in its transactions, and cannot begin one
///    while `p0` is retired.
/// 3. It checks that the sinks of the finished jobs have applied and acknowledged all their outcomes.
/// 4. It retires the jobs' sinks, which send no more acknowledgements.
/// 5. It aborts every transaction that is still prepared.
pub fn start_cleanup(world: &Rc<World>, unneeded_participants: Vec<String>) {
    let process = world.new_process();
    world.spawn(process, clean_up(world.clone(), unneeded_participants));
}

async fn clean_up(world: Rc<World>, unneeded_participants: Vec<String>) {
    retire_participants(&world, unneeded_participants).await;
    while !world.have_jobs_ended() {
        // One reinstatement is not enough, because a delayed request to retire `p0` may still arrive.
        let reinstate = action_request(OperatorAction::Reinstate(participant_name("p0")));
        let _ = world.call_with_retries(&reinstate, None).await;
        world.sleep(200).await;
    }
    // This check must precede the retirement, which would end the unacknowledged transactions and so hide them.
    world.check(world.check_outcomes_applied());
    // A job's sink is a participant under the name of the job's client.
    retire_participants(&world, world.job_client_names()).await;
    loop {
        abort_prepared_txns(&world).await;
        world.sleep(50).await;
    }
}

async fn retire_participants(world: &Rc<World>, names: Vec<String>) {
    for name in names {
        let request = action_request(OperatorAction::Retire(participant_name(&name)));
        let _ = world.call_with_retries(&request, None).await;
    }
}

async fn abort_prepared_txns(world: &Rc<World>) {
    let Ok(MachineResponse::Txns(prepared)) = world.call_with_retries(&list_prepared_request(), None).await else {
        return;
    };
    for txn in prepared.items {
        let _ = world.call_with_retries(&resolve_request(&txn, Outcome::Aborted), None).await;
    }
}
