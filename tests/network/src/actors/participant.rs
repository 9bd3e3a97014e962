//! A simulated *participant*: a service that must apply the outcome of each transaction in which it takes part.
//!
//! It polls the coordinator for decisions (commit or abort), applies each one durably, and then acknowledges it. The
//! coordinator repeats a decision until it is acknowledged, so a crash at any point must not lose one.
//!
//! `World` is the simulation's shared state, which survives crashes. It draws the random faults, and `world.count`
//! counts them, so that a test can check that each kind occurs.

use std::{collections::BTreeMap, time::Duration};

use ratified_protocol::{Decision, ParticipantName};
use ratified_runtime::Outcome;

use crate::{
    defects::SeededDefect,
    invariants::responses::TxnKey,
    model::world::{Host, World, coordinator_api},
};

/// The outcome that each participant has applied for each transaction.
pub type AppliedOutcomes = BTreeMap<(Host, TxnKey), Outcome>;

/// Polls for decisions until the host crashes.
pub async fn run(world: World, host: Host) {
    let coordinator = coordinator_api(&world, host);
    let name: ParticipantName = host.parse().expect("a name");
    let mut cursor = None;
    loop {
        // A long poll of up to 700 ms, for the decisions after `cursor`.
        let response = coordinator.decisions(&name, Some(Duration::from_millis(700)), cursor.as_deref()).await;
        let Ok(response) = response else {
            world.sleep_up_to(100).await;
            continue;
        };
        let mut applied_all = true;
        for decision in response.decisions {
            let outcome = decision.outcome.known().expect("an outcome of this version");
            // Sometimes the participant fails to apply a decision. It then skips it without an acknowledgement.
            if world.draw_fault_one_in(10) {
                world.count("applies failed");
                applied_all = false;
                continue;
            }
            // A correct participant applies first and acknowledges second. The planted defect, a deliberate bug that
            // the simulation must detect, swaps these steps. A crash between them then loses the decision, because the
            // coordinator does not repeat an acknowledged one.
            let acknowledges_first = world.defect == SeededDefect::AcksBeforeApplied;
            if !acknowledges_first {
                apply(&world, host, &decision, outcome).await;
            }
            maybe_crash(&world, host).await;
            let acked = coordinator.ack(&decision.client_name, decision.txn_id, &name, outcome).await;
            // The SDK retries an acknowledgement until it gets a response. An error therefore means that the
            // coordinator has rejected the acknowledgement of its own decision, which must never happen.
            if let Err(error) = acked {
                world.record_violation(format!("{host} may not acknowledge {}: {error}", decision.txn_id));
            }
            maybe_crash(&world, host).await;
            if acknowledges_first {
                apply(&world, host, &decision, outcome).await;
            }
        }
        // The new cursor is past every decision of this response, including skipped ones. After a skip, drop the
        // cursor, so that the next poll returns all unacknowledged decisions again.
        cursor = applied_all.then_some(response.cursor);
    }
}

/// Sometimes crashes the host. The sleep keeps the participant from continuing before the crash takes effect.
async fn maybe_crash(world: &World, host: Host) {
    if world.draw_fault_one_in(20) {
        world.count("participants killed");
        world.request_crash(host);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Applies a decision. The participant has no real data, so this only records the outcome in the `oracle`, the
/// simulation's record of what has happened. At the end of the run, `invariants/convergence.rs` compares these entries
/// with the outcomes that the coordinator reported. A repeated decision must have the same outcome.
async fn apply(world: &World, host: Host, decision: &Decision, outcome: Outcome) {
    world.sleep_up_to(60).await;
    let key = (decision.client_name.clone(), decision.txn_id);
    let earlier = world.oracle().applied.insert((host, key), outcome);
    world.trace(format!("{host} applies {outcome:?} of {}", world.short_id(decision.txn_id)));
    if earlier.is_some_and(|earlier| earlier != outcome) {
        world.record_violation(format!("{host} heard both outcomes of {}", decision.txn_id));
    }
}
