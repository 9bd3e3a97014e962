//! What happens to coordinators as processes.

use std::time::{Duration, Instant};

use ratified_drill::{DrillError, of_subject};
use ratified_servers::process::wait_for;

use crate::model::{CLUSTER_SIZE, Cluster, Prober};

/// How much later than a lease ends etcd may notice.
pub(super) const EXPIRY_MARGIN: Duration = Duration::from_secs(1);
/// By how many seconds a clock is set off: an hour, a month.
const OFFSETS: [i64; 4] = [3_600, -3_600, 2_592_000, -2_592_000];

pub(super) fn kill(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let node = cluster.random_owner()?;
    node.kill()?;
    prober.wait_for_commits()?;
    node.restart()
}

/// It goes on when others have what was its.
pub(super) fn pause_past_lease(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let past_lease = cluster.lease_ttl + EXPIRY_MARGIN;
    let node = cluster.random_owner()?;
    node.pause();
    let since = Instant::now();
    prober.wait_for_commits()?;
    std::thread::sleep(past_lease.saturating_sub(since.elapsed()));
    node.resume();
    Ok(())
}

pub(super) fn shut_down(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let node = cluster.random_owner()?;
    node.shut_down()?;
    prober.wait_for_commits()?;
    node.restart()
}

/// As at an upgrade.
pub(super) fn rolling_restart(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    for at in 0..CLUSTER_SIZE {
        if let Some(node) = cluster.nodes.get_mut(at) {
            node.shut_down()?;
            node.restart()?;
        }
        cluster.nodes.wait_until_converged()?;
        prober.wait_for_commits()?;
    }
    Ok(())
}

/// By hand, while its coordinator goes on: the others take over from somebody who lives.
pub(super) fn revoke_lease(cluster: &mut Cluster) -> Result<(), DrillError> {
    let Cluster { etcd, rng: draw, .. } = cluster;
    // There are others as well, of which a coordinator did not hear that it had got them.
    let is_of_member = |lease: &str| {
        let told = etcd.try_ctl(&["lease", "timetolive", lease, "--keys"]);
        told.is_ok_and(|told| told.contains("/members/"))
    };
    let leases = wait_for("the leases", || {
        // Below a line that says how many there are.
        let told = etcd.try_ctl(&["lease", "list"]).ok()?;
        let leases: Vec<_> = told.lines().skip(1).filter(|lease| is_of_member(lease)).map(str::to_owned).collect();
        (!leases.is_empty()).then_some(leases)
    });
    let lease = leases.get(draw.index(leases.len())).ok_or_else(|| of_subject("no coordinator has a lease"))?;
    wait_for("the end of a lease", || {
        let _ = etcd.try_ctl(&["lease", "revoke", lease]);
        (!is_of_member(lease)).then_some(())
    });
    Ok(())
}

pub(super) fn jump_clock(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let offset = OFFSETS.get(cluster.rng.index(OFFSETS.len())).copied().unwrap_or_default();
    let node = cluster.random_owner()?;
    node.clock.set(offset);
    prober.wait_for_commits()?;
    node.clock.set(0);
    Ok(())
}
