//! The cluster under test: three etcd members and three coordinators. All six run before and after each fault.
//!
//! The coordinators divide their clients into *partitions*, and each partition has one coordinator as its owner. Each
//! coordinator reports its own *view* of the members and owners. The cluster has *converged* when all coordinators are
//! members, each partition has an owner, and all views agree.

use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

use ratified_drill::{CrashTestError, SeededRng, other_error};
use ratified_protocol::ClusterResponse;
use ratified_servers::{Cutter, Etcd};
use tokio::runtime::Handle;

use super::node::Node;

/// The number of etcd members, and also the number of coordinators.
pub(crate) const CLUSTER_SIZE: usize = 3;
/// How long the cluster may take to recover from a fault before the test fails.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two polls of the cluster's state.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Flags that keep etcd from filling the disk within an hour. By default, each member keeps five WAL files of 64 MiB,
/// and logs each slow write. The quota is a few times what the test needs, so that a fault can exhaust it quickly.
const ETCD_DISK_LIMITS: [&str; 5] = [
    "--snapshot-count=10000",
    "--max-wals=2",
    "--max-snapshots=2",
    "--log-level=error",
    "--quota-backend-bytes=16777216",
];

/// All server processes of the test.
pub(crate) struct Cluster {
    pub(crate) etcd: Etcd,
    pub(crate) nodes: Nodes,
    /// Chooses the victim and the parameters of each fault.
    pub(crate) rng: SeededRng,
    pub(crate) lease_ttl: Duration,
}

/// The coordinators.
pub(crate) struct Nodes {
    all: Vec<Node>,
    runtime: Handle,
    /// The number of times that a coordinator exited by itself.
    pub(crate) unexpected_exits: u64,
}

impl Cluster {
    /// Starts etcd and the coordinators, and waits until the cluster has converged. `lease_ttl` is the lifetime of a
    /// coordinator's etcd lease, in seconds. `dir` must be an absolute path.
    pub(crate) fn start(
        runtime: &Handle,
        lease_ttl: u64,
        is_secure: bool,
        dir: &Path,
        rng: SeededRng,
    ) -> Result<Self, CrashTestError> {
        let etcd = if is_secure {
            Etcd::start_secured_detached(CLUSTER_SIZE, &ETCD_DISK_LIMITS)
        } else {
            Etcd::start_detached(CLUSTER_SIZE, &ETCD_DISK_LIMITS)
        };
        let all =
            (0..CLUSTER_SIZE).map(|number| Node::start(number, &etcd, lease_ttl, dir)).collect::<Result<_, _>>()?;
        let mut nodes = Nodes { all, runtime: runtime.clone(), unexpected_exits: 0 };
        nodes.wait_until_converged()?;
        Ok(Self { etcd, nodes, rng, lease_ttl: Duration::from_secs(lease_ttl) })
    }

    /// Returns the index of etcd's leader. Waits if the previous fault has left etcd without one.
    pub(crate) fn etcd_leader(&self) -> Result<usize, CrashTestError> {
        poll_until_some("etcd has had no leader", || Ok(self.etcd.leader()))
    }

    /// Returns a random coordinator that owns partitions, so that a fault in it affects clients.
    pub(crate) fn random_owner(&mut self) -> Result<&mut Node, CrashTestError> {
        self.nodes.random_owner(&mut self.rng)
    }
}

impl Nodes {
    /// Returns the URLs at which clients reach the coordinators.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.all.iter().map(Node::url).collect()
    }

    /// Returns the proxy of every link from a coordinator to an etcd member.
    pub(crate) fn etcd_links(&self) -> impl Iterator<Item = &Cutter> {
        self.all.iter().flat_map(|node| &node.etcd_links)
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> Option<&mut Node> {
        self.all.get_mut(number)
    }

    /// Returns a random coordinator that owns partitions. Waits if the previous fault has left none.
    pub(crate) fn random_owner(&mut self, rng: &mut SeededRng) -> Result<&mut Node, CrashTestError> {
        let owners = poll_until_some("no coordinator has had a partition", || {
            let owners = self.owners();
            let has_owner = self.all.iter().any(|node| owners.contains(&node.url()));
            Ok(has_owner.then_some(owners))
        })?;
        let mut candidates: Vec<_> = self.all.iter_mut().filter(|node| owners.contains(&node.url())).collect();
        let index = rng.index(candidates.len());
        Ok(candidates.swap_remove(index))
    }

    /// Returns the URLs of the partition owners, as reported by the first coordinator that responds.
    fn owners(&self) -> BTreeSet<String> {
        let view = self.all.iter().find_map(|node| node.cluster_view(&self.runtime));
        view.into_iter().flat_map(|view| view.owners).filter_map(|owner| owner.url).collect()
    }

    /// Waits until the cluster has converged. Meanwhile, restarts and counts any coordinator that has exited by itself.
    pub(crate) fn wait_until_converged(&mut self) -> Result<(), CrashTestError> {
        let urls = self.urls();
        poll_until_some("a coordinator has not rejoined (see the logs)", || {
            for node in &mut self.all {
                if node.restart_if_exited()? {
                    self.unexpected_exits += 1;
                }
            }
            let views: Option<Vec<_>> = self.all.iter().map(|node| node.cluster_view(&self.runtime)).collect();
            Ok(views.is_some_and(|views| is_converged(&views, &urls)).then_some(()))
        })
    }
}

/// Calls `poll` until it returns a value. After [`RECOVERY_TIMEOUT`], fails with a message that starts with `problem`.
fn poll_until_some<T>(
    problem: &str,
    mut poll: impl FnMut() -> Result<Option<T>, CrashTestError>,
) -> Result<T, CrashTestError> {
    let started = Instant::now();
    loop {
        if let Some(value) = poll()? {
            return Ok(value);
        }
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Err(other_error(format!("{problem} for {} s", RECOVERY_TIMEOUT.as_secs())));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether the cluster has converged. `views` has each coordinator's response to `GET /v1/cluster`.
fn is_converged(views: &[ClusterResponse], urls: &[String]) -> bool {
    let is_complete = |view: &ClusterResponse| {
        let is_member = |url: &String| view.members.iter().any(|member| member.url == *url && !member.leaving);
        let all_owned = view.owners.iter().all(|owner| owner.url.as_ref().is_some_and(|url| urls.contains(url)));
        view.members.len() == urls.len() && urls.iter().all(is_member) && all_owned
    };
    // `loads` counts how often the partition has been taken over, like a Kafka partition's leader epoch. A coordinator
    // that has missed a takeover reports a lower count, so the views agree if they all have the same counts.
    let load_counts = |view: &ClusterResponse| view.owners.iter().map(|owner| owner.load_count).collect::<Vec<_>>();
    let distinct_counts: BTreeSet<_> = views.iter().map(load_counts).collect();
    views.iter().all(is_complete) && distinct_counts.len() <= 1
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{Member, PartitionOwner, PartitionState};

    use super::*;

    /// Builds a view. `members` has the coordinators' URLs. `owners` has one pair for each partition: its owner's URL
    /// (empty if it has no owner), and how often it has been taken over.
    fn view(members: &[&str], owners: &[(&str, u64)]) -> ClusterResponse {
        let member = |url: &&str| Member::new(uuid::Uuid::nil(), (*url).to_owned(), String::new());
        let owner = |(url, load_count): &(&str, u64)| {
            // `is_converged` ignores the partition number (0) here, and the first two arguments of `ClusterResponse`.
            let mut owner = PartitionOwner::new(0, PartitionState::Held, *load_count);
            owner.url = Some((*url).to_owned()).filter(|url| !url.is_empty());
            owner
        };
        ClusterResponse::new(None, 2, members.iter().map(member).collect(), owners.iter().map(owner).collect())
    }

    #[test]
    fn convergence_needs_all_members_and_an_owner_for_each_partition() {
        // The expected coordinators are `a` and `b`, and there are two partitions.
        let converges = |members: &[&str], owners: &[(&str, u64)]| {
            is_converged(&[view(members, owners)], &["a".to_owned(), "b".to_owned()])
        };
        assert!(converges(&["a", "b"], &[("a", 1), ("b", 1)]));
        assert!(converges(&["b", "a"], &[("a", 1), ("a", 1)]), "the partitions need not be balanced");
        // `b` is not a member.
        assert!(!converges(&["a"], &[("a", 1), ("a", 1)]));
        // The number of members is right, but `a` is listed twice and `b` is still missing.
        assert!(!converges(&["a", "a"], &[("a", 1), ("a", 1)]));
        // There is an extra member.
        assert!(!converges(&["a", "b", "c"], &[("a", 1), ("b", 1)]));
        assert!(!converges(&["a", "b"], &[("a", 1), ("", 1)]), "the second partition has no owner");
        // The second partition's owner is not one of the coordinators.
        assert!(!converges(&["a", "b"], &[("a", 1), ("c", 1)]));
    }

    #[test]
    fn a_stale_view_prevents_convergence() {
        // The stale view has missed the partition's second takeover.
        let stale = view(&["a"], &[("a", 1)]);
        let current = view(&["a"], &[("a", 2)]);
        let urls = ["a".to_owned()];
        assert!(is_converged(&[current.clone(), current.clone()], &urls));
        assert!(!is_converged(&[stale, current], &urls));
    }
}
