//! Operators: they resolve, retire, reinstate and forget, now and then against the interest of a job.

use std::rc::Rc;

use ratified_core::{Act, Answer, ClientNames, Operate, Page, Request, TxnFilter};
use ratified_protocol::{NameSet, Outcome, ShortText, Txn, TxnState};

use super::participant_name;
use crate::model::world::World;

fn operate(act: Act) -> Request {
    let reason = ShortText::try_from("drill".to_owned()).ok();
    Request::Operate(Box::new(Operate::new(act, reason)))
}

/// The same call without effect.
fn tried(mut request: Request) -> Request {
    if let Request::Operate(operate) = &mut request {
        operate.is_dry_run = true;
    }
    request
}

fn resolve(txn: &Txn, outcome: Outcome) -> Request {
    operate(Act::Resolve { client: txn.client_name.clone(), txn_id: txn.txn_id, outcome, if_state: None })
}

/// Starts an operator.
pub fn start(world: &Rc<World>) {
    let proc = world.scheduler.borrow_mut().new_process();
    let w = world.clone();
    world.spawn(proc, async move {
        loop {
            let pause = w.draw(|rng| rng.between(20, 250));
            w.sleep(pause).await;
            if w.is_healed.get() {
                return;
            }
            act(&w).await;
        }
    });
}

async fn act(world: &Rc<World>) {
    match world.draw(|rng| rng.below(10)) {
        0..=4 => resolve_some(world).await,
        5 | 6 => {
            let number = world.draw(|rng| rng.below(2));
            let participant = participant_name(&format!("p{number}"));
            let request = if world.draw(|rng| rng.permille(400)) {
                operate(Act::Retire(participant))
            } else {
                operate(Act::Reinstate(participant))
            };
            world.call_once(&request).await;
        }
        7 => {
            let name = world.draw(|rng| *rng.pick(&["r0", "r1", "r0", "r1", "j0.1", "s0.0"]));
            world.call_once(&operate(Act::Forget(super::client_name(name)))).await;
        }
        _ => {
            world
                .call_once(&Request::Clients {
                    names: ClientNames::All,
                    visible: NameSet::all(),
                    page: Page { size: Some(1), token: None },
                })
                .await;
        }
    }
}

async fn resolve_some(world: &Rc<World>) {
    let filter = TxnFilter { state: Some(TxnState::Prepared), ..TxnFilter::default() };
    let Some(Answer::Txns(list)) =
        world.call_once(&Request::Txns { filter, visible: NameSet::all(), page: Page::default() }).await
    else {
        return;
    };
    let count = list.items.len() as u64;
    let Some(txn) = list.items.get(world.draw(|rng| rng.below(count)) as usize) else { return };
    // Mostly strangers' transactions: a job that is meddled with halts, and then tests nothing more.
    // A direct commit is prepared only briefly, so it is rarely met at all.
    let of_job = !txn.client_name.as_str().starts_with(['r', 's']);
    if of_job && !world.draw(|rng| rng.permille(60)) {
        return;
    }
    let outcome = world.draw(|rng| *rng.pick(&Outcome::ALL));
    // An operator looks first, and then mostly acts.
    world.call_once(&tried(resolve(txn, outcome))).await;
    if world.draw(|rng| rng.permille(200)) {
        return;
    }
    world.oracle.borrow_mut().mark_overridden((txn.client_name.clone(), txn.txn_id));
    world.call_once(&resolve(txn, outcome)).await;
}

/// After the healing: takes back whom jobs need, declares the others gone, and resolves what nobody holds any more.
pub fn start_cleanup(world: &Rc<World>, gone: Vec<String>) {
    let proc = world.scheduler.borrow_mut().new_process();
    let w = world.clone();
    world.spawn(proc, async move {
        retire(&w, gone).await;
        while !w.have_jobs_ended() {
            // A retirement that was on its way when faults stopped may still come in.
            let back = operate(Act::Reinstate(participant_name("p0")));
            let _ = w.call_with_retries(&back, None).await;
            w.sleep(200).await;
        }
        w.check(w.check_outcomes_applied());
        retire(&w, w.job_client_names()).await;
        loop {
            resolve_all(&w).await;
            w.sleep(50).await;
        }
    });
}

async fn retire(world: &Rc<World>, names: Vec<String>) {
    for name in names {
        let request = operate(Act::Retire(participant_name(&name)));
        let _ = world.call_with_retries(&request, None).await;
    }
}

async fn resolve_all(world: &Rc<World>) {
    let filter = TxnFilter { state: Some(TxnState::Prepared), ..TxnFilter::default() };
    let answer =
        world.call_with_retries(&Request::Txns { filter, visible: NameSet::all(), page: Page::default() }, None).await;
    let Ok(Answer::Txns(list)) = answer else { return };
    for txn in list.items {
        let _ = world.call_with_retries(&resolve(&txn, Outcome::Aborted), None).await;
    }
}
