//! The system under test and its workload.
//!
//! * `cluster.rs`: three etcd members and three coordinators.
//! * `node.rs`: one coordinator process, with its proxies and its adjustable clock.
//! * `job.rs`: a job that writes consecutive numbers to files.
//! * `prober.rs`: one client per partition, which commits in a loop and measures how long each commit takes.

mod cluster;
mod job;
mod node;
mod prober;

pub(crate) use self::{
    cluster::{CLUSTER_SIZE, Cluster, RECOVERY_TIMEOUT},
    job::CountingJob,
    node::{Node, NodeArgs},
    prober::{ProbeCounts, Prober},
};
