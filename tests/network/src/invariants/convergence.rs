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
    world.split().is_done && world.engine().is_done && world.ledger().is_done && unfinished(world).is_empty()
}

/// Everything read is visible once, everything begun is ended, and every participant did what everybody was told.
pub fn check_finale(world: &World) {
    bad_records::check_finale(world);
    let visible = world.sink().visible(engine_job::JOB);
    if !visible.iter().copied().eq(0..RECORDS) {
        world.violate(format!("of {} are visible {visible:?}", engine_job::JOB));
    }
    if !has_converged(world) {
        let jobs = (world.split().is_done, world.engine().is_done, world.ledger().is_done);
        world.violate(format!(
            "it does not come to rest; split, engine and ledger done: {jobs:?}, live: {:?}",
            unfinished(world)
        ));
    }
    let told: BTreeMap<_, _> = api_client::outcomes(world).into_iter().collect();
    let applied = world.answers().applied.clone();
    for ((host, (_, id)), outcome) in &applied {
        if told.get(id).copied().flatten().is_some_and(|told| told != *outcome) {
            world.violate(format!("{host} has applied {outcome} of {id}, which was told otherwise"));
        }
    }
    // The first participant is in every transaction.
    for (id, outcome) in told.iter().filter_map(|(id, outcome)| Some((id, (*outcome)?))) {
        let has_applied = applied.iter().any(|((host, (_, of)), what)| *host == "p-0" && of == id && *what == outcome);
        if !has_applied && outcome == Outcome::Committed {
            world.violate(format!("p-0 has never applied {outcome} of {id}"));
        }
    }
}

/// What is left of live transactions on the coordinator's disk.
fn unfinished(world: &World) -> Vec<String> {
    let platter: &disk::Platter = &world.platter();
    platter.live()
}
