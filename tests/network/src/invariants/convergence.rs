//! What must hold after the faults stop: all actors finish, and each record and outcome has been applied once.

use std::collections::BTreeMap;

use ratified_runtime::Outcome;

use crate::{
    actors::{api_client, engine_job},
    faults::bad_records,
    model::{
        disk,
        world::{RECORDS, World},
    },
};

/// Whether all actors are done and no transaction is unfinished.
pub fn has_converged(world: &World) -> bool {
    world.self_checkpointing_job().is_done
        && world.engine_job().is_done
        && world.api_client().is_done
        && unfinished(world).is_empty()
}

/// Everything read is visible once, everything begun is ended, and every participant did what everybody was told.
pub fn check_final_state(world: &World) {
    bad_records::check_final_state(world);
    let visible = world.sink().visible_offsets(engine_job::JOB);
    if !visible.iter().copied().eq(0..RECORDS) {
        world.record_violation(format!("of {} are visible {visible:?}", engine_job::JOB));
    }
    if !has_converged(world) {
        let jobs = (world.self_checkpointing_job().is_done, world.engine_job().is_done, world.api_client().is_done);
        world.record_violation(format!(
            "it does not come to rest; split, engine and ledger done: {jobs:?}, live: {:?}",
            unfinished(world)
        ));
    }
    let told: BTreeMap<_, _> = api_client::reported_outcomes(world).into_iter().collect();
    let applied = world.oracle().applied.clone();
    for ((host, (_, id)), outcome) in &applied {
        if told.get(id).copied().flatten().is_some_and(|told| told != *outcome) {
            world.record_violation(format!("{host} has applied {outcome} of {id}, which was told otherwise"));
        }
    }
    // The first participant is in every transaction.
    for (id, outcome) in told.iter().filter_map(|(id, outcome)| Some((id, (*outcome)?))) {
        let has_applied = applied.iter().any(|((host, (_, of)), what)| *host == "p-0" && of == id && *what == outcome);
        if !has_applied && outcome == Outcome::Committed {
            world.record_violation(format!("p-0 has never applied {outcome} of {id}"));
        }
    }
}

/// What is left of live transactions on the coordinator's disk.
fn unfinished(world: &World) -> Vec<String> {
    let platter: &disk::DiskState = &world.disk();
    platter.unfinished_txns()
}
