//! Network faults between coordinators, and between a coordinator and etcd.
//!
//! Each connection passes through a [`Cutter`], a TCP proxy. `Cutter::hold` holds back traffic, `deliver` releases it
//! and ends the fault, and `stopped` counts the pieces of data that were held or dropped.
//!
//! The coordinators divide their clients into *partitions*, and each partition has one coordinator as its owner. The
//! traffic comes from the *prober*, which has a client in each partition that commits in a loop.

use ratified::protocol::HOPS_HEADER;
use ratified_drill::CrashTestError;
use ratified_servers::{Cutter, cutter::Side};

use crate::model::{Cluster, Node, Prober};

/// The directions of a link in which traffic is held back.
pub(super) const REQUESTS: &[Side] = &[Side::Caller];
pub(super) const RESPONSES: &[Side] = &[Side::Server];
pub(super) const BOTH: &[Side] = &[Side::Caller, Side::Server];
/// Text that occurs only in the etcd requests that write.
const WRITE_MARKER: &str = "request_put";
/// The minimum number of responses to drop. The coordinator retries each write until it gets a response.
const LOST_RESPONSES: u64 = 6;

/// Holds back a partition owner's etcd traffic until all partitions commit again, which needs a failover. The held
/// messages then arrive late.
pub(super) fn delay_etcd_traffic(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), CrashTestError> {
    let node = cluster.random_owner()?;
    // The empty text selects all connections.
    node.etcd_links.iter().for_each(|link| link.hold(sides, ""));
    prober.wait_for_commits()?;
    node.etcd_links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// Holds back the requests that other coordinators forward to a partition owner, or its responses to them. Clients
/// still reach it directly.
pub(super) fn delay_peer_traffic(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), CrashTestError> {
    let proxy = &cluster.random_owner()?.proxy;
    let before = proxy.stopped();
    // Only a forwarded request has this header.
    proxy.hold(sides, HOPS_HEADER);
    prober.drive_until("call between coordinators", || proxy.stopped() > before)?;
    prober.wait_for_commits()?;
    proxy.deliver();
    Ok(())
}

/// Lets a partition owner's writes reach etcd, but closes the connection instead of delivering each response.
pub(super) fn drop_etcd_responses(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    if cluster.etcd.scheme() == "https" {
        return drop_encrypted_responses(cluster.random_owner()?, prober);
    }
    let lost_responses = |node: &Node| node.etcd_links.iter().map(Cutter::stopped).sum::<u64>();
    let node = cluster.random_owner()?;
    let before = lost_responses(node);
    node.etcd_links.iter().for_each(|link| link.lose_responses(WRITE_MARKER));
    prober.drive_until("write of a coordinator", || lost_responses(node) >= before + LOST_RESPONSES)?;
    node.etcd_links.iter().for_each(Cutter::deliver);
    Ok(())
}

/// Drops responses on encrypted links. TLS hides which requests write, so this drops whichever response comes next
/// while the prober's clients commit.
fn drop_encrypted_responses(node: &Node, prober: &Prober) -> Result<(), CrashTestError> {
    for _ in 0..LOST_RESPONSES {
        // Cut the connection as soon as etcd has sent one more byte.
        node.etcd_links.iter().for_each(|link| link.cut_after(Side::Server, 1));
        prober.wait_for_commits()?;
    }
    // Cancel the cut on the links that had no traffic.
    node.etcd_links.iter().for_each(|link| link.cut_after(Side::Server, u64::MAX));
    Ok(())
}
