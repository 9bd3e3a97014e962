//! What happens to etcd.

use ratified_drill::DrillError;

use crate::model::{CLUSTER_SIZE, Cluster, Prober};

/// How often the history is cut while partitions are read. Without an end nobody could ever read one to its end.
const COMPACTIONS: u32 = 8;

pub(super) fn kill_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let leader = cluster.etcd_leader()?;
    cluster.etcd.kill(leader);
    prober.wait_for_commits()?;
    cluster.etcd.start_again(leader);
    Ok(())
}

pub(super) fn pause_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let leader = cluster.etcd_leader()?;
    cluster.etcd.pause(leader);
    prober.wait_for_commits()?;
    cluster.etcd.resume(leader);
    Ok(())
}

/// Any member's: it is taken out, and joins with nothing.
pub(super) fn lose_disk(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let member = cluster.rng.index(CLUSTER_SIZE);
    cluster.etcd.kill(member);
    prober.wait_for_commits()?;
    cluster.etcd.replace_disk(member);
    Ok(())
}

/// Callers wait for an operator.
pub(super) fn exhaust_quota(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    cluster.etcd.fill();
    prober.wake_callers();
    cluster.etcd.make_room();
    Ok(())
}

/// Some times, while others read back what a coordinator has handed over: what they read is forgotten meanwhile, and they begin anew.
pub(super) fn compact_during_handover(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let Cluster { etcd, nodes, rng: draw, .. } = cluster;
    let node = nodes.random_owner(draw)?;
    node.shut_down_while(|| etcd.compact())?;
    prober.wake_callers();
    for _ in 0..COMPACTIONS {
        etcd.compact();
    }
    prober.wait_for_commits()?;
    node.restart()
}
