//! Network faults between coordinators, and between a coordinator and etcd.
//!
//! The coordinators divide their clients into *partitions*, and each partition has one coordinator as its owner. A
//! coordinator forwards a request for another's partition to that owner. The traffic comes from the test's *prober*,
//! which has a client in each partition that commits in a loop.
//!
//! Each connection passes through a [`Cutter`], a TCP proxy that injects the faults. A coordinator has one for its
//! incoming requests (`proxy`), and one for each etcd member (`etcd_links`).

use ratified_drill::CrashTestError;
use ratified_protocol::HOPS_HEADER;
use ratified_servers::{Cutter, cutter::Side};

use crate::model::{Cluster, Node, Prober};

/// The directions in which traffic is held back. A `Side` is the sender: the end that connected, or the one that
/// listens.
pub(super) const REQUESTS: &[Side] = &[Side::Caller];
pub(super) const RESPONSES: &[Side] = &[Side::Server];
pub(super) const BOTH: &[Side] = &[Side::Caller, Side::Server];
/// Text that occurs only in the etcd requests that write.
const WRITE_MARKER: &str = "request_put";
/// The minimum number of responses to drop. The coordinator retries each write until it gets a response.
const LOST_RESPONSES: u64 = 6;

/// Holds back a partition owner's etcd traffic until all partitions commit again. The owner cannot commit without etcd,
/// so other coordinators must take over its partitions. The old owner's held messages then arrive late.
pub(super) fn delay_etcd_traffic(
    cluster: &mut Cluster,
    sides: &'static [Side],
    prober: &Prober,
) -> Result<(), CrashTestError> {
    let node = cluster.random_owner()?;
    // `hold` holds back the connections on which a given text is sent. The empty text matches all of them.
    node.etcd_links.iter().for_each(|link| link.hold(sides, ""));
    prober.wait_for_commits()?;
    // `deliver` releases the held traffic, and ends the fault.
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
    // `stopped` counts the pieces of data that the proxy has held back or dropped.
    let before = proxy.stopped();
    // Only a forwarded request has this header, so it selects the connections from other coordinators.
    proxy.hold(sides, HOPS_HEADER);
    // Generate traffic until the proxy has held something. Commits must then succeed while the fault lasts.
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
    // Drop the responses to writes, and generate commits until enough responses have been lost.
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
    // A link that had no traffic is still waiting to cut. Cancel that with a byte count that is never reached.
    node.etcd_links.iter().for_each(|link| link.cut_after(Side::Server, u64::MAX));
    Ok(())
}
