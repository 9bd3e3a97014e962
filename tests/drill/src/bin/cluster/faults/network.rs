//! What happens between coordinators, and between them and etcd.

use ratified::protocol::HOPS_HEADER;
use ratified_drill::DrillError;
use ratified_servers::{Cutter, cutter::Side};

use crate::model::{Cluster, Node, Prober};

/// What of a link is cut.
pub(super) const REQUESTS: &[Side] = &[Side::Caller];
pub(super) const RESPONSES: &[Side] = &[Side::Server];
pub(super) const BOTH: &[Side] = &[Side::Caller, Side::Server];
/// What only a request to etcd has that writes.
const WRITE: &str = "request_put";
/// How many answers are lost, at least: each write is sent again until one comes.
const LOST: u64 = 6;

/// Until others have what was its: what was under way arrives late.
pub(super) fn delay_etcd_traffic(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), DrillError> {
    let node = cluster.random_owner()?;
    node.etcd_links.iter().for_each(|link| link.hold(sides, ""));
    prober.wait_for_commits()?;
    node.etcd_links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// Callers still reach it.
pub(super) fn delay_peer_traffic(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), DrillError> {
    let front = &cluster.random_owner()?.proxy;
    let before = front.stopped();
    front.hold(sides, HOPS_HEADER);
    prober.drive_until("call between coordinators", || front.stopped() > before)?;
    prober.wait_for_commits()?;
    front.deliver();
    Ok(())
}

pub(super) fn drop_etcd_responses(cluster: &mut Cluster, prober: &Prober) -> Result<(), DrillError> {
    if cluster.etcd.scheme() == "https" {
        return drop_encrypted_responses(cluster.random_owner()?, prober);
    }
    let lost = |node: &Node| node.etcd_links.iter().map(Cutter::stopped).sum::<u64>();
    let node = cluster.random_owner()?;
    let before = lost(node);
    node.etcd_links.iter().for_each(|link| link.lose_answers(WRITE));
    prober.drive_until("write of a coordinator", || lost(node) >= before + LOST)?;
    node.etcd_links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// TLS hides which requests write, so the next response is dropped whatever it is, while all callers commit.
fn drop_encrypted_responses(node: &Node, prober: &Prober) -> Result<(), DrillError> {
    for _ in 0..LOST {
        node.etcd_links.iter().for_each(|link| link.cut_after(Side::Server, 1));
        prober.wait_for_commits()?;
    }
    node.etcd_links.iter().for_each(|link| link.cut_after(Side::Server, u64::MAX));
    Ok(())
}
