//! The faults that last for a time.

use super::{
    choices::Choice,
    fleet::{Fleet, POLL_MS},
    link::Server,
    operator::supervise,
    program::open_deadline,
    simulation::{Checked, Sim, sleep_ms},
};

pub(super) fn freeze(fleet: &mut Fleet, duration_ms: u64) {
    let sim = &fleet.sim;
    let link = &fleet.copies[fleet.victim()].link;
    sim.log(format!("{} is frozen for {duration_ms} ms", link.name));
    sim.disturb(duration_ms);
    link.freeze(duration_ms);
    if sim.has(Choice::RollingDeploy) {
        fleet.start_copy();
    }
}

pub(super) fn shut_down_server(sim: &Sim, duration_ms: u64) {
    let server = sim.pick(&[Server::Database, Server::Database, Server::Coordinator, Server::Source, Server::Lookup]);
    sim.log(format!("{server:?} is down for {duration_ms} ms"));
    sim.state().down_until.insert(server, sim.world.now_ms() + duration_ms);
}

fn cut_off(fleet: &Fleet, duration_ms: u64) {
    let sim = &fleet.sim;
    let link = &fleet.copies[fleet.victim()].link;
    sim.log(format!("{} is cut off for {duration_ms} ms", link.name));
    sim.disturb(duration_ms);
    link.life().cut_off_until_ms = sim.world.now_ms() + duration_ms;
}

/// Starts a fault that is longer than any deadline of the job, and waits for its end.
pub(super) async fn outlast_deadlines(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    let duration_ms = open_deadline(sim).as_millis() as u64 + sim.pick(&[2000, 10_000]);
    let end = sim.world.now_ms() + duration_ms;
    match sim.world.random_below(4) {
        0 => freeze(fleet, duration_ms),
        1 => cut_off(fleet, duration_ms),
        _ => shut_down_server(sim, duration_ms),
    }
    if sim.one_in(3) {
        // The process manager restarts it during the fault.
        let copy = &fleet.copies[fleet.victim()];
        sim.log(format!("{} is asked to stop", copy.link.name));
        copy.stop().stop();
    }
    while sim.world.now_ms() < end {
        sleep_ms(4 * POLL_MS).await;
        supervise(fleet).await?;
    }
    Ok(())
}
