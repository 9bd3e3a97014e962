//! Faults that invalidate the coordinators' etcd authentication tokens, and then force a failover.
//!
//! Each link from a coordinator to etcd passes through a TCP proxy, a `Cutter`, which the test can close. Meanwhile the
//! test's workload, the *prober*, commits in a loop on all coordinators and measures the latency.

use ratified_drill::CrashTestError;
use ratified_servers::{Cutter, Etcd};

use super::coordinators;
use crate::model::{Cluster, Prober};

/// Disconnects all coordinators from etcd until their tokens and leases have expired, then kills one of them.
pub(super) fn expire(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    cluster.nodes.etcd_links().for_each(Cutter::close);
    // The margin is needed because a token, a JWT, states its expiry only in whole seconds.
    std::thread::sleep(Etcd::TOKEN_TTL.max(cluster.lease_ttl) + coordinators::EXPIRY_MARGIN);
    cluster.nodes.etcd_links().for_each(Cutter::reopen);
    // Wait until commits succeed again, and the coordinators agree on which of them serves which clients.
    prober.wait_for_commits()?;
    cluster.nodes.wait_until_converged()?;
    // Discard the latencies so far. The outage has a fixed length, so only the failover after it is measured.
    prober.take_max_latency();
    coordinators::kill(cluster, prober)
}

/// Revokes all tokens and kills a coordinator, so that the others must log in again during the failover.
pub(super) fn revoke(cluster: &mut Cluster, prober: &Prober) -> Result<(), CrashTestError> {
    cluster.etcd.revoke_tokens();
    coordinators::kill(cluster, prober)
}
