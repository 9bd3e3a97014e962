//! Failovers of the database, which lose its last writes. A proxy hides them, so no request fails.
//!
//! A random time would rarely fall between two checks of one commit. So most failovers wait for a random request of a
//! busy job, and strike just before it.

use super::{
    choices::Choice,
    faults,
    fleet::{Fleet, POLL_MS},
    link::{Link, is_about_copies},
    operator::{run_until_output, supervise},
    simulation::{Checked, Sim, sleep_ms},
};

const MAX_FAILOVERS: u64 = 4;
/// How long a failover waits for its request.
const WAIT_LIMIT_MS: u64 = 4000;
/// No more input arrives while this much is unwritten.
const MAX_BACKLOG: u64 = 20;

/// A failover that waits for a request.
pub(super) struct Planned {
    /// It counts requests only after this many further writes of rows, so that the next commit has a predecessor.
    commits: u64,
    /// The requests that pass before it.
    requests: u64,
    counted: Counted,
}

#[derive(Clone, Copy)]
enum Counted {
    Requests,
    /// Without those that only remove old records or renew a heartbeat.
    Writes,
    /// The writes of a process that is publishing a commit, without those that stage or decide the next one.
    Publishing,
}

impl Counted {
    /// `write` is the request's label, or `None` for a read.
    fn includes(self, link: &Link, write: Option<&str>) -> bool {
        let write = write.filter(|label| !label.starts_with("delete") && !is_about_copies(label));
        match self {
            Self::Requests => true,
            Self::Writes => write.is_some(),
            Self::Publishing => link.life().is_publishing && write.is_some_and(publishes),
        }
    }
}

fn publishes(label: &str) -> bool {
    label.starts_with("publish") || ["/commit_", "/done_", "/marker/"].iter().any(|part| label.contains(part))
}

/// Few moments show a given fault, so an event has several failovers.
pub(super) async fn run(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    for _ in 0..sim.world.random_below(MAX_FAILOVERS) {
        strike_busy_job(fleet).await?;
        if !run_until_output(fleet).await? {
            break;
        }
    }
    // The next event meets a job that has not recovered from this one.
    if sim.one_in(2) {
        strike(sim);
        return Ok(());
    }
    strike_busy_job(fleet).await
}

async fn strike_busy_job(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    let (counted, limit) =
        sim.pick(&[(Counted::Requests, 20), (Counted::Writes, 6), (Counted::Publishing, 3), (Counted::Publishing, 4)]);
    let mut planned = Planned { commits: sim.pick(&[0, 1, 1, 1]), requests: sim.world.random_below(limit), counted };
    if sim.has(Choice::RollingDeploy) && sim.has(Choice::Freeze) && !fleet.copies.is_empty() && sim.one_in(3) {
        // The failover meets a takeover instead, and the earlier owner wakes afterwards.
        faults::freeze(fleet, sim.max_commit_delay_ms());
        planned = Planned { commits: 0, requests: sim.world.random_below(6), counted: Counted::Writes };
    }
    sim.state().failover = Some(planned);
    let deadline = sim.world.now_ms() + WAIT_LIMIT_MS;
    while sim.state().failover.is_some() && sim.world.now_ms() < deadline {
        let last_row = sim.state().database.rows.last().map_or(0, |row| row.id);
        if sim.input.borrow().count < last_row + MAX_BACKLOG {
            sim.produce(1);
        }
        sleep_ms(POLL_MS).await;
        // A failover never loses a command, so it must not strike during one.
        let planned = sim.state().failover.take();
        supervise(fleet).await?;
        sim.state().failover = planned;
    }
    if sim.state().failover.take().is_some() {
        strike(sim);
    }
    Ok(())
}

pub(super) fn note_rows(sim: &Sim) {
    if let Some(planned) = &mut sim.state().failover {
        planned.commits = planned.commits.saturating_sub(1);
    }
}

/// `write` is the request's label, or `None` for a read.
pub(super) fn before_request(link: &Link, write: Option<&str>) {
    let mut state = link.sim.state();
    let Some(planned) = state.failover.as_mut().filter(|planned| planned.commits == 0) else { return };
    if !planned.counted.includes(link, write) {
        return;
    }
    if planned.requests > 0 {
        planned.requests -= 1;
        return;
    }
    state.failover = None;
    drop(state);
    link.sim.log(format!("a failover precedes the request of {}: {}", link.name, write.unwrap_or("a read")));
    strike(&link.sim);
}

fn strike(sim: &Sim) {
    let since_rows = sim.state().database.writes_since_rows();
    // A replica that lacks just the last commit still has most of the next one.
    let max_writes = match since_rows {
        Some(count) if sim.one_in(2) => count + 1,
        _ => 1 + sim.world.random_below(sim.pick(&[3, 10, 30])) as usize,
    };
    let lost = sim.state().database.fail_over(max_writes);
    sim.log(format!("the database loses {} writes", lost.writes));
    sim.disturb(0);
    if lost.writes == 0 {
        return;
    }
    let state = &mut *sim.state();
    // A second failover can undo the repair of the first.
    state.may_have_diverged |= sim.has(Choice::Coordinator) || state.lost_writes_at.is_some();
    state.lost_writes_at = Some(sim.world.now_ms());
    state.pauses.note_failover(state.database.writes - lost.writes as u64);
    state.decided.clear();
    state.losses.note_failover(&lost);
}
