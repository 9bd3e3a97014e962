//! The checks at the end of a simulation run, after the faults have stopped.
//!
//! A run has three simulated programs, or *actors*, that must finish. Two are jobs: one takes its own checkpoints, and
//! one runs under a stream engine such as Flink. Each must have published the offsets `0..RECORDS` exactly once.
//!
//! The third actor calls the coordinator's API directly. Its transactions have *participants*, the hosts `p-0` and
//! `p-1`, which must have applied the outcomes that the coordinator reported.

use std::collections::BTreeMap;

use ratified_runtime::Outcome;

use crate::{
    actors::{api_client, engine_job},
    faults::bad_records,
    model::world::{RECORDS, World},
};

/// Returns whether all actors are done and no transaction is unfinished.
pub fn has_converged(world: &World) -> bool {
    world.self_checkpointing_job().is_done
        && world.engine_job().is_done
        && world.api_client().is_done
        && unfinished_txns(world).is_empty()
}

/// Checks that each record is published once, that all transactions are finished, and that the participants applied
/// the outcomes which the coordinator reported.
pub fn check_final_state(world: &World) {
    // Check the output and dead letters of the self-checkpointing job, and then the output of the engine job.
    bad_records::check_final_state(world);
    let visible = world.sink().visible_offsets(engine_job::JOB);
    if !visible.iter().copied().eq(0..RECORDS) {
        world.record_violation(format!("of {} are visible {visible:?}", engine_job::JOB));
    }
    // The faults have stopped, so all actors and transactions must have finished. The message uses the names from the
    // trace: `split` is the self-checkpointing job, and `ledger` is the API client. "live" lists the unfinished
    // transactions.
    if !has_converged(world) {
        let done_flags =
            (world.self_checkpointing_job().is_done, world.engine_job().is_done, world.api_client().is_done);
        world.record_violation(format!(
            "it does not come to rest; split, engine and ledger done: {done_flags:?}, live: {:?}",
            unfinished_txns(world)
        ));
    }
    // Each outcome that a participant applied must equal the one that the coordinator reported. Both come from the
    // *oracle*, the simulation's record of the run. `reported` maps a transaction id to its outcome, if any. `applied`
    // maps `(participant, (client, transaction id))` to an outcome.
    let reported: BTreeMap<_, _> = api_client::reported_outcomes(world).into_iter().collect();
    let applied = world.oracle().applied.clone();
    for ((host, (_, id)), outcome) in &applied {
        if let Some(Some(reported_outcome)) = reported.get(id)
            && reported_outcome != outcome
        {
            world.record_violation(format!("{host} has applied {outcome} of {id}, which was told otherwise"));
        }
    }
    // No commit may be lost. `p-0` takes part in every transaction of the API client, so it must have applied each
    // commit. `p-1` takes part in only some, so it is not checked.
    for (id, outcome) in &reported {
        let Some(outcome @ Outcome::Committed) = outcome else { continue };
        let has_applied = applied.iter().any(|((host, (_, applied_id)), applied_outcome)| {
            *host == "p-0" && applied_id == id && applied_outcome == outcome
        });
        if !has_applied {
            world.record_violation(format!("p-0 has never applied {outcome} of {id}"));
        }
    }
}

/// Describes the unfinished transactions on the coordinator's disk.
fn unfinished_txns(world: &World) -> Vec<String> {
    world.disk().unfinished_txns()
}
