//! Three members of etcd and three coordinators, all of which are there before and after each fault.

use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

use ratified::protocol::ClusterAnswer;
use ratified_drill::{Draw, DrillError, of_subject};
use ratified_servers::{Cutter, Etcd};
use tokio::runtime::Handle;

use super::node::Node;

/// Of etcd, and of coordinators.
pub(crate) const CLUSTER_SIZE: usize = 3;
/// How long a fault may keep anybody from going on.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often is looked whether all are there.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What keeps the members of etcd from filling a disk in an hour: by default each keeps 5 logs of 64 MiB, and tells of each slow
/// write. The quota is some times what the drill needs, and soon filled on purpose.
const ETCD_DISK_LIMITS: [&str; 5] = [
    "--snapshot-count=10000",
    "--max-wals=2",
    "--max-snapshots=2",
    "--log-level=error",
    "--quota-backend-bytes=16777216",
];

/// All that runs.
pub(crate) struct Cluster {
    pub(crate) etcd: Etcd,
    pub(crate) nodes: Nodes,
    /// Whom a fault hits, and how.
    pub(crate) rng: Draw,
    pub(crate) lease_ttl: Duration,
}

/// The coordinators.
pub(crate) struct Nodes {
    all: Vec<Node>,
    runtime: Handle,
    /// How often one had ended by itself.
    pub(crate) unexpected_exits: u64,
}

impl Cluster {
    /// A new one, whose files lie in this directory, an absolute path.
    pub(crate) fn start(
        runtime: &Handle,
        lease_ttl: u64,
        is_secure: bool,
        dir: &Path,
        draw: Draw,
    ) -> Result<Self, DrillError> {
        let etcd = if is_secure {
            Etcd::start_secured_apart(CLUSTER_SIZE, &ETCD_DISK_LIMITS)
        } else {
            Etcd::start_apart(CLUSTER_SIZE, &ETCD_DISK_LIMITS)
        };
        let all =
            (0..CLUSTER_SIZE).map(|number| Node::start(number, &etcd, lease_ttl, dir)).collect::<Result<_, _>>()?;
        let mut nodes = Nodes { all, runtime: runtime.clone(), unexpected_exits: 0 };
        nodes.wait_until_converged()?;
        Ok(Self { etcd, nodes, rng: draw, lease_ttl: Duration::from_secs(lease_ttl) })
    }

    /// The member of etcd that leads. There may be none for a moment after the fault before.
    pub(crate) fn etcd_leader(&self) -> Result<usize, DrillError> {
        poll_until_some("etcd has had no leader", || Ok(self.etcd.leader()))
    }

    /// A coordinator that has partitions: callers notice what is done to it.
    pub(crate) fn random_owner(&mut self) -> Result<&mut Node, DrillError> {
        self.nodes.random_owner(&mut self.rng)
    }
}

impl Nodes {
    /// Where callers reach them.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.all.iter().map(Node::url).collect()
    }

    /// Every link from a coordinator to an etcd member.
    pub(crate) fn etcd_links(&self) -> impl Iterator<Item = &Cutter> {
        self.all.iter().flat_map(|node| &node.etcd_links)
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> Option<&mut Node> {
        self.all.get_mut(number)
    }

    /// One that has partitions. There may be none for a moment after the fault before.
    pub(crate) fn random_owner(&mut self, draw: &mut Draw) -> Result<&mut Node, DrillError> {
        let owners = poll_until_some("no coordinator has had a partition", || {
            let owners = self.owners();
            Ok(self.all.iter().any(|node| owners.contains(&node.url())).then_some(owners))
        })?;
        let mut busy: Vec<_> = self.all.iter_mut().filter(|node| owners.contains(&node.url())).collect();
        let drawn = draw.index(busy.len());
        Ok(busy.swap_remove(drawn))
    }

    /// Who has partitions, as the first says that answers.
    fn owners(&self) -> BTreeSet<String> {
        let view = self.all.iter().find_map(|node| node.cluster_view(&self.runtime));
        view.into_iter().flat_map(|view| view.owners).filter_map(|owner| owner.url).collect()
    }

    /// Waits until the coordinators agree that all are there, and who has which partition. One that has ended by itself is started
    /// again.
    pub(crate) fn wait_until_converged(&mut self) -> Result<(), DrillError> {
        let urls = self.urls();
        poll_until_some("a coordinator has not rejoined (see the logs)", || {
            for node in &mut self.all {
                self.unexpected_exits += u64::from(node.restart_if_exited()?);
            }
            let views: Option<Vec<_>> = self.all.iter().map(|node| node.cluster_view(&self.runtime)).collect();
            Ok(views.is_some_and(|views| is_converged(&views, &urls)).then_some(()))
        })
    }
}

/// Looks again and again until there is something; what there `is_not` ends the drill when it has kept everybody from going on for too long.
fn poll_until_some<T>(is_not: &str, mut look: impl FnMut() -> Result<Option<T>, DrillError>) -> Result<T, DrillError> {
    let since = Instant::now();
    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        if since.elapsed() > RECOVERY_TIMEOUT {
            return Err(of_subject(format!("{is_not} for {} s", RECOVERY_TIMEOUT.as_secs())));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Whether all see the same: those who are reached there are the members, and have all partitions.
fn is_converged(views: &[ClusterAnswer], urls: &[String]) -> bool {
    let loads = |view: &ClusterAnswer| view.owners.iter().map(|owner| owner.loads).collect::<Vec<_>>();
    let is_of_all = |view: &ClusterAnswer| {
        let is_there = |url: &String| view.members.iter().any(|member| member.url == *url && !member.leaving);
        let has_owner = view.owners.iter().all(|owner| owner.url.as_ref().is_some_and(|url| urls.contains(url)));
        view.members.len() == urls.len() && urls.iter().all(is_there) && has_owner
    };
    views.iter().all(is_of_all) && views.windows(2).all(|two| two.iter().map(loads).collect::<BTreeSet<_>>().len() == 1)
}

#[cfg(test)]
mod tests {
    use ratified::protocol::{Member, PartitionOwner, PartitionState};

    use super::*;

    /// Of coordinators that are reached there, and owners with the number of their load.
    fn view(members: &[&str], owners: &[(&str, u64)]) -> ClusterAnswer {
        let member = |url: &&str| Member::new(uuid::Uuid::nil(), (*url).to_owned(), String::new());
        let owner = |(url, loads): &(&str, u64)| {
            let mut owner = PartitionOwner::new(0, PartitionState::Held, *loads);
            owner.url = Some((*url).to_owned()).filter(|url| !url.is_empty());
            owner
        };
        ClusterAnswer::new(None, 2, members.iter().map(member).collect(), owners.iter().map(owner).collect())
    }

    #[test]
    fn a_cluster_is_whole_when_all_are_there_and_have_everything() {
        let is_whole = |members: &[&str], owners: &[(&str, u64)]| {
            is_converged(&[view(members, owners)], &["a".to_owned(), "b".to_owned()])
        };
        assert!(is_whole(&["a", "b"], &[("a", 1), ("b", 1)]));
        assert!(is_whole(&["b", "a"], &[("a", 1), ("a", 1)]), "shares may differ");
        assert!(!is_whole(&["a"], &[("a", 1), ("a", 1)]));
        assert!(!is_whole(&["a", "a"], &[("a", 1), ("a", 1)]));
        assert!(!is_whole(&["a", "b", "c"], &[("a", 1), ("b", 1)]));
        assert!(!is_whole(&["a", "b"], &[("a", 1), ("", 1)]), "nobody has the second one");
        assert!(!is_whole(&["a", "b"], &[("a", 1), ("c", 1)]));
    }

    #[test]
    fn whoever_sees_the_past_is_waited_for() {
        let (past, present) = (view(&["a"], &[("a", 1)]), view(&["a"], &[("a", 2)]));
        let urls = ["a".to_owned()];
        assert!(is_converged(&[present.clone(), present.clone()], &urls));
        assert!(!is_converged(&[past, present], &urls));
    }
}
