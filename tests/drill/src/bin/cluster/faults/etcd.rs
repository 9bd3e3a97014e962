//! What happens to etcd.

use ratified_drill::DrillError;

use crate::model::{Cluster, MEMBERS, Prober};

/// How often the history is cut while partitions are read. Without an end nobody could ever read one to its end.
const COMPACTIONS: u32 = 8;

pub(super) fn kill_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let leader = cluster.leader()?;
    cluster.etcd.kill(leader);
    prober.wait_for_commits()?;
    cluster.etcd.start_again(leader);
    Ok(())
}

pub(super) fn stop_leader(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let leader = cluster.leader()?;
    cluster.etcd.pause(leader);
    prober.wait_for_commits()?;
    cluster.etcd.resume(leader);
    Ok(())
}

/// Any member's: it is taken out, and joins with nothing.
pub(super) fn lose_disk(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let member = cluster.draw.index(MEMBERS);
    cluster.etcd.kill(member);
    prober.wait_for_commits()?;
    cluster.etcd.replace_disk(member);
    Ok(())
}

/// Callers wait for an operator.
pub(super) fn fill(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    cluster.etcd.fill();
    prober.hurry();
    cluster.etcd.make_room();
    Ok(())
}

/// Some times, while others read back what a coordinator has handed over: what they read is forgotten meanwhile, and they begin anew.
pub(super) fn compact(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    let Cluster { etcd, nodes, draw, .. } = cluster;
    let node = nodes.busy(draw)?;
    node.end_while(|| etcd.compact())?;
    prober.hurry();
    for _ in 0..COMPACTIONS {
        etcd.compact();
    }
    prober.wait_for_commits()?;
    node.start_again()
}
