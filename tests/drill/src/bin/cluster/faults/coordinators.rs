//! Faults of a coordinator: kills, pauses, restarts, a revoked lease and clock jumps.
//!
//! The coordinators divide their clients into *partitions*. Each coordinator owns some partitions under an etcd lease,
//! and when that lease ends, the others take them over.
//!
//! The test's workload, the *prober*, has a client in each partition that commits in a loop. Most faults here last
//! until all of those clients have committed.

use std::time::{Duration, Instant};

use ratified_drill::{CrashTestError, other_error};
use ratified_servers::process::wait_for;

use crate::model::{CLUSTER_SIZE, Cluster, Prober};

/// How long etcd may take to notice that a lease has expired.
pub(super) const EXPIRY_MARGIN: Duration = Duration::from_secs(1);
/// The clock jumps in seconds: an hour and 30 days, in both directions.
const CLOCK_OFFSETS: [i64; 4] = [3_600, -3_600, 2_592_000, -2_592_000];

/// Kills a partition owner with SIGKILL, waits for the failover, and restarts it.
pub(super) fn kill(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let node = cluster.random_owner()?;
    node.kill()?;
    prober.wait_for_commits()?;
    node.restart()
}

/// Pauses a partition owner, and resumes it after its lease has expired and others have taken over its partitions.
pub(super) fn pause_past_lease(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let past_lease = cluster.lease_ttl + EXPIRY_MARGIN;
    let node = cluster.random_owner()?;
    node.pause();
    let paused_at = Instant::now();
    prober.wait_for_commits()?;
    std::thread::sleep(past_lease.saturating_sub(paused_at.elapsed()));
    node.resume();
    Ok(())
}

/// Stops a partition owner with SIGTERM, waits for the handover, and restarts it.
pub(super) fn shut_down(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let node = cluster.random_owner()?;
    node.shut_down()?;
    prober.wait_for_commits()?;
    node.restart()
}

/// Restarts one coordinator after another, as an upgrade does.
pub(super) fn rolling_restart(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    for number in 0..CLUSTER_SIZE {
        if let Some(node) = cluster.nodes.get_mut(number) {
            node.shut_down()?;
            node.restart()?;
        }
        cluster.nodes.wait_until_converged()?;
        prober.wait_for_commits()?;
    }
    Ok(())
}

/// Revokes a coordinator's lease with `etcdctl`. The others then take over from a coordinator that is still running.
pub(super) fn revoke_lease(cluster: &mut Cluster) -> Result<(), CrashTestError> {
    let Cluster { etcd, rng, .. } = cluster;
    // A coordinator joins the cluster by attaching a key below `/members/` to its lease. Skip leases without such a
    // key. They are left over when the response to a lease grant was lost, and revoking one would have no effect.
    let is_member_lease = |lease: &str| {
        let output = etcd.try_ctl(&["lease", "timetolive", lease, "--keys"]);
        output.is_ok_and(|output| output.contains("/members/"))
    };
    let leases = wait_for("the leases", || {
        // The first line has the number of leases.
        let output = etcd.try_ctl(&["lease", "list"]).ok()?;
        let leases: Vec<_> = output.lines().skip(1).filter(|lease| is_member_lease(lease)).map(str::to_owned).collect();
        (!leases.is_empty()).then_some(leases)
    });
    let lease = leases.get(rng.index(leases.len())).ok_or_else(|| other_error("no coordinator has a lease"))?;
    // Repeat the revocation until the lease is gone, because `etcdctl` can fail. The text is for a timeout's message.
    wait_for("the end of a lease", || {
        let _ = etcd.try_ctl(&["lease", "revoke", lease]);
        (!is_member_lease(lease)).then_some(())
    });
    Ok(())
}

/// Shifts a partition owner's clock, waits for a commit in each partition, and resets the clock.
pub(super) fn jump_clock(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let offset = CLOCK_OFFSETS.get(cluster.rng.index(CLOCK_OFFSETS.len())).copied().unwrap_or_default();
    let node = cluster.random_owner()?;
    node.clock.set(offset);
    prober.wait_for_commits()?;
    node.clock.set(0);
    Ok(())
}
