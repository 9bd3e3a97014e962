//! A participant: an external system that takes part in other clients' transactions. It polls the coordinator for
//! their commit and abort decisions, applies each one, and acknowledges it. A decided transaction finishes only when
//! all of its participants have acknowledged it or are retired.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use ratified_core::{MachineResponse, Request, TxnCall};
use ratified_protocol::{AckRequest, Code, Outcome, ParticipantName};

use super::{participant_name, txn_request};
use crate::{
    invariants::TxnKey,
    model::{scheduler::ProcessId, world::World},
};

/// A participant's state, which survives restarts of its process.
#[derive(Debug)]
pub struct Participant {
    /// The name under which transactions register it.
    pub name: ParticipantName,
    /// Every outcome that it has received.
    outcomes: RefCell<BTreeMap<TxnKey, Outcome>>,
    /// Its process, or `None` before the first start.
    process: RefCell<Option<ProcessId>>,
}

impl Participant {
    /// Creates the participant `p{number}` without starting it.
    pub fn new(number: u64) -> Rc<Self> {
        Rc::new(Self {
            name: participant_name(&format!("p{number}")),
            outcomes: RefCell::default(),
            process: RefCell::default(),
        })
    }

    /// Records an outcome. Receiving both a commit and an abort for one transaction is a violation.
    fn record_outcome(&self, world: &World, key: &TxnKey, outcome: Outcome) {
        let previous = self.outcomes.borrow_mut().insert(key.clone(), outcome);
        if previous.is_some_and(|previous| previous != outcome) {
            world.record_violation(|| format!("no participant hears both outcomes: {} of {key:?}", self.name));
        }
    }
}

/// Starts the participant in a new process, and kills its previous process.
pub fn start(world: &Rc<World>, participant: &Rc<Participant>) {
    let process = world.new_process();
    if let Some(previous) = participant.process.borrow_mut().replace(process) {
        world.kill(previous);
    }
    world.spawn(process, poll_decisions(world.clone(), participant.clone()));
}

/// Long-polls for decisions in a loop, and applies each one. `cursor` is the position after which a poll continues.
async fn poll_decisions(world: Rc<World>, participant: Rc<Participant>) {
    let mut cursor = None;
    loop {
        let wait_ms = world.draw(|rng| *rng.pick(&[0, 20, 60]));
        // Only a fully successful round sets a new cursor. Without one, the next poll returns the unacknowledged
        // decisions from the beginning.
        let request = Request::Decisions { participant: participant.name.clone(), after: cursor.take(), wait_ms };
        let response = world.call_with_timeout(&request, wait_ms + 90).await;
        if let Some(MachineResponse::Decisions(page)) = response {
            let mut all_acknowledged = true;
            for decision in page.decisions {
                let key = (decision.client_name, decision.txn_id);
                let outcome = decision.outcome.known().expect("an outcome of this version");
                participant.record_outcome(&world, &key, outcome);
                if !apply_and_acknowledge(&world, &participant, &key, outcome).await {
                    all_acknowledged = false;
                }
            }
            if all_acknowledged {
                cursor = Some(page.cursor);
            }
        }
        let pause = world.draw(|rng| rng.between(5, 60));
        world.sleep(pause).await;
    }
}

/// Tries once to apply and acknowledge a decision. Returns `false` if it must be tried again.
async fn apply_and_acknowledge(world: &Rc<World>, participant: &Participant, key: &TxnKey, outcome: Outcome) -> bool {
    // Applying fails 100 times in 1,000, until the run's faults stop.
    let has_apply_failed = world.draw_fault(100);
    if has_apply_failed {
        return false;
    }
    let (client, id) = key;
    let request = txn_request(client, *id, TxnCall::Ack(participant.name.clone(), AckRequest { outcome }));
    match world.call_once(&request).await {
        // No response arrived in time.
        None => false,
        Some(MachineResponse::Problem(problem)) if problem.retryable => false,
        // The transaction has finished and its outcome was removed, so it needs no acknowledgement.
        Some(MachineResponse::Problem(problem)) if problem.code == Code::OutcomeExpired => true,
        // The coordinator must accept ("take") an acknowledgement of the outcome that it has reported ("told").
        Some(MachineResponse::Problem(problem)) => {
            world.record_violation(|| format!("an ack of the told outcome is taken: {key:?} {outcome} {problem}"));
            false
        }
        Some(_) => true,
    }
}
