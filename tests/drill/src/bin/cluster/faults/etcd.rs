//! Faults of etcd, which stores the coordinators' state: a failed leader, a lost disk, a full database and compaction.
//!
//! The coordinators divide their clients into *partitions*. A coordinator that takes over a partition *loads* its state
//! from etcd.
//!
//! The test's workload, the *prober*, has a client in each partition that commits in a loop. `wake_callers` makes those
//! clients commit at once. Most faults here last until all of them have committed.

use ratified_drill::CrashTestError;

use crate::model::{CLUSTER_SIZE, Cluster, Prober};

/// The number of compactions while partitions are loaded. Each one can force a load to start over, so they must end.
const COMPACTIONS: u32 = 8;

/// Kills etcd's leader, waits for commits under the new leader, and restarts the old one.
pub(super) fn kill_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let leader = cluster.etcd_leader()?;
    cluster.etcd.kill(leader);
    prober.wait_for_commits()?;
    cluster.etcd.start_again(leader);
    Ok(())
}

/// Pauses etcd's leader, waits for commits under the new leader, and resumes the old one.
pub(super) fn pause_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let leader = cluster.etcd_leader()?;
    cluster.etcd.pause(leader);
    prober.wait_for_commits()?;
    cluster.etcd.resume(leader);
    Ok(())
}

/// Kills a random member, removes it from the cluster, and adds it again with an empty disk.
pub(super) fn lose_disk(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let member = cluster.rng.index(CLUSTER_SIZE);
    cluster.etcd.kill(member);
    prober.wait_for_commits()?;
    cluster.etcd.replace_disk(member);
    Ok(())
}

/// Fills etcd up to its quota, and then frees the space as an operator would. Commits wait in between.
pub(super) fn exhaust_quota(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    cluster.etcd.fill();
    prober.wake_callers();
    cluster.etcd.free_space();
    Ok(())
}

/// Shuts down a partition owner, and compacts etcd's history while the others load its partitions.
///
/// A compaction removes the revision that a load is reading, so the load must restart.
pub(super) fn compact_during_handover(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    let Cluster { etcd, nodes, rng, .. } = cluster;
    let node = nodes.random_owner(rng)?;
    // Compact repeatedly until the owner has exited, and a few more times while its successors load.
    node.shut_down_while(|| etcd.compact())?;
    prober.wake_callers();
    for _ in 0..COMPACTIONS {
        etcd.compact();
    }
    prober.wait_for_commits()?;
    node.restart()
}
