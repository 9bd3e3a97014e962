//! What happens between coordinators, and between them and etcd.

use ratified::protocol::HOPS_HEADER;
use ratified_drill::DrillError;
use ratified_servers::{Cutter, cutter::Side};

use crate::model::{Cluster, Node, Prober};

/// What of a link is cut.
pub(super) const CALLS: &[Side] = &[Side::Caller];
pub(super) const ANSWERS: &[Side] = &[Side::Server];
pub(super) const BOTH: &[Side] = &[Side::Caller, Side::Server];
/// What only a request to etcd has that writes.
const WRITE: &str = "request_put";
/// How many answers are lost, at least: each write is sent again until one comes.
const LOST: u64 = 6;

/// Until others have what was its: what was under way arrives late.
pub(super) fn cut_from_etcd(cluster: &mut Cluster, sides: &'static [Side], prober: &Prober) -> Result<(), DrillError> {
    let node = cluster.busy_node()?;
    node.links.iter().for_each(|link| link.hold(sides, ""));
    prober.wait_for_commits()?;
    node.links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// Callers still reach it.
pub(super) fn cut_from_others(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), DrillError> {
    let front = &cluster.busy_node()?.front;
    let before = front.stopped();
    front.hold(sides, HOPS_HEADER);
    prober.hurry_until("call between coordinators", || front.stopped() > before)?;
    prober.wait_for_commits()?;
    front.deliver();
    Ok(())
}

pub(super) fn lose_answers(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    if cluster.etcd.scheme() == "https" {
        return lose_encrypted_answers(cluster.busy_node()?, prober);
    }
    let lost = |node: &Node| node.links.iter().map(Cutter::stopped).sum::<u64>();
    let node = cluster.busy_node()?;
    let before = lost(node);
    node.links.iter().for_each(|link| link.lose_answers(WRITE));
    prober.hurry_until("write of a coordinator", || lost(node) >= before + LOST)?;
    node.links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// TLS hides which requests write, so the next response is dropped whatever it is, while all callers commit.
fn lose_encrypted_answers(node: &Node, prober: &Prober) -> Result<(), DrillError> {
    for _ in 0..LOST {
        node.links.iter().for_each(|link| link.cut_after(Side::Server, 1));
        prober.wait_for_commits()?;
    }
    node.links.iter().for_each(|link| link.cut_after(Side::Server, u64::MAX));
    Ok(())
}
